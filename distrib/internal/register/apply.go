package register

import (
	"bytes"
	"slices"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/core"
	"github.com/cambiumdb/cambium/distrib/internal/mutants"
	"github.com/cambiumdb/cambium/distrib/internal/vclock"
)

// Kind is what an operation does.
type Kind uint8

// The kinds.
const (
	Get Kind = iota
	// Put stores Value, which may be a delete, where If holds.
	Put
	// OpStatus tells what became of the change named ID. Where nothing did, it sees to it that nothing will.
	OpStatus
)

// Condition says of a Put when it is done.
type Condition uint8

// The conditions.
const (
	// Always: whatever is there is replaced.
	Always Condition = iota
	// IfAbsent: nothing is there, or only what is deleted or expired.
	IfAbsent
	// IfValue: one value is there, and it is Expect.
	IfValue
	// IfSeen: Context has seen all that is there.
	IfContextDescends
	// CausalMerge is how eventual writes are carried out: what Context has seen is replaced, beside the rest it becomes a sibling.
	// Who has seen nothing at all replaces everything.
	CausalMerge
	// IfWritten: one version is there, which the operation named Expect has written. It may be a delete.
	IfWritten
)

// Operation is one operation of a client on a key.
type Operation struct {
	ID      distrib.OpID // of changes never zero
	Kind    Kind
	If      Condition
	Expect  []byte               // of IfValue, and of IfWritten
	Context vclock.CausalContext // of IfSeen and Beside
	Value   distrib.Value
	// Since is of changes, and of Resolve: no try of the change was proposed before, by the clock of who proposed it.
	// Zero: that is not known.
	Since distrib.Timestamp
	// Retried: another try of the Put may have been made, or may still be. Where this one is not done, no other will be.
	Retried bool
	// Uncommitted: of a Get, and of a Put whose condition does not hold, the Verdict may be Uncommitted.
	AllowUncommitted bool
}

// reads reports whether who knows the last value may be able to answer it.
func (o *Operation) reads() bool { return o.Kind == Get || o.Kind == OpStatus }

// Outcome is what is known of an operation that has ended.
type Outcome uint8

// The outcomes.
const (
	OK      Outcome = iota + 1 // it was ordered; Verdict says what came of it
	Failed                     // nothing happened, and nothing will
	Unknown                    // it may have happened, or may still: Resolve tells
)

// String returns the outcome's name.
func (o Outcome) String() string { return [...]string{"PENDING", "OK", "FAILED", "UNKNOWN"}[o] }

// Verdict is what came of an operation that is OK.
type Verdict uint8

// The verdicts.
const (
	Done            Verdict = iota // a read was answered, a change is made
	AlreadyApplied                 // the change had been made by an earlier try
	Mismatch                       // the condition does not hold: nothing was changed
	HasSiblings                    // IfValue, and there are several values: nothing was changed
	TooManySiblings                // it would make more than distrib.SiblingsMax: nothing was changed
	BadContext                     // no version can follow what Context says it has seen: nothing was changed
	Aborted                        // it did not happen and never will: Resolve or another try said or says so
	HistoryExpired                 // of Resolve, and of a Put that may have been tried before: it is too long ago to tell
	// Uncommitted: nothing was changed. Record is the one version that will be there, without its dot, if all that is under way is decided. A Put
	// if it IfWritten finds out; none: if it IfAbsent.
	Uncommitted
)

// String returns the verdict's name.
func (v Verdict) String() string {
	return [...]string{"done", "repeated", "mismatch", "siblings", "too-many", "bad-past", "not-done", "forgotten", "uncommitted"}[v]
}

// Result is what an operation is answered.
type Result struct {
	Op      distrib.OpID
	Outcome Outcome
	Verdict Verdict
	// Record is what the key holds behind the operation.
	Record core.Record
	// UnmergedWrites is how many versions came to light with it that were stored by replicas that did not know the key to be
	// linearizable. They are siblings in Record, or, but for a Get, will be for the next operation.
	UnmergedWrites int

	changed bool // the operation is why the value is another
}

// Apply carries out operations one after another on a value, each on what the one before left, and says what came of
// each. at is the time of the ballot by which next is to be proposed: it tells what
// has expired. changed reports whether next is not v: then nobody may be answered before next is decided.
func Apply(v Value, at distrib.Timestamp, ops []Operation) (next Value, results []Result, changed bool) {
	next, changed = expire(v, at)
	for i := range ops {
		verdict, did := next.apply(&ops[i], at)
		changed = changed || did
		r := Result{Op: ops[i].ID, Outcome: OK, Verdict: verdict, Record: next.Record, changed: did}
		if ops[i].Kind == Put {
			switch verdict {
			case Aborted:
				r.Outcome = Failed
			case HistoryExpired:
				r.Outcome = Unknown
			}
		}
		results = append(results, r)
	}
	return next, results, changed
}

// expire replaces what has expired at a time by deletes. So it is decided, and no reader whose clock is behind sees it again.
func expire(v Value, at distrib.Timestamp) (next Value, changed bool) {
	next = v
	for _, s := range v.Record {
		if s.Value.Deleted || !s.Value.Expired(at.Millis()) {
			continue
		}
		if next.write(&Operation{Value: distrib.Value{Deleted: true}}, s.Context(), at) {
			changed = true
		}
	}
	return next, changed
}

