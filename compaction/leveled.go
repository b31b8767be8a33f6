package compaction

import (
	"math"
	"slices"
	"sort"

	"github.com/cambiumdb/cambium/internal/lsm/manifest"
)

const (
	bottom = manifest.NumLevels - 1
	// minLevelRatio is the minimum ratio between the target sizes of adjacent levels.
	minLevelRatio = 3
	// maxInputFiles limits the input size up to which a plan is expanded with optional tables, as a
	// multiple of the target file size.
	maxInputFiles = 25
	// urgentL0 is the L0 score at which L0 is compacted first, regardless of the other levels.
	urgentL0 = 3
)

// leveled is the policy that keeps one sorted run in each level below L0. As with RocksDB's
// level_compaction_dynamic_level_bytes, the tree fills from the bottom level up, and the targets of
// the upper levels are derived from the size of the largest level. L0 is compacted into the base
// level, which is the deepest level that keeps the ratio between adjacent levels within
// Options.Ratio. Most data is therefore in one level, at any database size. A non-empty level above
// the base level is compacted down until it is empty.
type leveled struct {
	o      Options
	damage Damage // nil except within aroundDamage
}

// NewLeveled returns the leveled policy.
func NewLeveled(o Options) Policy { return &leveled{o: o.withDefaults()} }

// shape holds the current and target sizes of the levels.
type shape struct {
	base  int // output level for L0: the first level that is non-empty or has a target
	files [manifest.NumLevels]int
	bytes [manifest.NumLevels]int64 // without stuck tables
	// target is the size above which a level needs compaction. It is 0 for a level that should be
	// empty, and math.MaxInt64 for the bottom level.
	target [manifest.NumLevels]int64
}

func (l *leveled) shapeOf(v *manifest.Version) shape {
	var s shape
	for level, tables := range v.Levels {
		s.files[level], s.bytes[level] = len(tables), totalBytes(tables)
	}
	l.raiseTargets(&s, bottom, slices.Max(s.bytes[1:]))
	s.target[bottom] = math.MaxInt64
	for level := 1; level < bottom && l.damage != nil; level++ {
		// Stuck tables stay where they are, so they are the last level for their keys.
		stuck := l.damage.stuckBytes(v, level)
		s.bytes[level] -= stuck
		l.raiseTargets(&s, level, stuck)
		if l.damage.hasAny(v.Levels[level+1]) {
			s.target[level] = max(s.target[level], l.o.BaseBytes)
		}
	}
	s.base = s.next(0)
	return s
}

// raiseTargets gives the levels above last the target sizes that lead up to lastBytes, unless their
// targets are higher already.
func (l *leveled) raiseTargets(s *shape, last int, lastBytes int64) {
	// Use the fewest levels between the base and the last one that Ratio allows. Use one fewer if
	// adjacent levels would be too similar in size to justify the extra rewrite.
	growth := float64(lastBytes) / float64(l.o.BaseBytes)
	steps := 0
	for steps < last-1 && growth > math.Pow(float64(l.o.Ratio), float64(steps)) {
		steps++
	}
	if steps > 0 && math.Pow(growth, 1/float64(steps)) < minLevelRatio {
		steps--
	}
	size := float64(l.o.BaseBytes)
	for level := last - steps; level < last; level++ {
		s.target[level] = max(s.target[level], int64(size))
		size *= math.Pow(growth, 1/float64(steps))
	}
}

// next returns the output level for a compaction of level. It is the first deeper level that is
// non-empty or has a target size.
func (s *shape) next(level int) int {
	for below := level + 1; below < bottom; below++ {
		if s.files[below] > 0 || s.target[below] > 0 {
			return below
		}
	}
	return bottom
}

func (l *leveled) score(s *shape, level int) float64 {
	switch {
	case level == 0:
		return float64(s.files[0]) / float64(l.o.l0Trigger)
	case level == bottom || s.files[level] == 0:
		return 0
	case s.target[level] == 0:
		return 1 + float64(s.bytes[level])/float64(l.o.BaseBytes)
	case s.bytes[level] <= s.target[level]:
		return float64(s.bytes[level]) / float64(s.target[level]+1)
	}
	return float64(s.bytes[level]) / float64(s.target[level])
}

// Scores implements Policy.
func (l *leveled) Scores(v *manifest.Version) []LevelScore {
	s := l.shapeOf(v)
	out := make([]LevelScore, manifest.NumLevels)
	for level := range out {
		out[level] = LevelScore{Level: level, Files: s.files[level], Bytes: s.bytes[level], Target: s.target[level], Score: l.score(&s, level)}
	}
	return out
}

