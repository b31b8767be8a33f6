package core

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/model/vclock"
	"github.com/cambiumdb/cambium/internal/testing/mutants"
)

// PastOfWrite returns the past of a new version of r whose writer has seen the context seen. The
// version also replaces the siblings that have expired at now, in Unix milliseconds, because a
// client that does not read would never replace them.
func PastOfWrite(r Record, seen vclock.Clock, now int64) vclock.Clock {
	for i := range r {
		if r[i].Value.Expired(now) {
			seen = seen.Union(r[i].Context())
		}
	}
	return seen
}

// CheckSiblings returns an error that wraps ErrTooManySiblings if a write with the given past
// replaces no sibling of r, and r already has distrib.MaxSiblings.
func CheckSiblings(r Record, past vclock.Clock) error {
	replaces := slices.ContainsFunc(r, func(s distrib.Sibling) bool { return past.Contains(s.Dot) })
	if (len(r) >= distrib.MaxSiblings && !replaces) || (mutants.Enabled(mutants.RefuseIfSiblings) && len(r) > 1) {
		return fmt.Errorf("the write's context is stale and the key has %d siblings, the limit is %d; "+
			"read the key and write with the new context, or write without a context to overwrite all siblings: %w",
			len(r), distrib.MaxSiblings, ErrTooManySiblings)
	}
	return nil
}

// CountSiblings returns the number of siblings that an eventually consistent write reports. r is
// the record after the write. Expiry tombstones do not count, because gets hide them beside a live
// value. The result is at least 1, because such a tombstone may already have replaced the write.
func CountSiblings(r Record) int {
	n := 0
	for i := range r {
		if !IsExpiryTombstone(&r[i].Value) {
			n++
		}
	}
	return max(n, 1)
}

// Latest returns the sibling of r that distrib.LastWriteWins picks, as a record of one version. It
// may be a tombstone or have expired. The result is empty if r is.
func Latest(r Record) Record {
	if len(r) < 2 {
		return r
	}
	return Record{slices.MaxFunc(r, func(a, b distrib.Sibling) int {
		return cmp.Or(cmp.Compare(a.Value.Time, b.Value.Time), a.Dot.Compare(b.Dot))
	})}
}
