package register

import (
	"slices"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
	"github.com/cambiumdb/cambium/distrib/internal/model/vclock"
	"github.com/cambiumdb/cambium/internal/testing/mutants"
)

// DeadSince returns the time by which every version of r has been written, and has been deleted or
// has expired. ok is false if a version stays live forever.
func DeadSince(r core.Record) (t distrib.Timestamp, ok bool) {
	for _, s := range r {
		t = max(t, s.Value.Time)
		switch expires := s.Value.Expires; {
		case s.Value.Deleted && expires == 0:
		case expires == 0 || expires > (^distrib.Timestamp(0)).Millis():
			return 0, false
		default:
			t = max(t, distrib.Timestamp(max(expires, 0))*core.Millisecond)
		}
	}
	return t, true
}

// DeadSince is like the function DeadSince for the record of v, but includes the times in the
// history. A held key is not dead.
func (v *Value) DeadSince() (t distrib.Timestamp, ok bool) {
	t, ok = DeadSince(v.Record)
	for _, c := range v.History {
		t = max(t, c.Time)
	}
	return max(t, v.EvictedUpTo), ok && (v.Intent == nil || mutants.Enabled(mutants.ReapHeldKey))
}

// Reapable reports whether the floor f can replace s: the value, if any, is dead and lies
// below f, and the acceptor has made no promise since f was published. An acceptor may discard s
// only if all owners have agreed on that (Agrees). See claim 10 in the package comment.
func (s *State) Reapable(f ring.Floor) bool {
	t, dead := s.Value.DeadSince()
	return dead && t <= f.Time && s.Value.Version <= f.Version && s.Promised.Epoch < f.Epoch
}

// Agrees reports whether another owner's state allows the acceptor to discard s. Both must have
// accepted the same value, and the other state must be Reapable.
func (s *State) Agrees(other *State, f ring.Floor) bool {
	return other.Accepted == s.Accepted && other.Reapable(f)
}

// emptyValue returns the value of a key that has no register. The key may have had one that reaping
// has removed, so the value continues from the floor f.
func emptyValue(f ring.Floor) Value {
	v := Value{
		Version: f.Absent, floor: f.Version, ActorEpoch: actorEpoch, ReapedCounter: f.Version, LastCounter: f.Version,
		EvictedUpTo: max(f.Time, f.Recovered),
	}
	if mutants.Enabled(mutants.RestartVersions) {
		v.Version = 0
	}
	return v
}

// withReapedDots returns past with all dots that earlier registers of the key may have issued. An
// owner that has not removed such a version yet then drops it, instead of reporting it as an
// unmerged write. past must cover v.Record, because a record can outlive its register and still
// need that register's tombstone.
func (v *Value) withReapedDots(past vclock.Clock) vclock.Clock {
	if v.ReapedCounter > 0 {
		past = past.Union(vclock.FromSpans(func(yield func(vclock.Actor, vclock.Span) bool) {
			yield(v.actor(), vclock.Span{Last: v.ReapedCounter})
		}))
	}
	return past
}

// raiseToFloor raises the versions of a proposal to the floor. A quorum without a register may
// report the floor as the key's version, so only a value that a write has made live may stay below.
func (v *Value) raiseToFloor(f ring.Floor, results []Result) {
	v.Version = max(v.Version, f.Version)
	for i := range results {
		if results[i].Verdict != AlreadyApplied {
			results[i].Version = max(results[i].Version, f.Version)
		}
	}
}

// isAbsent reports whether v has no value that is live at the time of the floor f.
func (v *Value) isAbsent(f ring.Floor) bool {
	_, live := core.AsOf(v.Record, f.Time.Millis())
	return live == 0
}

// absentVersionInDoubt reports whether a key for which a quorum has no value could still show a
// version below Floor.Absent. The proposer must then decide a value before it reports that version.
// See claim 12.
func (p *Proposer) absentVersionInDoubt() bool {
	f := p.group.Floor
	if f.Absent == 0 {
		return false
	}
	// An owner with an older fence still answers a proposer that has an older floor. An owner that
	// a reaping round has skipped may have promised the ballot of a write with a lower version.
	return slices.ContainsFunc(p.responses, func(a response) bool {
		return a.state == respOK && (a.reply.Fence < p.group.Epoch || (f.Partial && !a.reply.Promised.Zero()))
	})
}

// raiseToMinimum raises the version and the dot counter of a value that predates a forced recovery,
// and reports whether it did. The lost owners may have decided later values, whose versions and
// dots must not be issued again. Their writes are missing from the history.
func (v *Value) raiseToMinimum(f ring.Floor) bool {
	if v.Version >= f.Minimum {
		return false
	}
	v.Version, v.LastCounter = f.Minimum, max(v.LastCounter, f.Minimum)
	v.EvictedUpTo = max(v.EvictedUpTo, f.Recovered)
	return true
}
