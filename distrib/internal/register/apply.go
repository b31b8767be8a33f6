package register

import (
	"bytes"
	"cmp"
	"slices"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/core"
	"github.com/cambiumdb/cambium/distrib/internal/vclock"
	"github.com/cambiumdb/cambium/internal/mutants"
)

// Kind is the type of an Operation.
type Kind uint8

// The operation kinds.
const (
	Get Kind = iota
	// Put stores Value, which may be a tombstone, if the condition If holds.
	Put
	// OpStatus reports whether the write with the given ID was applied. If it was not, OpStatus
	// cancels it so that it never will be.
	OpStatus
)

// Condition is the precondition of a Put.
type Condition uint8

// The conditions.
const (
	// Always replaces all versions unconditionally.
	Always Condition = iota
	// IfAbsent requires that the key has no versions, or only deleted and expired ones.
	IfAbsent
	// IfValue requires that the key has exactly one live value, equal to Expect.
	IfValue
	// IfContextDescends requires that Context covers all versions of the key. It does not hold for
	// a context from before the key was reaped.
	IfContextDescends
	// CausalMerge has the semantics of an eventual write. It replaces the versions that Context
	// covers and becomes a sibling of the others.
	CausalMerge
	// IfWritten requires that the key has exactly one version, written by the operation whose ID is
	// in Expect. The version may be a tombstone.
	IfWritten
)

// Operation is one client operation on a key.
type Operation struct {
	ID      distrib.OpID // must not be zero for a Put
	Kind    Kind
	If      Condition
	Expect  []byte               // for IfValue and IfWritten
	Context vclock.CausalContext // for IfContextDescends and CausalMerge
	Value   distrib.Value
	// Since applies to Put and OpStatus. It is a lower bound on the time at which any attempt of
	// the write was proposed, by the proposer's clock. Zero means unknown.
	Since distrib.Timestamp
	// Retried means that another attempt of this Put may have been made, or may still arrive. If
	// the register rejects this attempt, it cancels all the others too.
	Retried bool
	// Eventual means that replicas may have stored another attempt of this Put themselves.
	Eventual bool
	// AllowUncommitted permits the verdict Uncommitted for a Get, and for a Put whose condition
	// fails.
	AllowUncommitted bool
	// LastWriteWins means that the client sees only core.Latest of the record. The conditions
	// IfAbsent, IfValue and IfWritten then ignore the other siblings.
	LastWriteWins bool
	// Attempt numbers the conditional puts of one read-modify-write loop, from 1. It is zero if the
	// client does not number them. Under contention, higher numbers go first.
	Attempt uint32
	// Relayed means that the operation has been forwarded twice, and must not be forwarded again.
	Relayed bool

	// Earliest and Latest bound the time at which the operation reached the proposer's node, in
	// Unix milliseconds. The values that have expired by Earliest are expired for this operation.
	// That node sets both from a clock that it has checked, so they are not encoded.
	Earliest, Latest int64
}

// isRead reports whether a proposer that knows the latest value may be able to answer o without a
// proposal.
func (o *Operation) isRead() bool { return o.Kind == Get || o.Kind == OpStatus }

// Outcome describes whether a finished operation took effect.
type Outcome uint8

// The outcomes.
const (
	OK      Outcome = iota + 1 // the operation was ordered; see its Verdict
	Failed                     // the operation had no effect and never will
	Unknown                    // it may have taken effect, or may later; use OpStatus
)

// String returns the outcome's name.
func (o Outcome) String() string { return [...]string{"PENDING", "OK", "FAILED", "UNKNOWN"}[o] }

// Verdict is the result of applying an operation to a value.
type Verdict uint8

// The verdicts.
const (
	Done            Verdict = iota // the read was served or the write was applied
	AlreadyApplied                 // an earlier attempt applied the write
	Mismatch                       // the condition failed; nothing was written
	HasSiblings                    // IfValue found several live values; nothing was written
	TooManySiblings                // the key is at distrib.MaxSiblings; nothing was written
	BadContext                     // Context leaves no counter for a new dot; nothing was written
	Aborted                        // OpStatus or another attempt cancelled the write for good
	TooLarge                       // the value would exceed MaxBytes; the outcome is not OK
	HistoryExpired                 // the history is too short to tell if the write was applied
	// Uncommitted means that nothing was written, and that Record holds the single version that the
	// key will have if all pending writes are decided. The version's dot is not valid. A client
	// builds on it with an IfWritten Put, or with an IfAbsent Put if Record is empty.
	Uncommitted
)

// String returns the verdict's name.
func (v Verdict) String() string {
	return [...]string{
		"done", "already-applied", "mismatch", "siblings", "too-many-siblings", "bad-context",
		"aborted", "too-large", "history-expired", "uncommitted",
	}[v]
}

