package compaction

import (
	"slices"

	"github.com/cambiumdb/cambium/internal/lsm/manifest"
)

// PickDeleteOnly returns a plan that drops whole tables, or nil if there is none. A table qualifies
// if all its entries are deletions or have expired, and no older table overlaps it. Such a plan
// reads and writes no tables, so the caller should run it before any other. PickDeleteOnly is pure,
// and inspects only table metadata.
func PickDeleteOnly(v *manifest.Version, busy *Reservations, nowMillis uint64) *Plan {
	for level := bottom; level >= 0; level-- {
		tables := v.Levels[level]
		drops := func(i int) bool {
			return hasNoLiveEntries(tables[i], nowMillis) && !busy.isReserved(level, tables[i]) && isBottommost(v, level, i)
		}
		for i := len(tables) - 1; i >= 0; i-- {
			if !drops(i) {
				continue
			}
			end := i + 1
			for level > 0 && i > 0 && drops(i-1) {
				i--
			}
			plan := &Plan{Inputs: []Input{{level, tables[i:end]}}, Output: level, Reason: reasonExpired}
			if busy.canReserve(plan) {
				return plan
			}
		}
	}
	return nil
}

// isBottommost reports whether no older table overlaps table i of level.
func isBottommost(v *manifest.Version, level, i int) bool {
	tables := v.Levels[level]
	keys := rangeOf(tables[i])
	if level == 0 {
		if slices.ContainsFunc(tables[i+1:], func(t *manifest.Table) bool { return rangeOf(t).overlaps(keys) }) {
			return false
		}
	} else if first, end := cleanCut(tables, i, i+1); end-first > 1 {
		return false
	}
	for below := level + 1; below < manifest.NumLevels; below++ {
		if first, end := overlapping(v.Levels[below], keys); first < end {
			return false
		}
	}
	return true
}
