package register

import (
	"bytes"
	"slices"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/vclock"
	"github.com/cambiumdb/cambium/internal/testing/mutants"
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
	// Barrier is like Get, but always decides a value. Afterwards no earlier proposal is in doubt,
	// and the value includes the eventual writes that a quorum has reported.
	Barrier
	// Intend stores Txn.Intent and returns the key's record. Until the intent ends, the register
	// does not change the record, and other operations get the verdict Held.
	Intend
	// Resolve ends the intent of an attempt that has committed, and stores Value in place of the
	// versions in Context. Version is the version that the attempt has read. The verdict is Done if
	// Resolve has written the value, and otherwise AlreadyApplied.
	Resolve
	// Release ends an attempt's intent without a write. Its verdict is always AlreadyApplied.
	Release
)

// Condition is the precondition of a Put.
type Condition uint8

// The conditions.
const (
	// Always replaces all versions unconditionally.
	Always Condition = iota
	// IfAbsent requires that the key has no versions, or only deleted and expired ones.
	IfAbsent
	// IfValue requires that the key has exactly one live value, matching Expect and ExpectType.
	IfValue
	// IfContextDescends requires that Context covers all versions of the key. It does not hold for
	// a context from before the key was reaped.
	IfContextDescends
	// IfExists requires that the key has a live value.
	IfExists
	// IfWritten requires that the key has exactly one version, written by the operation whose ID is
	// in Expect. The version may be a tombstone.
	IfWritten
	// IfVersion requires that the key's version is Operation.Version.
	IfVersion
)

// Operation is one client operation on a key.
type Operation struct {
	ID      distrib.OpID // must not be zero for a Put
	Kind    Kind
	If      Condition
	Expect  []byte       // for IfValue and IfWritten
	Context vclock.Clock // for IfContextDescends and Resolve
	Version uint64       // for IfVersion and Resolve
	Value   distrib.Value
	Txn     *TxnStep // set exactly for Intend, Resolve and Release
	// ExpectType is the type of Expect, for IfValue.
	ExpectType distrib.Type
	// Checksum identifies the request of a Put, and is the same in all attempts. It distinguishes a
	// retry from a different write with the same ID. An OpStatus compares it unless it is zero.
	Checksum uint32
	// Since applies to Put and OpStatus. It is a time from before the write's first attempt, and is
	// the same in all attempts.
	Since distrib.Timestamp
	// Retried means that another attempt of this Put may have been made, or may still arrive. If
	// the register rejects this attempt, it cancels all the others too.
	//
	// For a Resolve or a Release, it means that an earlier round has failed. No later operation
	// then joins its round, because a full disk refuses a round with a new intent.
	Retried bool
	// NoEventualWrites means that the key's namespace allows only linearizable writes. The proposer
	// then need not ask the replicas for unmerged writes.
	NoEventualWrites bool
	// AllowUncommitted permits the verdict Uncommitted for a Get, and for a Put whose condition
	// fails.
	AllowUncommitted bool
	// LastWriteWins means that the client sees only core.Latest of the record. The conditions
	// other than IfContextDescends then ignore the other siblings.
	LastWriteWins bool
	// Attempt numbers the conditional puts of one read-modify-write loop, from 1. It is zero if the
	// client does not number them. Under contention, higher numbers go first.
	Attempt uint32
	// Relayed means that the operation must not be forwarded, usually because it has already been
	// forwarded twice.
	Relayed bool
	// AllowLargeRecord means that the forwarding node has reserved memory for the key's record. It
	// rules out the verdict Withheld.
	AllowLargeRecord bool
	// Continuation means that the operation belongs to a command that has been admitted, so the
	// receiving node must not shed it.
	Continuation bool
	// IgnoreIntent makes a Get return the record of a held key. The Get is then not linearizable,
	// because the transaction may have committed.
	IgnoreIntent bool
	// OmitValues removes the bytes of the values from the result. It needs cluster version 15.
	OmitValues bool

	// Earliest and Latest bound the time at which the operation reached the proposer's node, in
	// Unix milliseconds. The values that have expired by Earliest are expired for this operation.
	// That node sets both from a clock that it has checked, so they are not encoded.
	Earliest, Latest int64
}

// HasCollection reports whether o writes or expects a collection.
func (o *Operation) HasCollection() bool {
	return o.Value.Type != distrib.TypeString || o.ExpectType != distrib.TypeString
}