// Result is the answer to an Operation.
type Result struct {
	Op      distrib.OpID
	Outcome Outcome
	Verdict Verdict
	// Record is the key's record after the operation.
	Record core.Record
	// Version is the key's version after the operation. For the verdict AlreadyApplied it is the
	// version that the write created. Only OpStatus and eventual writes report 0 if the history
	// no longer shows it. For the verdict Uncommitted it is 0.
	Version uint64
	// UnmergedWrites is the number of eventual writes that this operation found on replicas that
	// did not yet know the key was linearizable. After a Get they are siblings in Record. After any
	// other operation they may only become siblings with the next operation.
	UnmergedWrites int

	changed bool // the operation modified the value
}

// Apply applies ops to v in order and returns the new value and one result per operation. at is the
// time of the proposal. If changed is true, next differs from v, and the caller must not return any
// result until next is decided.
func Apply(v Value, at distrib.Timestamp, ops []Operation) (next Value, results []Result, changed bool) {
	next = v
	for i := range ops {
		expired, reset := next.expire(ops[i].Earliest, at), next.resetFutureEvictions(ops[i].Latest)
		verdict, did := next.apply(&ops[i], max(at, ops[i].Since))
		changed = changed || expired || reset || did
		r := Result{Op: ops[i].ID, Outcome: OK, Verdict: verdict, Record: next.Record, Version: next.Version, changed: did}
		if verdict == AlreadyApplied {
			r.Version = next.versionOf(ops[i].ID)
		}
		if ops[i].Kind == Put {
			// A caller may use the version as a fencing token, so success without one is no answer.
			// The caller of an eventual write expects none.
			if verdict == AlreadyApplied && r.Version == 0 && ops[i].If != CausalMerge && !ops[i].Eventual {
				r.Verdict = HistoryExpired
			}
			switch r.Verdict {
			case Aborted, TooLarge:
				r.Outcome = Failed
			case HistoryExpired:
				r.Outcome = Unknown
			}
		}
		results = append(results, r)
	}
	return next, results, changed
}

// expire replaces the versions that have expired at now, in Unix milliseconds, with tombstones that
// have the timestamp at. Expiry thus goes through consensus, and a reader with a slower clock
// cannot see the value again.
func (v *Value) expire(now int64, at distrib.Timestamp) (changed bool) {
	for _, s := range vclock.Visible(v.Record) {
		if s.Value.Deleted || !s.Value.Expired(now) {
			continue
		}
		if v.write(&Operation{Value: distrib.Value{Deleted: true}}, vclock.Extend(s.Context(), v.Record, nil), at) {
			changed = true
		}
	}
	return changed
}

// isExpiryTombstone reports whether expire wrote s.
func isExpiryTombstone(s *distrib.Sibling) bool { return s.Value.Deleted && s.Op == distrib.OpID{} }

func (v *Value) apply(o *Operation, at distrib.Timestamp) (verdict Verdict, changed bool) {
	switch {
	case o.Kind == OpStatus:
		return v.opStatus(o, at)
	case o.Kind != Put:
		return Done, false
	case v.cancelled(o.ID):
		return Aborted, false
	case v.knowsOp(o.ID) && o.Eventual && o.If == Always && core.HasConcurrent(v.Record, o.ID):
		return HistoryExpired, false
	case v.knowsOp(o.ID):
		return AlreadyApplied, false
	case o.Retried && v.mayHaveEvicted(o), v.tooOldToApply(o), v.superseded(o.ID), v.recordMayHaveForgotten(o), v.wouldReplaceLater(o, at):
		return HistoryExpired, false
	}
	if verdict := v.checkCondition(o); verdict != Done {
		return v.reject(o, verdict, at)
	}
	past := unionContext(v.Record, o.Context)
	if o.If == CausalMerge {
		past = vclock.Extend(o.Context, v.Record, isExpiryTombstone)
		if _, err := core.CheckSiblings(v.Record, past); err != nil {
			return v.reject(o, TooManySiblings, at)
		}
	}
	before := *v
	v.noteMissedWrites(o.Context, at)
	if !v.write(o, past, at) {
		*v = before
		return v.reject(o, BadContext, at)
	}
	if v.tooLarge() {
		*v = before
		return v.reject(o, TooLarge, at)
	}
	v.appendHistory(HistoryEntry{Op: o.ID, Time: at, Version: v.Version, Retried: o.Retried})
	return Done, true
}

// reject ends a Put without applying it. If other attempts of the Put may exist, it cancels them.
func (v *Value) reject(o *Operation, why Verdict, at distrib.Timestamp) (verdict Verdict, changed bool) {
	if o.Retried {
		v.appendHistory(HistoryEntry{Op: o.ID, Time: at, Cancelled: true})
	}
	return why, o.Retried
}

// mayHaveEvicted reports whether o may be among the writes evicted from v's history.
func (v *Value) mayHaveEvicted(o *Operation) bool {
	return v.EvictedUpTo != 0 && v.EvictedUpTo >= o.Since
}