// Debt implements Policy. It assumes that the excess bytes of each level move down, and that each
// move rewrites them together with a proportional share of the next level.
func (l *leveled) Debt(v *manifest.Version) int64 {
	s := l.shapeOf(v)
	var debt int64
	move := func(from, to int, bytes int64) {
		share := min(float64(s.bytes[to])/float64(max(s.bytes[from], 1)), float64(l.o.Ratio))
		debt += max(1, bytes+int64(float64(bytes)*share))
		s.bytes[to] += bytes
	}
	if s.files[0] >= l.o.l0Trigger {
		move(0, s.base, s.bytes[0])
	}
	for level := 1; level < bottom; level++ {
		if over := s.bytes[level] - s.target[level]; over > 0 {
			move(level, s.next(level), over)
		}
	}
	return debt
}

// Pick implements Policy.
func (l *leveled) Pick(v *manifest.Version, busy *Reservations) *Plan { return l.pickFrom(0, v, busy) }

// pickFrom is like Pick, but skips the levels above first.
func (l *leveled) pickFrom(first int, v *manifest.Version, busy *Reservations) *Plan {
	s := l.shapeOf(v)
	type candidate struct {
		level    int
		priority float64
	}
	var work []candidate
	for level := first; level < bottom; level++ {
		score := l.score(&s, level)
		if score < 1 {
			continue
		}
		// Lower the priority if the output level is itself over its target. A compaction into it
		// would rewrite data that has to move down anyway.
		priority := score / max(1, l.score(&s, l.outputOf(&s, level)))
		if level == 0 && score >= urgentL0 {
			priority = math.Inf(1)
		}
		work = append(work, candidate{level, priority})
	}
	slices.SortStableFunc(work, func(a, b candidate) int {
		switch {
		case a.priority > b.priority:
			return -1
		case a.priority < b.priority:
			return 1
		}
		return 0
	})
	for _, c := range work {
		var plan *Plan
		if c.level == 0 {
			plan = l.pickL0(v, &s)
		} else {
			plan = l.pickSize(v, &s, c.level, busy)
		}
		if plan != nil && busy.canReserve(plan) {
			return plan
		}
	}
	return nil
}

func (l *leveled) outputOf(s *shape, level int) int {
	if level == 0 {
		return s.base
	}
	return s.next(level)
}

// pickL0 returns a plan that compacts all of L0. Compacting only a part would leave L0 tables that
// overlap the new output.
func (l *leveled) pickL0(v *manifest.Version, s *shape) *Plan {
	if plan := planTrivialMove(v, Input{0, v.Levels[0]}, s.base, reasonL0, l.o); plan != nil {
		return plan
	}
	return newPlan(v, Input{0, v.Levels[0]}, s.base, reasonL0)
}

// pickSize returns a plan for the unreserved table in level that overlaps the fewest bytes in the
// output level, relative to its own size.
func (l *leveled) pickSize(v *manifest.Version, s *shape, level int, busy *Reservations) *Plan {
	tables, below := v.Levels[level], v.Levels[s.next(level)]
	type candidate struct {
		at   int
		cost float64 // bytes rewritten in the output level per byte moved down
	}
	order := make([]candidate, 0, len(tables))
	for i, t := range tables {
		if busy.isReserved(level, t) {
			continue
		}
		first, end := overlapping(below, rangeOf(t))
		order = append(order, candidate{i, float64(totalBytes(below[first:end])) / compensatedSize(t)})
	}
	sort.SliceStable(order, func(i, j int) bool { return order[i].cost < order[j].cost })
	for _, c := range order {
		i, j := cleanCut(tables, c.at, c.at+1)
		plan := planTrivialMove(v, Input{level, tables[i:j]}, s.next(level), reasonSize, l.o)
		if plan == nil {
			plan = newPlan(v, Input{level, tables[i:j]}, s.next(level), reasonSize)
			if !l.damage.hasAny(tables) {
				expandInputs(v, plan, level, i, j, maxInputFiles*l.o.fileBytes(plan.Output))
			}
		}
		if busy.canReserve(plan) {
			return plan
		}
	}
	return nil
}

// compensatedSize returns the size of t in bytes, increased by its share of deletions, because
// compacting deletions frees space in deeper levels.
func compensatedSize(t *manifest.Table) float64 {
	w := float64(max(t.Size, 1))
	if t.Stats.Known && t.Stats.Entries > 0 {
		w *= 1 + float64(t.Stats.Deletes)/float64(t.Stats.Entries)
	}
	return w
}
