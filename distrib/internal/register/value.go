package register

import (
	"slices"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/core"
	"github.com/cambiumdb/cambium/distrib/internal/ring"
	"github.com/cambiumdb/cambium/distrib/internal/vclock"
	"github.com/cambiumdb/cambium/internal/mutants"
)

const (
	// MaxHistory is the maximum number of entries in Value.History.
	MaxHistory = 128
	// historyMillis is the age at which an entry is evicted from the history.
	historyMillis = 60_000
	// minHistory is the number of recent entries that are kept regardless of age.
	minHistory = 8
)

// Value is the content of a register: the key's record with all siblings, and a history of recent
// writes. The slices of a Value are never modified in place.
type Value struct {
	// Version grows with every change of Record. It is the key's fencing token.
	Version uint64
	// ActorEpoch identifies the register as an actor in the record's clocks. See actorEpoch.
	ActorEpoch uint64
	// ReapedCounter bounds the counters of the dots that reaped registers of the key have issued.
	ReapedCounter uint64
	// LastCounter is the counter of the last dot that the register issued.
	LastCounter uint64
	Record      core.Record
	// History lists the recent writes in order, at most one per core.Sequence. Every entry that has
	// been evicted had a time at or before EvictedUpTo.
	History     []HistoryEntry
	EvictedUpTo distrib.Timestamp
	// ClosedUpTo is like EvictedUpTo, but covers only writes whose first attempt may still arrive.
	// The register applies no attempt whose Since is at or before this time.
	ClosedUpTo distrib.Timestamp

	floor uint64 // the next version must be above it; set by the proposer and not encoded
}

// nextVersion advances Version for a change of the record.
func (v *Value) nextVersion() {
	if mutants.Enabled(mutants.RestartVersions) {
		v.floor = 0
	}
	v.Version = max(v.Version, v.floor) + 1
}

// versionOf returns the version that the applied write op created, or 0 if v no longer shows it.
func (v *Value) versionOf(op distrib.OpID) uint64 {
	for _, c := range v.History {
		if c.Op == op && c.Version != 0 && !mutants.Enabled(mutants.RetryGetsLatestVersion) {
			return c.Version
		}
	}
	if r := vclock.Visible(v.Record); (len(r) == 1 && r[0].Op == op) || mutants.Enabled(mutants.RetryGetsLatestVersion) {
		return v.Version
	}
	return 0
}

// VersionBytes is the approximate memory overhead of a version, excluding its value bytes.
const VersionBytes = 256

// Size returns the approximate memory use of v in bytes.
func (v *Value) Size() int {
	const change = 40
	bytes := VersionBytes + change*len(v.History)
	for i := range v.Record {
		bytes += VersionBytes + len(v.Record[i].Value.Data)
	}
	return bytes
}

// LargeBytes is the size from which a version makes a value too large to send with every promise.
const LargeBytes = 4 << 10

func (v *Value) isLarge() bool {
	return slices.ContainsFunc(v.Record, func(s distrib.Sibling) bool { return len(s.Value.Data) >= LargeBytes })
}

// HistoryEntry records that a write was applied to a value or was cancelled.
type HistoryEntry struct {
	// Op is zero in a summary, which stands for the missed writes that began at or before Time. See
	// Value.noteMissedWrites. A history has at most one summary.
	Op distrib.OpID
	// Time is when the entry was made. It is never before the time of an entry of the same sequence
	// that this one replaced.
	Time distrib.Timestamp
	// Version is the version that the write created. It is 0 if the write was cancelled.
	Version uint64
	// Cancelled means that the write was not applied and must never be.
	Cancelled bool
	// Retried means that a retry applied the write. The first attempt may still arrive, unaware of
	// the retry.
	Retried bool
	// ReplacedOpenTime is the time of the latest cancelled or retried entry of the same sequence
	// that this one replaced, or zero if there was none.
	ReplacedOpenTime distrib.Timestamp
}

func (c HistoryEntry) isSummary() bool { return c.Op == distrib.OpID{} }

// open reports whether an attempt of this write may still arrive that is unaware of the others.
func (c HistoryEntry) open() bool { return c.Cancelled || c.Retried }

// lastOpenTime returns the time of the latest open entry that c represents, which may be c itself,
// or zero if there is none.
func (c HistoryEntry) lastOpenTime() distrib.Timestamp {
	if c.open() {
		return c.Time
	}
	return c.ReplacedOpenTime
}

// knowsOp reports whether v shows that the write op was applied or cancelled.
func (v *Value) knowsOp(op distrib.OpID) bool {
	return v.inRecord(op) || v.inHistory(op)
}

// inRecord reports whether the record has a version of op, or remembers overwriting one.
func (v *Value) inRecord(op distrib.OpID) bool {
	_, state := vclock.FindOp(v.Record, op, 0, false)
	return state == vclock.OpApplied
}

// inHistory reports whether the history has an entry for op.
func (v *Value) inHistory(op distrib.OpID) bool {
	return op != distrib.OpID{} && slices.ContainsFunc(v.History, func(c HistoryEntry) bool { return c.Op == op })
}

// cancelled reports whether op must never be applied to v.
func (v *Value) cancelled(op distrib.OpID) bool {
	return slices.ContainsFunc(v.History, func(c HistoryEntry) bool { return c.Op == op && c.Cancelled })
}

// superseded reports whether the history has a later write of op's sequence. The client has then
// moved on and will not ask about op, and a delayed attempt of op must not be applied.
func (v *Value) superseded(op distrib.OpID) bool {
	return !mutants.Enabled(mutants.ApplySupersededOp) && slices.ContainsFunc(v.History, func(c HistoryEntry) bool { return core.Follows(c.Op, op) })
}