// recordMayHaveForgotten reports whether replicas may have applied and overwritten o on their own.
// Such a write never enters the history, so only the record's contexts can know it.
func (v *Value) recordMayHaveForgotten(o *Operation) bool {
	if !o.Eventual {
		return false
	}
	_, state := vclock.FindOp(v.Record, o.ID, uint64(o.Since), o.Retried)
	return state == vclock.OpForgotten
}

// mayHaveMissed reports whether o may be a write that noteMissedWrites has summarized, and that the
// record has forgotten since.
func (v *Value) mayHaveMissed(o *Operation) bool {
	_, state := vclock.FindOp(v.Record, o.ID, uint64(o.Since), true)
	return state == vclock.OpForgotten && slices.ContainsFunc(v.History, func(c HistoryEntry) bool { return c.isSummary() && c.Time >= o.Since })
}

// wouldReplaceLater reports whether o is an eventual overwrite that began before one of v's
// versions. A minority of the replicas may have acknowledged another attempt of it by then.
func (v *Value) wouldReplaceLater(o *Operation, now distrib.Timestamp) bool {
	return o.Eventual && o.If == Always && o.Since != 0 &&
		slices.ContainsFunc(v.Record, func(s distrib.Sibling) bool { return core.BeganLater(&s, o.Since, now) })
}

// tooOldToApply reports whether v may have evicted a history entry in which another attempt applied
// or cancelled o. That matters even if o is not marked as retried, because o may be a delayed first
// attempt.
func (v *Value) tooOldToApply(o *Operation) bool { return v.ClosedUpTo != 0 && v.ClosedUpTo >= o.Since }

// write adds a version with a dot from the register's actor. It fails only if past is forged and
// exhausts the actor's counter.
func (v *Value) write(o *Operation, past vclock.CausalContext, at distrib.Timestamp) bool {
	past = v.withReapedDots(past)
	dot, err := vclock.NextDot(v.Record, v.actor(), v.LastCounter, past)
	if err != nil {
		return false
	}
	v.LastCounter = dot.Counter
	v.nextVersion()
	s := distrib.Sibling{Dot: dot, Op: o.ID, Past: past, Value: o.Value}
	s.Value.Time = at
	if o.ID != (distrib.OpID{}) { // another attempt may be an eventual write
		since := cmp.Or(o.Since, at)
		if !o.Eventual && o.Latest > 0 { // the history deduplicates such a write, by the time at
			since = core.CapSince(since, distrib.Timestamp(o.Latest)*core.Millisecond)
		}
		s.Since, s.Retried = uint64(since), o.Retried
	}
	v.Record = vclock.Merge(v.Record, core.Record{s})
	return true
}

// unionContext returns the union of s and the context of r.
func unionContext(r core.Record, s vclock.CausalContext) vclock.CausalContext {
	if s.Empty() && !s.HasOps() {
		return vclock.Context(r)
	}
	return vclock.Context(append(slices.Clip(r), distrib.Sibling{Past: s}))
}

// covers reports whether s includes every version of r, by dot or by operation ID.
func covers(s vclock.CausalContext, r core.Record) bool {
	return !slices.ContainsFunc(r, func(v distrib.Sibling) bool { return !s.Contains(v.Dot) && !s.HasOp(v.Op) })
}

// checkCondition returns Done if the condition of a Put holds, and otherwise the verdict for the
// failure.
func (v *Value) checkCondition(o *Operation) Verdict {
	record := v.Record
	if o.LastWriteWins && o.If != IfContextDescends {
		record = core.Latest(record)
	}
	seen, live := core.AsOf(record, o.Earliest)
	ok := true
	switch o.If {
	case IfAbsent:
		ok = live == 0
	case IfContextDescends:
		// If the key is empty, the versions in the context may have been overwritten and reaped.
		ok = covers(o.Context, seen) && (len(seen) > 0 || o.Context.Empty() || v.EvictedUpTo == 0)
	case IfValue:
		if live > 1 {
			return HasSiblings
		}
		ok = slices.ContainsFunc(seen, func(s distrib.Sibling) bool { return !s.Value.Deleted && bytes.Equal(s.Value.Data, o.Expect) })
	case IfWritten:
		ok = len(seen) == 1 && bytes.Equal(seen[0].Op[:], o.Expect)
	}
	if !ok {
		return Mismatch
	}
	return Done
}

func (v *Value) opStatus(o *Operation, at distrib.Timestamp) (verdict Verdict, changed bool) {
	switch {
	case v.cancelled(o.ID):
		return Aborted, false
	case v.knowsOp(o.ID):
		return AlreadyApplied, false
	case v.mayHaveEvicted(o), v.superseded(o.ID), v.mayHaveMissed(o):
		return HistoryExpired, false
	}
	if mutants.Enabled(mutants.AbortWithoutCancel) {
		return Aborted, false
	}
	v.appendHistory(HistoryEntry{Op: o.ID, Time: at, Cancelled: true})
	return Aborted, true
}
