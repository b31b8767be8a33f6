package compaction

import (
	"sort"

	"github.com/cambiumdb/cambium/internal/lsm/ikey"
	"github.com/cambiumdb/cambium/internal/lsm/manifest"
	"github.com/cambiumdb/cambium/internal/testing/mutants"
)

// tombstoneElision tracks the tables that may hold older entries than the inputs of a plan. A
// compaction may drop a tombstone only if none of these tables overlaps it.
//
// The tracked tables are those that are not inputs and that are:
//
//   - in L0 and older than the newest input, unless a clip rules them out;
//   - in any level below the first input level, including levels that the plan skips; or
//   - in the first input level, if that is not L0, and overlapping the inputs. This happens only if
//     RocksDB split the versions of one user key across tables.
//
// Concurrent compactions cannot invalidate this set. Data only moves down, and the plan's
// reservation prevents other compactions from moving data into or through its key range.
type tombstoneElision struct {
	order  *ikey.Order
	l0     []*manifest.Table // L0 tables, which may overlap each other
	levels []sortedLevel
}

type sortedLevel struct {
	tables []*manifest.Table // disjoint and in key order
	at     int               // first table that ends at or after the last key queried
}

func newTombstoneElision(v *manifest.Version, plan *Plan) *tombstoneElision {
	inputs := make(map[uint64]bool)
	first := manifest.NumLevels
	var firstKeys keyRange
	for _, in := range plan.Inputs {
		if in.Level < first {
			first = in.Level
			firstKeys = plan.keysOf(in)
		}
		for _, t := range in.Tables {
			inputs[t.Num] = true
		}
	}
	b := &tombstoneElision{order: v.Order}
	if first == 0 && (plan.clip == nil || plan.clip.inverted) {
		below := false
		for _, t := range v.Levels[0] {
			switch {
			case inputs[t.Num]:
				below = true
			case below:
				b.l0 = append(b.l0, t)
			}
		}
	}
	for level := max(first, 1); level < manifest.NumLevels; level++ {
		var others []*manifest.Table
		for _, t := range v.Levels[level] {
			if !inputs[t.Num] && (level > first || rangeOf(t).overlaps(firstKeys)) {
				others = append(others, t)
			}
		}
		if len(others) > 0 {
			b.levels = append(b.levels, sortedLevel{tables: others})
		}
	}
	return b
}

// mayHaveOlderKey reports whether an older version of user may exist outside the compaction. Keys
// must be passed in ascending order, so that a whole merge needs only one pass over the tables.
func (b *tombstoneElision) mayHaveOlderKey(user []byte) bool {
	for _, t := range b.l0 {
		if b.order.Compare(t.Smallest.User, user) <= 0 && !rangeOf(t).endsBefore(user) {
			return true
		}
	}
	for i := range b.levels {
		if i == len(b.levels)-1 && mutants.Enabled(mutants.DropTombstoneAboveLastLevel) {
			break
		}
		l := &b.levels[i]
		for l.at < len(l.tables) && rangeOf(l.tables[l.at]).endsBefore(user) {
			l.at++
		}
		if l.at < len(l.tables) && b.order.Compare(l.tables[l.at].Smallest.User, user) <= 0 {
			return true
		}
	}
	return false
}

// mayHaveOlderRange reports whether an older version of any key in [start, end) may exist outside
// the compaction. Ranges may be passed in any order.
func (b *tombstoneElision) mayHaveOlderRange(start, end []byte) bool {
	return b.overlaps(keyRange{order: b.order, lo: start, hi: end, hiExclusive: true})
}

// overlaps is like mayHaveOlderRange, for a keyRange.
func (b *tombstoneElision) overlaps(r keyRange) bool {
	for _, t := range b.l0 {
		if rangeOf(t).overlaps(r) {
			return true
		}
	}
	for _, l := range b.levels {
		i := sort.Search(len(l.tables), func(i int) bool { return !rangeOf(l.tables[i]).precedes(r) })
		if i < len(l.tables) && rangeOf(l.tables[i]).overlaps(r) {
			return true
		}
	}
	return false
}