// noteMissedWrites adds a summary to the history if past names writes that v does not know. Those
// are eventual writes that were overwritten before they reached the register. They get no entries
// of their own, and the record soon forgets them. Without the summary, OpStatus would then report
// them as aborted. at is the time of the proposal.
func (v *Value) noteMissedWrites(past vclock.CausalContext, at distrib.Timestamp) {
	for op := range past.Ops() {
		if !v.knowsOp(op) {
			since := distrib.Timestamp(vclock.LatestSince(core.Record{{Past: past}}))
			v.appendHistory(HistoryEntry{Time: max(core.CapSince(since, at+core.MaxEventualSinceAhead), 1)})
			return
		}
	}
}

// appendHistory adds c to the history, replacing earlier entries of its sequence or an earlier
// summary, and evicts old entries. If the history is full, it evicts the oldest entry that is not
// open, because any later attempt of such a write is marked as a retry. If more than half of the
// entries are open, it evicts the oldest entry of any kind.
func (v *Value) appendHistory(c HistoryEntry) {
	if mutants.Enabled(mutants.SkipHistory) {
		return
	}
	list := make([]HistoryEntry, 0, len(v.History)+1)
	for _, old := range v.History {
		if core.Follows(c.Op, old.Op) || (c.isSummary() && old.isSummary()) {
			c.Time, c.ReplacedOpenTime = max(c.Time, old.Time), max(c.ReplacedOpenTime, old.lastOpenTime())
		} else {
			list = append(list, old)
		}
	}
	list = append(list, c)
	forget := func(i int) {
		v.EvictedUpTo = max(v.EvictedUpTo, list[i].Time)
		v.ClosedUpTo = max(v.ClosedUpTo, list[i].lastOpenTime())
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
	// A summary's time is not the current time, so it does not show the age of other entries.
	for !c.isSummary() && len(list) > minHistory && list[0].Time.Millis()+historyMillis < c.Time.Millis() {
		forget(0)
	}
	v.History = list
}

// resetFutureEvictions lowers EvictedUpTo and ClosedUpTo to now, in Unix milliseconds, if they are
// over an hour later. Such times come from a clock that has since been corrected, and would make
// the register refuse writes until then. The evicted writes carry a Since that is either before now
// and stays covered, or so far ahead that nodes reject it for longer than any client retries.
func (v *Value) resetFutureEvictions(now int64) (changed bool) {
	const hourMillis = 3_600_000
	for _, t := range [...]*distrib.Timestamp{&v.EvictedUpTo, &v.ClosedUpTo} {
		if now > 0 && t.Millis() > now+hourMillis {
			*t, changed = distrib.Timestamp(now)*core.Millisecond, true
		}
	}
	return changed
}

// actorEpoch is the ActorEpoch of a new register. All registers that a key has over time share it,
// so that a later one can overwrite the versions of an earlier one.
const actorEpoch = 1

// actor returns the actor that issues the register's dots. Its node ID is 0, which no node has.
func (v *Value) actor() vclock.Actor { return vclock.Actor{ActorEpoch: v.ActorEpoch} }

// Promote builds a register's first value from the records that eventual writes left on a quorum of
// replicas. The value contains the siblings of all records. at.Time must not precede the replies
// that carried the records, and f is the floor of the proposal's epoch.
func Promote(f ring.Floor, at Ballot, records ...core.Record) Value {
	v := absorb(emptyValue(f), at.Time, records...)
	// A live version with a register's dot shows that the register was not reaped, but was lost or
	// has been restored. A write must not overwrite that version unless its context covers it.
	if slices.ContainsFunc(v.Record, func(s distrib.Sibling) bool {
		return s.Dot.Actor == v.actor() && s.Dot.Counter < f.Minimum && !s.Value.Deleted && !s.Value.Expired(f.Time.Millis())
	}) {
		v.ReapedCounter = 0
	}
	return v
}

// unmergedWrites returns the versions in a replica's record that v does not know. They are eventual
// writes acknowledged by replicas that did not know that the key is linearizable.
func unmergedWrites(v *Value, data core.Record) (unmerged core.Record) {
	if slices.EqualFunc(v.Record, data, func(a, b distrib.Sibling) bool { return a.Dot == b.Dot }) {
		return nil
	}
	for _, s := range data {
		if v.isUnmerged(s) {
			unmerged = append(unmerged, s)
		}
	}
	return unmerged
}

// isUnmerged reports whether v must absorb s. If the record knows the operation of s, then s is a
// hidden duplicate, which v absorbs so that the next write covers its dot. If only the history
// knows the operation, it was cancelled or overwritten, and s must not become a sibling.
func (v *Value) isUnmerged(s distrib.Sibling) bool {
	return !vclock.Covers(v.Record, s.Dot) && (v.inRecord(s.Op) || !v.inHistory(s.Op))
}

// countNew returns the number of unmerged writes that are not duplicates.
func (v *Value) countNew(unmerged core.Record) (n int) {
	for _, s := range vclock.Visible(unmerged) {
		if !v.inRecord(s.Op) {
			n++
		}
	}
	return n
}

// absorb merges unmerged writes into v as siblings. It adds them to the history with time at,
// because other attempts of them may still arrive.
func absorb(v Value, at distrib.Timestamp, unmerged ...core.Record) Value {
	for _, r := range unmerged {
		for _, s := range r {
			v.noteMissedWrites(s.Past, at)
		}
		v.Record = vclock.Merge(v.Record, r)
		for _, s := range r {
			v.nextVersion()
			if s.Op != (distrib.OpID{}) && !v.inHistory(s.Op) {
				v.appendHistory(HistoryEntry{Op: s.Op, Time: at, Version: v.Version, Retried: true})
			}
		}
	}
	return v
}
