package compaction

import (
	"cmp"
	"math"
	"slices"

	"github.com/cambiumdb/cambium/internal/lsm/manifest"
)

// FirstStep returns a plan that does a part of plan's work and, if possible, writes at most limit
// bytes. It is for a caller that has no time for all of plan. A step moves data to a deeper level,
// splits or merges tables, or relocates blob values, so repeatedly picking plans and running their
// first steps terminates. FirstStep returns plan if it cannot be divided.
func FirstStep(v *manifest.Version, plan *Plan, d Damage, limit int64, o Options) *Plan {
	var step *Plan
	switch in := plan.Inputs[0]; {
	case in.Level == 0 && plan.Output > 0:
		step = stepFromL0(v, in.Tables, plan.Reason, limit, o.withDefaults())
	case in.Level == 0 && !plan.purge:
		step = stepWithinL0(v, in.Tables, d, limit, o.withDefaults())
	case in.Level < plan.Output:
		step = stepDown(v, in, plan.Reason, limit, o.withDefaults())
	case plan.Reason == reasonBlobGC:
		step = stepRelocation(v, plan, limit)
	}
	if step == nil || d.Blocks(step) {
		return plan
	}
	return step
}

// stepOverlap returns the bytes of the next level that an output of a step may overlap. That is two
// tables, which may exceed their target size a little.
func (o Options) stepOverlap() int64 { return o.fileBytes(bottom) * 5 / 2 }

// stepFromL0 moves the oldest of tables to a free level, in pieces that later steps can merge one
// at a time. If L1 is in the way and is too large for a merge, it moves a part of L1 instead.
func stepFromL0(v *manifest.Version, tables []*manifest.Table, reason string, limit int64, o Options) *Plan {
	step := planL0Slice(v, tables, nil, limit, reason)
	if len(step.Inputs) > 1 && step.Bytes() > limit {
		return stepDown(v, step.Inputs[1], reason, limit, o)
	}
	step.maxOverlap = o.stepOverlap()
	return step
}

// stepWithinL0 merges the newest of tables. If no two of them fit, it starts to empty L0 instead.
func stepWithinL0(v *manifest.Version, tables []*manifest.Table, d Damage, limit int64, o Options) *Plan {
	for totalBytes(tables) > limit {
		tables = tables[:len(tables)-1]
	}
	return cmp.Or(planIntraL0(v, tables, d, math.MaxUint64, o), stepFromL0(v, v.Levels[0], reasonL0, limit, o))
}

// stepDown merges the first table of in into the next level that it overlaps, or splits the table
// if it overlaps too much.
func stepDown(v *manifest.Version, in Input, reason string, limit int64, o Options) *Plan {
	_, end := cleanCut(in.Tables, 0, 1)
	in.Tables = in.Tables[:end]
	step := newPlan(v, in, min(bottom, deepestFreeLevel(v, in.Level, rangeOfAll(in.Tables))+1), reason)
	step.maxOverlap = o.stepOverlap()
	if len(step.Inputs) == 1 || step.Bytes() <= limit {
		return step
	}
	if lower := step.Inputs[1].Tables; len(lower) > 1 && totalBytes(lower) > step.maxOverlap {
		return &Plan{Inputs: []Input{in}, Output: in.Level, Reason: reason, grandparents: lower, maxOverlap: step.maxOverlap}
	}
	return step
}

// stepRelocation restricts a plan of blob garbage collection to the blob files with the most
// garbage, and to the first tables that refer to them.
func stepRelocation(v *manifest.Version, plan *Plan, limit int64) *Plan {
	u := newBlobUsage(v, nil)
	files := slices.DeleteFunc(u.candidates(v, false), func(b *manifest.Blob) bool { return !plan.RelocateBlobs[b.Num] })
	return u.planFirstFiles(v, nil, files, limit/2, limit/2)
}
