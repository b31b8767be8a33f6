package compaction

import (
	"math"

	"github.com/cambiumdb/cambium/internal/lsm/manifest"
)

// tiered is the policy that lets sorted runs accumulate and merges several at a time.
//
// A compaction of L0 produces one run, which goes to the deepest free level above the older runs.
// The newest runs are thus the L0 tables and the older runs are L1 to L6, so RocksDB can open the
// database at any time.
//
// After that, a run is never compacted as a whole. Its tables are split at the table boundaries of
// the runs below it, so each table covers whole tables of the next run. The tree therefore consists
// of columns (see column) that are compacted independently:
//
//   - A table that overlaps nothing in the next level moves down with a trivial move.
//   - A column that reaches L1 is merged from L1 down to the level with the lowest cost per level
//     freed. This starts when L0 is half full, because the next run will need L1.
//   - While the tree exceeds Options.MaxSpace, the column with the most data above the last level,
//     relative to its data in that level, is merged into the last level.
//
// A compaction therefore needs temporary space for only one column. And because the columns are in
// different phases of this cycle, the garbage in the whole tree stays near its average instead of
// reaching a peak.
type tiered struct{ o Options }

// NewTiered returns the tiered policy. It has the lowest write amplification, at the cost of more
// sorted runs to read and more disk space.
func NewTiered(o Options) Policy {
	if o.MaxRuns <= 0 {
		o.MaxRuns = 14
	}
	if o.MaxSpace <= 1 {
		o.MaxSpace = 1.6
	}
	return &tiered{o.withDefaults()}
}

// Pick implements Policy.
func (s *tiered) Pick(v *manifest.Version, busy *Reservations) *Plan {
	if plan := s.pickTrivialMove(v, busy); plan != nil {
		return plan
	}
	if plan := s.pickL0(v); plan != nil && busy.canReserve(plan) {
		return plan
	}
	if s.l0HalfFull(v) {
		if plan := s.pickRuns(v, busy); plan != nil {
			return plan
		}
	}
	return s.pickSpace(v, busy)
}

// pickTrivialMove returns a plan that moves adjacent tables of one level as deep as they can go
// without being rewritten.
func (s *tiered) pickTrivialMove(v *manifest.Version, busy *Reservations) *Plan {
	for level := bottom - 1; level >= 1; level-- {
		tables := v.Levels[level]
		for i := 0; i < len(tables); {
			_, j := cleanCut(tables, i, i+1)
			to := deepestFreeLevel(v, level, rangeOfAll(tables[i:j]))
			for to > level && j < len(tables) {
				_, next := cleanCut(tables, j, j+1)
				if deepestFreeLevel(v, level, rangeOfAll(tables[j:next])) != to {
					break
				}
				j = next
			}
			plan := &Plan{Inputs: []Input{{level, tables[i:j]}}, Output: to, Reason: reasonRuns, TrivialMove: true}
			if to > level && busy.canReserve(plan) {
				return plan
			}
			i = j
		}
	}
	return nil
}

// deepestFreeLevel returns the deepest level to which a table with the given keys can move from
// level without reaching or passing an overlapping table.
func deepestFreeLevel(v *manifest.Version, level int, keys keyRange) int {
	for level < bottom {
		if i, j := overlapping(v.Levels[level+1], keys); i < j {
			break
		}
		level++
	}
	return level
}

// maxL0Space is the size of L0, relative to the last level, above which L0 is compacted as soon as
// it has l0Trigger tables. Compacting L0 temporarily needs as much space again as L0 uses.
const maxL0Space = 0.25

// l0Limit returns the number of L0 tables that triggers a compaction of L0. The fewer levels are in
// use, the more runs L0 may hold.
func (s *tiered) l0Limit(v *manifest.Version) int {
	levels, upper := 0, 0
	for level := 1; level < manifest.NumLevels; level++ {
		if len(v.Levels[level]) > 0 {
			levels++
			if level < bottom {
				upper++
			}
		}
	}
	if upper == 0 && levels > 0 && s.tooMuchSpace(v) {
		return s.o.l0Trigger
	}
	if last := totalBytes(v.Levels[bottom]); last > 0 && float64(totalBytes(v.Levels[0])) > maxL0Space*float64(last) {
		return s.o.l0Trigger
	}
	return max(s.o.l0Trigger, s.o.MaxRuns-levels)
}

// l0HalfFull reports whether L0 holds at least half of the tables for the next run, which will need
// L1 to be free. Freeing L1 earlier could be wasted work: a compaction for space often frees it
// too, and the columns may still grow.
func (s *tiered) l0HalfFull(v *manifest.Version) bool { return 2*len(v.Levels[0]) >= s.l0Limit(v) }

