package compaction

import "github.com/cambiumdb/cambium/internal/lsm/manifest"

// aroundDamage is the policy for a tree with damaged tables. It is the leveled policy with four
// additions:
//
//  1. A damaged table sinks. The older data below it is compacted down, and the table follows by
//     trivial moves until it is in the last level or directly above it. This frees the upper
//     levels for newer data.
//  2. The stuck tables on top of a damaged table act as the last level for that key range. The
//     levels above them get target sizes to match (see leveled.shapeOf).
//  3. A stuck table that extends beyond the damaged range is split, so that its other keys move on.
//  4. If L0 cannot be compacted into a level, its newest tables are merged with each other. That
//     happens while a damaged table sinks, or if damaged tables have used up all the levels.
//
// The number of sorted runs above the damage therefore stays bounded however much is written.
type aroundDamage struct {
	leveled
	flushedSeq uint64
}

// NewAroundDamage returns the policy that replaces any other while the tree has tables that are in
// d. No memtable may hold a sequence number up to flushedSeq. The policy's Debt ignores the work of
// sinking damaged tables.
func NewAroundDamage(o Options, d Damage, flushedSeq uint64) Policy {
	return &aroundDamage{leveled{o: o.withDefaults(), damage: d}, flushedSeq}
}

// Pick implements Policy.
func (p *aroundDamage) Pick(v *manifest.Version, busy *Reservations) *Plan {
	busy = busy.Avoiding(p.damage)
	s := p.shapeOf(v)
	if newest := p.damage.NewestL0(v); len(newest) >= 2*p.o.l0Trigger {
		plan := p.pickL0(v, &s)
		if p.damage.Blocks(plan) {
			plan = planIntraL0(v, newest, p.damage, p.flushedSeq, p.o)
		}
		if plan != nil && busy.canReserve(plan) {
			return plan
		}
	}
	if plan := p.pickSink(v, &s, busy); plan != nil {
		return plan
	}
	if plan := p.leveled.Pick(v, busy); plan != nil {
		return plan
	}
	return p.pickSplit(v, busy)
}

// pickSink returns a plan that brings a damaged table closer to the last level, deepest first.
func (p *aroundDamage) pickSink(v *manifest.Version, s *shape, busy *Reservations) *Plan {
	for level := bottom - 1; level > 0; level-- {
		for group := range cleanGroups(v.Levels[level]) {
			if !p.damage.hasAny(group) {
				continue
			}
			if plan := p.sink(v, Input{level, group}, busy); plan != nil {
				return plan
			}
		}
	}
	if !p.damage.hasAny(v.Levels[0]) {
		return nil
	}
	oldest := Input{0, p.damage.oldestL0(v.Levels[0])}
	if p.damage.hasAny(oldest.Tables) {
		return p.sink(v, oldest, busy)
	}
	if plan := newPlan(v, oldest, s.base, reasonDamage); busy.canReserve(plan) {
		return plan
	}
	return nil
}

// sink returns a plan that moves the damaged tables of in down, or that first compacts the tables
// directly below them. It returns nil if they cannot go any deeper.
func (p *aroundDamage) sink(v *manifest.Version, in Input, busy *Reservations) *Plan {
	keys, next := rangeOfAll(in.Tables), in.Level+1
	candidates := []Input{in}
	if below := overlappingIn(v, next, keys); len(below) > 0 {
		candidates = nil
		for group := range cleanGroups(below) {
			if next == bottom || p.damage.stuck(v, next, group) {
				return nil
			}
			candidates = append(candidates, Input{next, group})
		}
	}
	for _, c := range candidates {
		output := max(c.Level+1, deepestFreeLevel(v, c.Level, rangeOfAll(c.Tables)))
		if plan := planMoveOrMerge(v, c, output); busy.canReserve(plan) {
			return plan
		}
	}
	return nil
}

// planMoveOrMerge returns a plan that takes in to output, by a trivial move if possible.
func planMoveOrMerge(v *manifest.Version, in Input, output int) *Plan {
	plan := newPlan(v, in, output, reasonDamage)
	plan.TrivialMove = len(plan.Inputs) == 1 && (in.Level > 0 || len(in.Tables) == 1)
	return plan
}

// pickSplit returns a plan that rewrites a stuck table that crosses the boundary of a damaged one.
// Run splits the output at those boundaries.
func (p *aroundDamage) pickSplit(v *manifest.Version, busy *Reservations) *Plan {
	cuts := p.damage.boundaries(v)
	for level := 1; level < bottom; level++ {
		if !p.damage.hasAny(v.Levels[level+1]) {
			continue
		}
		for group := range cleanGroups(v.Levels[level]) {
			if !rangeOfAll(group).straddles(cuts) || !p.damage.stuck(v, level, group) {
				continue
			}
			if plan := newPlan(v, Input{level, group}, level, reasonDamage); busy.canReserve(plan) {
				return plan
			}
		}
	}
	return nil
}
