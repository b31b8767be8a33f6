package register

import (
	"cmp"
	"encoding/binary"
	"math"
	"slices"
	"time"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/vclock"
	"github.com/cambiumdb/cambium/internal/testing/mutants"
)

// Intent marks a key as held by one attempt of a transaction. Package txn describes the protocol.
// An Intent in a Value is never modified in place.
type Intent struct {
	// Attempt identifies the attempt and its slot (core.SlotKey).
	Attempt distrib.OpID
	// SlotVersion is the only version of the slot at which the attempt can commit.
	SlotVersion uint64
	// Coordinator is the ID of the node that runs the attempt.
	Coordinator uint64
	// Priority is when the transaction began, in Unix nanoseconds. Earlier ones go first.
	Priority uint64
	// Grace is how long other operations wait before they abort the attempt. Younger transactions
	// may wait longer. It is stored in whole milliseconds.
	Grace time.Duration

	// The register sets these to the time and to the key's version when it stores the intent.
	Time       distrib.Timestamp
	KeyVersion uint64
}

// TxnAge returns the age that the transaction had when the register stored the intent.
func (i *Intent) TxnAge() time.Duration {
	return time.UnixMilli(i.Time.Millis()).Sub(time.Unix(0, int64(i.Priority)))
}

// TxnStep holds the arguments that only Intend, Resolve and Release have.
type TxnStep struct {
	// Intent is the intent to store. Resolve and Release use only its Attempt. A Resolve also
	// names the Coordinator, for the readers of its commit record.
	Intent Intent
	// ID is the transaction's operation ID, if it has one and may write the key. Operation.Since
	// and Operation.Checksum then describe the transaction.
	ID distrib.OpID
}

// EndsIntent reports whether o is a Resolve or a Release.
func (o *Operation) EndsIntent() bool { return o.Kind == Resolve || o.Kind == Release }

// waitsFor reports whether o must wait until the intent has ended. held may be nil.
func (o *Operation) waitsFor(held *Intent) bool {
	switch {
	case held == nil:
		return false
	case o.Kind == Get:
		return !o.IgnoreIntent && !mutants.Enabled(mutants.GetIgnoresIntent)
	case o.Kind == Put:
		return !mutants.Enabled(mutants.PutIgnoresIntent)
	case o.Kind == OpStatus:
		return !mutants.Enabled(mutants.StatusIgnoresIntent)
	}
	return o.Kind == Intend && o.Txn.Intent.Attempt != held.Attempt
}

// indexOfIntentEnd returns the index of the first queued Resolve or Release of the intent, or -1.
// held may be nil.
func (p *Proposer) indexOfIntentEnd(held *Intent) int {
	if held == nil {
		return -1
	}
	return slices.IndexFunc(p.queue, func(w pendingOp) bool { return w.EndsIntent() && w.Txn.Intent.Attempt == held.Attempt })
}

// orderAfterHolder moves the queued operations that would get the verdict Held to just after the
// holder's Resolve or Release. The next Intend would otherwise overtake them. The steps of
// transactions keep their order, and the holder's next attempt keeps its place if it comes next.
//
// The queue keeps its order while a proposal is in doubt. Its operations must all be in the next
// round, because only that round is certain to prepare and to call checkEarlierProposals.
func (p *Proposer) orderAfterHolder() {
	held := p.latest.Intent
	n := p.indexOfIntentEnd(held) + 1
	if n == 0 || slices.ContainsFunc(p.queue, func(w pendingOp) bool { return !w.proposedAt.Zero() }) {
		return
	}
	if n < len(p.queue) && p.queue[n].Kind == Intend && p.queue[n].Txn.Intent.Priority == held.Priority {
		n++
	}
	var first, blocked []pendingOp
	for _, w := range p.queue[:n] {
		if w.Txn == nil && w.waitsFor(held) {
			blocked = append(blocked, w)
		} else {
			first = append(first, w)
		}
	}
	p.queue = slices.Concat(first, blocked, p.queue[n:])
}

