package register

import (
	"slices"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/core"
	"github.com/cambiumdb/cambium/distrib/internal/mutants"
	"github.com/cambiumdb/cambium/distrib/internal/vclock"
)

const (
	// MaxHistory is how many changes a value remembers at most.
	MaxHistory = 128
	// historyMillis is for how many milliseconds it remembers them.
	historyMillis = 60_000
	// minHistory is how many it remembers for longer.
	minHistory = 8
)

// Value is what a register holds: the record of a key with all its siblings, and the changes that led to it.
// Values are never changed in place.
type Value struct {
	// ActorEpoch is the birth of the register as an actor of the record's clocks: see the package comment.
	ActorEpoch uint64
	// LastCounter is the counter of the last dot that it gave. The record may not tell: an eventual write that has seen another try of the
	// same operation replaces a version without naming its dot.
	LastCounter uint64
	Record      core.Record
	// History are the last ones, in their order, one of each core.Sequence. Others that are forgotten were made at Forgotten or before.
	History     []HistoryEntry
	EvictedUpTo distrib.Timestamp
	// ClosedUpTo is likewise of those of which an earlier try may still come: no first try that began by then is carried out.
	ClosedUpTo distrib.Timestamp
}

// VersionBytes is about what a version takes in memory beside its bytes.
const VersionBytes = 256

// Size is about how many bytes v takes in memory.
func (v *Value) Size() int {
	const change = 32
	bytes := VersionBytes + change*len(v.History)
	for i := range v.Record {
		bytes += VersionBytes + len(v.Record[i].Value.Data)
	}
	return bytes
}

// LargeBytes is from how many bytes a version is not sent with every promise.
const LargeBytes = 4 << 10

func (v *Value) large() bool {
	return slices.ContainsFunc(v.Record, func(s distrib.Sibling) bool { return len(s.Value.Data) >= LargeBytes })
}

// HistoryEntry is an operation that is part of a value.
type HistoryEntry struct {
	Op   distrib.OpID
	Time distrib.Timestamp // when it was carried out, and not before those of its sequence that it has replaced
	// Cancelled: it had not happened when Resolve asked for it, and so must not any more.
	Cancelled bool
	// Retried: an earlier try may still come, which does not know of the one that made it.
	Retried bool
	// ReplacedOpenTime is when the last such change of its sequence was made that this one has replaced; zero: none was.
	ReplacedOpenTime distrib.Timestamp
}

// open reports whether another try of the change may come that does not know of others.
func (c HistoryEntry) open() bool { return c.Cancelled || c.Retried }

// late is up to when such changes are known by c alone; zero: none is.
func (c HistoryEntry) late() distrib.Timestamp {
	if c.open() {
		return c.Time
	}
	return c.ReplacedOpenTime
}

// has reports whether v knows of the change op: that it is part of v or must never be.
func (v *Value) has(op distrib.OpID) bool {
	return v.remembers(op) || vclock.IndexOfOp(v.Record, op) >= 0
}

// remembers reports whether op is one of the last changes.
func (v *Value) remembers(op distrib.OpID) bool {
	return op != distrib.OpID{} && slices.ContainsFunc(v.History, func(c HistoryEntry) bool { return c.Op == op })
}

// cancelled reports whether op must never be part of v.
func (v *Value) cancelled(op distrib.OpID) bool {
	return slices.ContainsFunc(v.History, func(c HistoryEntry) bool { return c.Op == op && c.Cancelled })
}

// over reports whether v knows of a later change of op's sequence: nobody asks for op any more, and no late try of it must be made.
func (v *Value) over(op distrib.OpID) bool {
	return !mutants.Enabled(mutants.ApplySupersededOp) && slices.ContainsFunc(v.History, func(c HistoryEntry) bool { return core.Follows(c.Op, op) })
}

// remember adds a change in place of what it follows, and forgets the oldest: first those of which each further try says that it is one,
// while there are as many.
func (v *Value) remember(c HistoryEntry) {
	if mutants.Enabled(mutants.SkipHistory) {
		return
	}
	list := make([]HistoryEntry, 0, len(v.History)+1)
	for _, old := range v.History {
		if core.Follows(c.Op, old.Op) {
			c.Time, c.ReplacedOpenTime = max(c.Time, old.Time), max(c.ReplacedOpenTime, old.late())
		} else {
			list = append(list, old)
		}
	}
	list = append(list, c)
	forget := func(i int) {
		v.EvictedUpTo = max(v.EvictedUpTo, list[i].Time)
		v.ClosedUpTo = max(v.ClosedUpTo, list[i].late())
		list = slices.Delete(list, i, i+1)
	}
	if len(list) > MaxHistory {
		oldest, open := 0, 0
		for i := len(list) - 1; i >= 0; i-- {
			if list[i].open() {
				open++
			} else {
				oldest = i
			}
		}
		if open > MaxHistory/2 {
			oldest = 0
		}
		forget(oldest)
	}
	for len(list) > minHistory && list[0].Time.Millis()+historyMillis < c.Time.Millis() {
		forget(0)
	}
	v.History = list
}

// actor is who gives the register's versions their dots: no node has the number 0.
func (v *Value) actor() vclock.Actor { return vclock.Actor{ActorEpoch: v.ActorEpoch} }

// Promote makes the first value of a register, of what a quorum of replicas hold of the key as eventual writes left it: all
// siblings of all of them. at is the ballot by which it is proposed.
func Promote(at Ballot, records ...core.Record) Value {
	return absorb(Value{ActorEpoch: uint64(at.Time)}, at.Time, records...)
}

// UnmergedWrites are the versions of a replica's record of which a value knows nothing: eventual writes that replicas
// acknowledged who did not know that the key is linearizable. Those of changes that the value remembers are not among them: they
// are part of it, or were cancelled.
func UnmergedWrites(v *Value, data core.Record) (strays core.Record) {
	if slices.EqualFunc(v.Record, data, func(a, b distrib.Sibling) bool { return a.Dot == b.Dot }) {
		return nil
	}
	for _, s := range data {
		if v.stray(s) {
			strays = append(strays, s)
		}
	}
	return strays
}

// stray reports whether v knows nothing of a version.
func (v *Value) stray(s distrib.Sibling) bool { return !vclock.Covers(v.Record, s.Dot) && !v.has(s.Op) }

// absorb makes strays part of a value at a time, as siblings of what is there. It remembers them: another try of one may come. A stray whose
// writer knew a version of v by another try alone is written anew, with the time that it has, over what that had replaced too.
func absorb(v Value, at distrib.Timestamp, strays ...core.Record) Value {
	known := v
	for _, r := range strays {
		if len(r) > 0 {
			v.Record = vclock.Merge(v.Record, r)
		}
	}
	for _, s := range slices.Concat(strays...) {
		if past, more := known.under(s.Past); more && slices.ContainsFunc(v.Record, func(w distrib.Sibling) bool { return w.Dot == s.Dot }) {
			s.Past = past
			v.write(&Operation{ID: s.Op, Value: s.Value, Retried: true}, s.Context(), s.Value.Time)
		}
		if s.Op != (distrib.OpID{}) && !v.remembers(s.Op) {
			v.remember(HistoryEntry{Op: s.Op, Time: at, Retried: true})
		}
	}
	return v
}
