package register

import (
	"slices"
	"time"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/internal/testing/mutants"
)

// Every round stores and sends the whole history, so a longer history keeps its entries for a
// shorter time. No entry is evicted within HistoryWindow.
const (
	// HistoryWindow is the age up to which a register recognizes every operation ID.
	HistoryWindow = 10 * time.Second
	// MaxHistory is the maximum number of entries in Value.History. A register with that many
	// entries within HistoryWindow refuses further writes.
	MaxHistory = 16384
	// A history of up to shortHistory entries keeps them for shortHistoryAge.
	shortHistory, shortHistoryAge = 128, time.Minute
	// minHistory is the number of recent entries that are kept regardless of age.
	minHistory = 8
	// maxHistoryAhead is how far a time in the history may be ahead of the cluster's time. A later
	// time comes from a clock that has since been corrected.
	maxHistoryAhead = time.Hour
)

// HistoryEntry records that a write was applied to a value or was cancelled.
type HistoryEntry struct {
	Op distrib.OpID
	// Time is when the entry was made. It is never before the write's Since, nor before the time of
	// an entry of the same sequence that this one replaced.
	Time distrib.Timestamp
	// Version is the version that the write created. It is 0 if the write was not applied and must
	// never be.
	Version uint64
	// Checksum is Operation.Checksum of an applied write.
	Checksum uint32
}

// knowsOp reports whether v shows that the write op was applied or cancelled.
func (v *Value) knowsOp(op distrib.OpID) bool {
	return slices.ContainsFunc(v.Record, func(s distrib.Sibling) bool { return s.Op == op }) ||
		slices.ContainsFunc(v.History, func(c HistoryEntry) bool { return c.Op == op })
}

// cancelled reports whether op must never be applied to v.
func (v *Value) cancelled(op distrib.OpID) bool {
	return slices.ContainsFunc(v.History, func(c HistoryEntry) bool { return c.Op == op && c.Version == 0 })
}

// appliedOther reports whether v has applied a write with the ID op and another checksum.
func (v *Value) appliedOther(op distrib.OpID, checksum uint32) bool {
	return slices.ContainsFunc(v.History, func(c HistoryEntry) bool { return c.Op == op && c.Checksum != checksum })
}

// extendEntry raises the time of the entry of op to since. A delayed attempt with that Since could
// otherwise be applied after the entry has been evicted.
func (v *Value) extendEntry(op distrib.OpID, since distrib.Timestamp) (changed bool) {
	i := slices.IndexFunc(v.History, func(c HistoryEntry) bool { return c.Op == op })
	if v.History[i].Time >= since {
		return false
	}
	v.History = slices.Clone(v.History)
	v.History[i].Time = since
	return true
}

// superseded reports whether the history has a later write of op's sequence. The client has then
// moved on and will not ask about op, and a delayed attempt of op must not be applied.
func (v *Value) superseded(op distrib.OpID) bool {
	return !mutants.Enabled(mutants.ApplySupersededOp) && slices.ContainsFunc(v.History, func(c HistoryEntry) bool { return core.Follows(c.Op, op) })
}

// mayHaveForgotten reports whether the history may have had an entry for op, whose Since is given.
func (v *Value) mayHaveForgotten(op distrib.OpID, since distrib.Timestamp) bool {
	return (v.EvictedUpTo != 0 && v.EvictedUpTo >= since) || v.superseded(op)
}

// versionOf returns the version that the applied write op created, or 0 if its entry is evicted.
func (v *Value) versionOf(op distrib.OpID) uint64 {
	if mutants.Enabled(mutants.RetryGetsLatestVersion) {
		return v.Version
	}
	for _, c := range v.History {
		if c.Op == op {
			return c.Version
		}
	}
	return 0
}

// appendHistory adds c to the history in place of the earlier entries of its sequence, and evicts
// the entries that are too old at now, in Unix milliseconds. If the history is full, it returns
// false and changes nothing.
func (v *Value) appendHistory(c HistoryEntry, now int64) bool {
	if mutants.Enabled(mutants.SkipHistory) {
		return true
	}
	list, evictedUpTo := make([]HistoryEntry, 0, len(v.History)+1), v.EvictedUpTo
	for i, old := range v.History {
		switch length := len(list) + len(v.History) - i + 1; {
		case core.Follows(c.Op, old.Op):
			c.Time = max(c.Time, old.Time)
		case shouldEvict(now-old.Time.Millis(), length):
			evictedUpTo = max(evictedUpTo, old.Time)
		default:
			list = append(list, old)
		}
	}
	if len(list) >= MaxHistory {
		return false
	}
	v.History, v.EvictedUpTo = append(list, c), evictedUpTo
	return true
}

// shouldEvict reports whether a history of the given length evicts an entry of the given age.
func shouldEvict(ageMillis int64, length int) bool {
	return (length > minHistory && ageMillis > shortHistoryAge.Milliseconds()) ||
		(length > shortHistory && ageMillis > HistoryWindow.Milliseconds()) ||
		(length > MaxHistory && -ageMillis > maxHistoryAhead.Milliseconds())
}

// resetFutureEvictions lowers EvictedUpTo to now, in Unix milliseconds, if it is more than
// maxHistoryAhead later. The register would otherwise refuse writes until then. The evicted writes
// carry a Since that is either before now and stays covered, or so far ahead that nodes reject it
// for longer than any client retries.
func (v *Value) resetFutureEvictions(now int64) (changed bool) {
	if now <= 0 || v.EvictedUpTo.Millis() <= now+maxHistoryAhead.Milliseconds() {
		return false
	}
	v.EvictedUpTo = distrib.Timestamp(now) * core.Millisecond
	return true
}