// intend applies an Intend to a key that no other attempt holds.
func (v *Value) intend(o *Operation, at distrib.Timestamp) (verdict Verdict, changed bool) {
	if v.Intent != nil && !mutants.Enabled(mutants.ReplaceOwnIntent) { // a duplicate
		// A held value does not expire, but a replica may have dropped its bytes.
		if slices.ContainsFunc(v.Record, func(s distrib.Sibling) bool { return s.Value.Dropped }) {
			return Mismatch, false
		}
		return Done, false
	}
	// Resolve cannot refuse the write, so refuse the intent if the write would fail.
	if _, err := vclock.NextDot(v.Record, v.actor(), v.LastCounter, vclock.Context(v.Record)); err != nil {
		return BadContext, false
	}
	if len(v.History) >= MaxHistory && o.Txn.ID != (distrib.OpID{}) {
		trial := *v
		if !trial.appendHistory(HistoryEntry{Op: o.Txn.ID}, o.Earliest) {
			return HistoryFull, false
		}
	}
	intent := o.Txn.Intent
	intent.Time, intent.KeyVersion = at, v.Version
	v.Intent = &intent
	return Done, true
}

// endIntent applies a Resolve or a Release.
func (v *Value) endIntent(o *Operation) (verdict Verdict, changed bool) {
	held := v.Intent
	if held == nil || (held.Attempt != o.Txn.Intent.Attempt && !mutants.Enabled(mutants.ResolveAnyAttempt)) {
		return AlreadyApplied, false
	}
	v.Intent = nil
	// A delayed Intend can store the intent again after the write, which has raised the version.
	if o.Kind == Release || (held.KeyVersion > o.Version && !mutants.Enabled(mutants.ResolveLateIntent)) {
		return AlreadyApplied, true
	}
	// The write replaces only the versions that were read, so a racing eventual write survives.
	id := o.Txn.ID
	if !v.write(cmp.Or(id, held.Attempt), o.Value, v.withReapedDots(o.Context)) {
		v.nextVersion() // such a write has a forged context, by which it has overwritten this one
	}
	if id == (distrib.OpID{}) {
		return Done, true
	}
	entry := HistoryEntry{Op: id, Time: max(o.Value.Time, o.Since), Version: v.Version, Checksum: o.Checksum}
	if !v.appendHistory(entry, o.Earliest) {
		v.EvictedUpTo = max(v.EvictedUpTo, entry.Time)
	}
	return Done, true
}

// Check returns Done if the condition of the Put o holds on a record that a linearizable operation
// has returned. Otherwise it returns the verdict for the failure. It does not support IfVersion.
func (o *Operation) Check(record core.Record) Verdict {
	v := Value{Record: record, EvictedUpTo: 1} // the key may have been reaped
	return v.checkCondition(o)
}

// appendIntent appends the encoding of i to dst and returns it.
func appendIntent(dst []byte, i *Intent) []byte {
	dst = append(dst, i.Attempt[:]...)
	for _, n := range [...]uint64{i.SlotVersion, i.Coordinator, i.Priority, uint64(i.Grace.Milliseconds()), uint64(i.Time), i.KeyVersion} {
		dst = binary.AppendUvarint(dst, n)
	}
	return dst
}

func (d *decoder) intent() Intent {
	i := Intent{Attempt: d.op(), SlotVersion: d.Uvarint(), Coordinator: d.Uvarint(), Priority: d.Uvarint()}
	graceMillis := d.Uvarint()
	if graceMillis > math.MaxInt32 {
		d.Fail("an intent's grace period is too long")
	}
	i.Grace = time.Duration(graceMillis) * time.Millisecond
	i.Time, i.KeyVersion = distrib.Timestamp(d.Uvarint()), d.Uvarint()
	return i
}