// pickL0 returns a plan that turns all of L0 into one run. It returns nil if L0 is below its limit
// or no level is free for the run.
func (s *tiered) pickL0(v *manifest.Version) *Plan {
	l0 := v.Levels[0]
	if len(l0) < s.l0Limit(v) {
		return nil
	}
	keys := rangeOfAll(l0)
	to := deepestFreeLevel(v, 0, keys)
	if to == 0 {
		return nil
	}
	in := Input{0, l0}
	if disjoint(l0) {
		return &Plan{Inputs: []Input{in}, Output: to, Reason: reasonL0, TrivialMove: true}
	}
	return &Plan{Inputs: []Input{in}, Output: to, Reason: reasonL0, grandparents: topmostTables(v, to+1, keys), align: to < bottom}
}

// pickRuns returns a plan that merges one column that reaches L1.
func (s *tiered) pickRuns(v *manifest.Version, busy *Reservations) *Plan {
	for i, t := range v.Levels[1] {
		if busy.isReserved(1, t) {
			continue
		}
		c := columnOf(v, 1, i)
		if plan := c.plan(v, c.cheapestOutput(), reasonRuns); busy.canReserve(plan) {
			return plan
		}
	}
	return nil
}

// tooMuchSpace reports whether the tree exceeds MaxSpace. It assumes the worst case, in which all
// data above the last level overwrites data in the last level.
func (s *tiered) tooMuchSpace(v *manifest.Version) bool {
	var total int64
	for _, tables := range v.Levels {
		total += totalBytes(tables)
	}
	return float64(total) > s.o.MaxSpace*float64(totalBytes(v.Levels[bottom]))
}

// pickSpace returns a plan that merges one column into the last level. It picks the column with the
// highest ratio of data above the last level to data in it, which frees the most space per byte
// rewritten.
func (s *tiered) pickSpace(v *manifest.Version, busy *Reservations) *Plan {
	if !s.tooMuchSpace(v) {
		return nil
	}
	var best *Plan
	most := -1.0
	for level := 1; level < bottom; level++ {
		for i, t := range v.Levels[level] {
			if busy.isReserved(level, t) {
				continue
			}
			c := columnOf(v, level, i)
			gain := float64(c.bytesAbove(bottom)) / float64(c.bytes[bottom]+1)
			if gain <= most {
				continue
			}
			if plan := c.plan(v, bottom, reasonSpace); busy.canReserve(plan) {
				best, most = plan, gain
			}
		}
	}
	return best
}

// Debt implements Policy. It adds up L0 if its compaction is due, the columns that must vacate L1,
// and the data that must move down to satisfy MaxSpace together with its share of the last level.
func (s *tiered) Debt(v *manifest.Version) int64 {
	var debt int64
	if s.pickTrivialMove(v, nil) != nil {
		debt++
	}
	if plan := s.pickL0(v); plan != nil {
		debt += max(1, plan.Bytes())
	}
	if s.l0HalfFull(v) {
		for i := range v.Levels[1] {
			c := columnOf(v, 1, i)
			debt += max(1, c.bytesAbove(c.cheapestOutput()+1))
		}
	}
	if s.tooMuchSpace(v) {
		var upper int64
		for level := 1; level < bottom; level++ {
			upper += totalBytes(v.Levels[level])
		}
		base := totalBytes(v.Levels[bottom])
		over := upper - int64((s.o.MaxSpace-1)*float64(base))
		if upper > 0 {
			debt += max(1, over) + int64(float64(base)*float64(max(0, over))/float64(upper))
		}
	}
	return debt
}

// Scores implements Policy. The score of the last level is the size of the tree relative to the
// limit that MaxSpace sets.
func (s *tiered) Scores(v *manifest.Version) []LevelScore {
	out := make([]LevelScore, manifest.NumLevels)
	for level, tables := range v.Levels {
		out[level] = LevelScore{Level: level, Files: len(tables), Bytes: totalBytes(tables), Target: math.MaxInt64}
	}
	out[0].Target = 0
	out[0].Score = float64(out[0].Files) / float64(s.l0Limit(v))
	out[1].Target = 0
	if out[1].Files > 0 && s.l0HalfFull(v) {
		out[1].Score = 1
	}
	var total int64
	for _, l := range out {
		total += l.Bytes
	}
	if total > out[0].Bytes+out[bottom].Bytes {
		out[bottom].Score = float64(total) / (s.o.MaxSpace * float64(max(1, out[bottom].Bytes)))
	}
	return out
}
