package compaction

import (
	"github.com/cambiumdb/cambium/internal/lsm/manifest"
)

// newPlan builds a plan from its first input by adding the overlapping tables of the output level
// and the grandparents. The levels in between must have no tables in that key range.
func newPlan(v *manifest.Version, first Input, output int, reason string) *Plan {
	return newClippedPlan(v, first, nil, output, reason)
}

// newClippedPlan is like newPlan, for the keys of first that c keeps.
func newClippedPlan(v *manifest.Version, first Input, c *clip, output int, reason string) *Plan {
	plan := &Plan{Inputs: []Input{first}, Output: output, Reason: reason, clip: c}
	keys := c.rangeOf(first.Tables)
	if output > first.Level {
		if i, j := overlapping(v.Levels[output], keys); i < j {
			plan.Inputs = append(plan.Inputs, Input{output, v.Levels[output][i:j]})
			keys = keys.union(rangeOfAll(v.Levels[output][i:j]))
		}
	}
	if below := output + 1; output > 0 && below < manifest.NumLevels {
		i, j := overlapping(v.Levels[below], keys)
		plan.grandparents = v.Levels[below][i:j]
	}
	return plan
}

// expandInputs adds neighbors of the tables [i, j) in level to the plan, if that adds no table from
// the output level and the plan stays within maxBytes. The added tables then move down without
// extra rewriting in the output level.
func expandInputs(v *manifest.Version, plan *Plan, level, i, j int, maxBytes int64) {
	if len(plan.Inputs) < 2 {
		return
	}
	tables := v.Levels[level]
	have := plan.Inputs[1].Tables
	keys := rangeOfAll(plan.Inputs[0].Tables).union(rangeOfAll(have))
	first, end := overlapping(tables, keys)
	if end-first <= j-i || plan.Bytes()+totalBytes(tables[first:end]) > maxBytes {
		return
	}
	wide := newPlan(v, Input{level, tables[first:end]}, plan.Output, plan.Reason)
	if len(wide.Inputs[1].Tables) == len(have) {
		*plan = *wide
	}
}

// planTrivialMove returns a plan that moves the tables of in to output without rewriting them. It
// returns nil if the tables overlap each other or a table in the output level. It also returns nil
// if one of them overlaps so much of the level below output that compacting it later would be
// expensive.
func planTrivialMove(v *manifest.Version, in Input, output int, reason string, o Options) *Plan {
	if in.Level == 0 && !disjoint(in.Tables) {
		return nil
	}
	for _, t := range in.Tables {
		if i, j := overlapping(v.Levels[output], rangeOf(t)); i < j {
			return nil
		}
		if below := output + 1; below < manifest.NumLevels {
			i, j := overlapping(v.Levels[below], rangeOf(t))
			if totalBytes(v.Levels[below][i:j]) > o.maxOverlap(output) {
				return nil
			}
		}
	}
	return &Plan{Inputs: []Input{in}, Output: output, Reason: reason, TrivialMove: true}
}

func overlappingIn(v *manifest.Version, level int, keys keyRange) []*manifest.Table {
	if level == 0 {
		return overlappingL0(v.Levels[0], keys)
	}
	i, j := overlapping(v.Levels[level], keys)
	return v.Levels[level][i:j]
}