// writeID returns the ID of the write that o performs or asks about, or zero.
func (o *Operation) writeID() distrib.OpID {
	switch {
	case o.Kind == Put, o.Kind == OpStatus:
		return o.ID
	case o.Txn != nil:
		return o.Txn.ID
	}
	return distrib.OpID{}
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
	Done           Verdict = iota // the read was served or the write was applied
	AlreadyApplied                // an earlier attempt applied the write
	Mismatch                      // the condition failed; nothing was written
	HasSiblings                   // IfValue found several live values; nothing was written
	BadContext                    // Context leaves no counter for a new dot; nothing was written
	IDReused                      // a different write was applied under the ID; nothing was written
	Aborted                       // OpStatus or another attempt cancelled the write for good
	TooLarge                      // the value would exceed MaxBytes; the outcome is not OK
	HistoryExpired                // the history is too short to tell if the write was applied
	HistoryFull                   // the history has no room for the operation; the outcome is not OK
	// Uncommitted means that nothing was written, and that Record holds the single version that the
	// key will have if all pending writes are decided. The version's dot is not valid. A client
	// builds on it with an IfWritten Put, or with an IfAbsent Put if Record is empty.
	Uncommitted
	// Withheld means that a forwarded operation needs AllowLargeRecord. The outcome is Failed.
	Withheld
	// Held means that nothing was done, because a transaction holds the key. The caller must submit
	// the operation again when Result.Intent has ended.
	Held
)

