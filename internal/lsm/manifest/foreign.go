package manifest

import (
	"cmp"
	"maps"
	"slices"
)

// foldLevels makes a tree with tables beyond the last level readable. It renumbers the deepest
// non-empty levels to end at the last level, and spills the tables of any others to the end of L0,
// from the shallowest level down. Both keep the order in which a read must search the tables.
func (b *builder) foldLevels() {
	used := map[int]bool{}
	for _, p := range b.tables {
		if p.level > 0 {
			used[p.level] = true
		}
	}
	levels := slices.Sorted(maps.Keys(used))
	if len(levels) == 0 || levels[len(levels)-1] < NumLevels {
		return
	}
	b.deepestLevel = levels[len(levels)-1]
	var spilled []placement
	order := b.base.Order
	for num, p := range b.tables {
		if p.level <= 0 {
			continue
		}
		if level := NumLevels - len(levels) + slices.Index(levels, p.level); level > 0 {
			b.tables[num] = placement{level, p.table}
		} else {
			spilled = append(spilled, p)
			delete(b.tables, num)
		}
	}
	slices.SortFunc(spilled, func(a, b placement) int {
		return cmp.Or(a.level-b.level, order.CompareKeys(a.table.Smallest, b.table.Smallest))
	})
	for _, p := range spilled {
		b.spilled = append(b.spilled, p.table)
	}
}

// CheckWritable returns an *UnsupportedError if RocksDB has left a tree that can be read but not
// extended with Cambium's tables.
func (s *Set) CheckWritable() error {
	if s.deepestLevel != 0 {
		return unsupported("writing to a tree with tables on level %d (num_levels above %d); open it read-only", s.deepestLevel, NumLevels)
	}
	if slices.ContainsFunc(*s.current.Load(), func(v *Version) bool { return dependsOnEpochs(v.Levels[0]) }) {
		return unsupported("writing to a tree whose L0 order depends on epoch numbers; open it read-only, or compact it with RocksDB")
	}
	return nil
}

// dependsOnEpochs reports whether the L0 tables could be misordered without their epoch numbers.
// Cambium's tables have none, and one such table makes both engines order L0 by sequence numbers.
func dependsOnEpochs(l0 []*Table) bool {
	if !allHaveEpochs(l0) {
		return false
	}
	for i, newer := range l0 {
		for _, older := range l0[i+1:] {
			if newerSeq(newer, older) > 0 && older.SmallestSeq <= newer.LargestSeq && newer.Overlaps(older.Smallest.User, older.Largest.User) {
				return true
			}
		}
	}
	bySeq := slices.SortedFunc(slices.Values(l0), newerSeq)
	for i := 1; i < len(bySeq); i++ {
		if checkSeqOrder(bySeq[i-1], bySeq[i]) != nil {
			return true
		}
	}
	return false
}
