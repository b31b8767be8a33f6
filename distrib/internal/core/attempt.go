package core

import (
	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/vclock"
)

// Millisecond is the difference between two timestamps that are one millisecond apart.
const Millisecond = distrib.Timestamp(1) << 16

// MaxEventualSinceAhead is how far the since of an eventual write may be ahead of the cluster's
// time.
const MaxEventualSinceAhead = 2000 * Millisecond

// maxFirstWriteDelay exceeds the time for which a coordinator's request can be in flight.
const maxFirstWriteDelay = 60_000 * Millisecond

// FindAttempt is like vclock.FindOp, for an attempt that its coordinator received at the time at.
//
// A first attempt ignores a watermark that is far ahead of that time. Only a wrong clock can have
// raised it so far, and the key would otherwise refuse all writes until that time has come.
func FindAttempt(r Record, op distrib.OpID, since, at distrib.Timestamp, retried bool) (i int, state vclock.OpState) {
	i, state = vclock.FindOp(r, op, uint64(since), retried)
	if state == vclock.OpForgotten && !retried {
		if _, later := vclock.FindOp(r, op, uint64(max(at, since)+maxFirstWriteDelay), false); later == vclock.OpForgotten {
			return -1, vclock.OpNew
		}
	}
	return i, state
}

// sinceTolerance is the assumed limit on the difference between the Since of two writes that begin
// at the same moment.
const sinceTolerance = 1000 * Millisecond

// BeganLater reports whether the write of v evidently began after a write with the given since. An
// overwrite must not replace such a version. It may be a delayed attempt of a write that was
// acknowledged by other nodes before v began.
//
// now is the cluster's time. A version from the future has its Since from a wrong clock, and does
// not count as later.
func BeganLater(v *distrib.Sibling, since, now distrib.Timestamp) bool {
	return v.Since > uint64(since+sinceTolerance) && v.Since <= uint64(now+sinceTolerance/2)
}

// CapSince returns the Since to store for a linearizable write that arrived at the cluster's time
// now. since may come from a hybrid clock, which is seconds ahead after a restart. The version
// would then seem to have begun later than the overwrites that follow it.
func CapSince(since, now distrib.Timestamp) distrib.Timestamp {
	return min(since, now+sinceTolerance/2)
}

// EndOfTime is an argument for BeganLater with which no version is from the future.
const EndOfTime = distrib.Timestamp(1) << 63