// String returns the verdict's name.
func (v Verdict) String() string {
	return [...]string{
		"done", "already-applied", "mismatch", "siblings", "bad-context", "id-reused",
		"aborted", "too-large", "history-expired", "history-full", "uncommitted", "withheld", "held",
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
	// version that the write created. A Put fails if the history no longer shows it, and the other
	// operations report 0.
	// For the verdict Uncommitted it is 0.
	Version uint64
	// WithheldBytes is the size of the key's record, for the verdict Withheld.
	WithheldBytes uint64
	// Intent is the key's intent after the operation, or nil. It is not encoded.
	Intent *Intent

	changed bool // the operation modified the value
}

// Apply applies ops to v in order and returns the new value and one result per operation. at is the
// time of the proposal. If changed is true, next differs from v, and the caller must not return any
// result until next is decided.
func Apply(v Value, at distrib.Timestamp, ops []Operation) (next Value, results []Result, changed bool) {
	next = v
	for i := range ops {
		expired := next.expire(ops[i].Earliest)
		reset := next.resetFutureEvictions(ops[i].Latest)
		verdict, did := next.apply(&ops[i], max(at, ops[i].Since))
		changed = changed || expired || reset || did || ops[i].needsDecision(&next)
		r := Result{Op: ops[i].ID, Outcome: OK, Verdict: verdict, Record: next.Record, Version: next.Version, Intent: next.Intent, changed: did}
		if verdict == AlreadyApplied {
			r.Version = next.versionOf(ops[i].writeID())
		}
		if ops[i].OmitValues {
			r.Record = withoutValues(r.Record)
		}
		if ops[i].Kind == Put {
			// Without its history entry, the write's version and checksum are unknown.
			if verdict == AlreadyApplied && r.Version == 0 {
				r.Verdict = HistoryExpired
			}
			switch r.Verdict {
			case Aborted, TooLarge:
				r.Outcome = Failed
			case HistoryExpired:
				r.Outcome = Unknown
			}
		}
		if verdict == HistoryFull {
			r.Outcome = Failed
		}
		results = append(results, r)
	}
	return next, results, changed
}

// needsDecision reports whether the result of o on v requires a decided value, even if o changes
// nothing. A mismatch of IfVersion must rule out every other write with that condition. Reaping
// raises the version of a key without a register, although a minority may have accepted one.
func (o *Operation) needsDecision(v *Value) bool {
	return o.Kind == Barrier || (o.If == IfVersion && len(v.Record) == 0 && !mutants.Enabled(mutants.MismatchWithoutDecision))
}

func withoutValues(record core.Record) core.Record {
	record = slices.Clone(record)
	for i := range record {
		record[i].Value.Data = nil
	}
	return record
}

// expire replaces the versions that have expired at now, in Unix milliseconds, with tombstones.
// Expiry thus goes through consensus, and a reader with a slower clock cannot see the value again.
// A tombstone keeps the value's timestamp, so that it loses against a concurrent eventual write
// under last-write-wins just as the value did.
//
// A held key does not expire, because its transaction may commit a write that depends on
// the value.
func (v *Value) expire(now int64) (changed bool) {
	if v.Intent != nil && !mutants.Enabled(mutants.ExpireHeldKey) {
		return false
	}
	for _, s := range v.Record {
		if s.Value.Deleted || !s.Value.Expired(now) {
			continue
		}
		tombstone := distrib.Value{Deleted: true, Time: s.Value.Time, Expires: s.Value.Expires}
		changed = v.write(distrib.OpID{}, tombstone, s.Context()) || changed
	}
	return changed
}

func (v *Value) apply(o *Operation, at distrib.Timestamp) (verdict Verdict, changed bool) {
	id := o.writeID()
	hasID := id != distrib.OpID{} && (o.Kind != Intend || !mutants.Enabled(mutants.IntendIgnoresHistory))
	switch {
	case o.EndsIntent():
		return v.endIntent(o)
	// These verdicts precede Held, because a caller that gives up on a held key reports a failure.
	case hasID && v.cancelled(id):
		return Aborted, false
	case hasID && (o.Kind != OpStatus || o.Checksum != 0) && v.appliedOther(id, o.Checksum):
		return IDReused, v.extendEntry(id, o.Since)
	case hasID && v.knowsOp(id):
		return AlreadyApplied, false
	case o.waitsFor(v.Intent):
		return Held, false
	case o.Kind == Get, o.Kind == Barrier:
		return Done, false
	case hasID && v.mayHaveForgotten(id, o.Since):
		return HistoryExpired, false
	case o.Kind == Intend:
		return v.intend(o, at)
	case o.Kind == OpStatus && mutants.Enabled(mutants.AbortWithoutCancel):
		return Aborted, false
	case o.Kind == OpStatus:
		return v.cancel(o, Aborted, at)
	}
	if verdict := v.checkCondition(o); verdict != Done {
		return v.reject(o, verdict, at)
	}
	next, value := *v, o.Value
	value.Time = at
	switch {
	case !next.write(o.ID, value, v.withReapedDots(vclock.Context(v.Record).Union(o.Context))):
		return v.reject(o, BadContext, at)
	case !next.appendHistory(HistoryEntry{Op: o.ID, Time: at, Version: next.Version, Checksum: o.Checksum}, o.Earliest):
		return HistoryFull, false
	case next.tooLarge():
		return v.reject(o, TooLarge, at)
	}
	*v = next
	return Done, true
}

// reject ends a Put without applying it. If other attempts of the Put may exist, it cancels them.
func (v *Value) reject(o *Operation, why Verdict, at distrib.Timestamp) (verdict Verdict, changed bool) {
	if !o.Retried {
		return why, false
	}
	return v.cancel(o, why, at)
}

// cancel records that the write with the ID of o must never be applied, and returns why. If the
// history is full, it returns HistoryFull instead.
func (v *Value) cancel(o *Operation, why Verdict, at distrib.Timestamp) (verdict Verdict, changed bool) {
	if !v.appendHistory(HistoryEntry{Op: o.ID, Time: at}, o.Earliest) {
		return HistoryFull, false
	}
	return why, true
}

// write adds a version with a dot from the register's actor. It fails only if past is forged and
// exhausts the actor's counter.
func (v *Value) write(op distrib.OpID, value distrib.Value, past vclock.Clock) bool {
	dot, err := vclock.NextDot(v.Record, v.actor(), v.LastCounter, past)
	if err != nil {
		return false
	}
	v.LastCounter = dot.Counter
	v.nextVersion()
	v.Record = vclock.Merge(v.Record, core.Record{{Dot: dot, Op: op, Past: past, Value: value}})
	return true
}

// covers reports whether s includes every version of r.
func covers(s vclock.Clock, r core.Record) bool {
	return !slices.ContainsFunc(r, func(v distrib.Sibling) bool { return !s.Contains(v.Dot) })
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
	case IfExists:
		ok = live > 0
	case IfContextDescends:
		// If the key is empty, the versions in the context may have been overwritten and reaped.
		ok = covers(o.Context, seen) && (len(seen) > 0 || o.Context.Empty() || v.EvictedUpTo == 0)
	case IfValue:
		if live > 1 {
			return HasSiblings
		}
		ok = slices.ContainsFunc(seen, func(s distrib.Sibling) bool {
			return !s.Value.Deleted && s.Value.Type == o.ExpectType && bytes.Equal(s.Value.Data, o.Expect)
		})
	case IfWritten:
		ok = len(seen) == 1 && bytes.Equal(seen[0].Op[:], o.Expect)
	case IfVersion:
		ok = v.Version == o.Version
	}
	if !ok {
		return Mismatch
	}
	return Done
}