func (v *Value) apply(o *Operation, at distrib.Timestamp) (verdict Verdict, changed bool) {
	switch {
	case o.Kind == OpStatus:
		return v.resolve(o, at)
	case o.Kind != Put:
		return Done, false
	case v.cancelled(o.ID):
		return Aborted, false
	case v.has(o.ID):
		return AlreadyApplied, false
	case o.Retried && v.forgets(o), v.closed(o), v.over(o.ID):
		return HistoryExpired, false
	}
	if verdict := v.holds(o, at); verdict != Done {
		return v.leave(o, verdict, at)
	}
	past := both(v.Record, o.Context)
	if o.If == CausalMerge && !o.Context.Empty() {
		past, _ = v.under(o.Context)
		if n := len(v.Record); n >= distrib.MaxSiblings && !covers(past, v.Record) {
			return v.leave(o, TooManySiblings, at)
		}
	}
	if !v.write(o, past, at) {
		return v.leave(o, BadContext, at)
	}
	v.remember(HistoryEntry{Op: o.ID, Time: at, Retried: o.Retried})
	return Done, true
}

// leave is that a Put is not done. Where there may be other tries of it, they must not be either.
func (v *Value) leave(o *Operation, why Verdict, at distrib.Timestamp) (verdict Verdict, changed bool) {
	if o.Retried {
		v.remember(HistoryEntry{Op: o.ID, Time: at, Cancelled: true})
	}
	return why, o.Retried
}

// forgets reports whether o may have been one of the changes that v does not remember any more.
func (v *Value) forgets(o *Operation) bool { return v.EvictedUpTo != 0 && v.EvictedUpTo >= o.Since }

// closed reports whether another try of o may have been made, or cancelled it, that v does not remember any more: o may be the first one,
// and late.
func (v *Value) closed(o *Operation) bool { return v.ClosedUpTo != 0 && v.ClosedUpTo >= o.Since }

// write adds a version of the register's own. It fails only where past was made up, and counts to the end.
func (v *Value) write(o *Operation, past vclock.CausalContext, at distrib.Timestamp) bool {
	dot, err := vclock.NextDot(v.Record, v.actor(), v.LastCounter, past)
	if err != nil {
		return false
	}
	v.LastCounter = dot.Counter
	s := distrib.Sibling{Dot: dot, Op: o.ID, Past: past, Value: o.Value}
	if s.Value.Time = at; o.Retried { // a replica may hold it as an eventual write
		s = s.MarkRetried(o.ID)
	}
	v.Record = vclock.Merge(v.Record, core.Record{s})
	return true
}

// both is what has been seen by a reader of r who had seen s before.
func both(r core.Record, s vclock.CausalContext) vclock.CausalContext {
	if s.Empty() {
		return vclock.Context(r)
	}
	return vclock.Context(append(slices.Clip(r), distrib.Sibling{Past: s}))
}

// under is what somebody has seen who knows v and had seen s: where he knows a version by another try of its operation alone, also what that has
// replaced here. A try that a replica has stored knows nothing of it, and it would come back. more reports whether s had not seen all of that.
func (v *Value) under(s vclock.CausalContext) (seen vclock.CausalContext, more bool) {
	var tries core.Record
	for _, w := range v.Record {
		if !s.Contains(w.Dot) && s.HasOp(w.Op) {
			tries = append(tries, w)
			more = more || s.Union(w.Past.Clock).Compare(s.Clock) != vclock.Equal
		}
	}
	if len(tries) == 0 {
		return s, false
	}
	return both(tries, s), more
}

// covers reports whether s has seen all of r.
func covers(s vclock.CausalContext, r core.Record) bool {
	return !slices.ContainsFunc(r, func(v distrib.Sibling) bool { return !s.Contains(v.Dot) && !s.HasOp(v.Op) })
}

// holds says whether the condition of a Put does: Done, or why not.
func (v *Value) holds(o *Operation, at distrib.Timestamp) Verdict {
	seen, live := core.AsOf(v.Record, at.Millis())
	ok := true
	switch o.If {
	case IfAbsent:
		ok = live == 0
	case IfContextDescends:
		ok = covers(o.Context, v.Record)
	case IfValue:
		if live > 1 {
			return HasSiblings
		}
		ok = slices.ContainsFunc(seen, func(s distrib.Sibling) bool { return !s.Value.Deleted && bytes.Equal(s.Value.Data, o.Expect) })
	case IfWritten:
		ok = len(v.Record) == 1 && bytes.Equal(v.Record[0].Op[:], o.Expect)
	}
	if !ok {
		return Mismatch
	}
	return Done
}

func (v *Value) resolve(o *Operation, at distrib.Timestamp) (verdict Verdict, changed bool) {
	switch {
	case v.cancelled(o.ID):
		return Aborted, false
	case v.has(o.ID):
		return AlreadyApplied, false
	case v.forgets(o), v.over(o.ID):
		return HistoryExpired, false
	}
	if mutants.Enabled(mutants.AbortWithoutCancel) {
		return Aborted, false
	}
	v.remember(HistoryEntry{Op: o.ID, Time: at, Cancelled: true})
	return Aborted, true
}
