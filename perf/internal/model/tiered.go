package model

import (
	"math"
	"slices"
)

// policyLimits holds MaxRuns and MaxSpace of the tiered and lazy-leveled policies.
var policyLimits = map[string]struct{ runs, space float64 }{
	"tiered": {14, 1.6},
	"lazy":   {8, 1.15},
}

// These constants mirror the write throttling thresholds that package engine applies to the tiered
// policies. modelL0Space mirrors the ratio of L0 to the last level at which package compaction
// compacts L0 early.
const (
	modelRunsSlow, modelRunsStop   = 12, 16
	modelSpaceSlow, modelSpaceStop = 1.6, 2.2
	modelSpaceMinFlushes           = 8 // minimum last level size, in flushes, for space throttling
	modelMaxThrottle               = 0.98
	modelL0Space                   = 0.25
	modelSlices                    = 16 // time slices per flush, each with a constant write rate
)

// tieredModel models the tiered and lazy-leveled policies. Below L0, each column has its own stack
// of sorted runs.
type tieredModel struct {
	*treeModel
	columns           [][]float64 // entries in each run of each column, newest first
	maxRuns, maxSpace float64
	speed             float64 // see inputs.CompactionSpeed
	running           *tieredMerge
	fromL0            float64 // part of merged that came from L0
}

// tieredMerge is a compaction in progress. If l0 is positive, it merges the oldest l0 tables of L0.
// Otherwise it merges runs 0 through to of the given column.
type tieredMerge struct {
	l0, column, to int
	result, left   float64 // total and remaining output entries
}

// afterFlush runs compactions for as long as the writes take to fill the next flush.
func (t *tieredModel) afterFlush() {
	if t.columns == nil {
		t.columns = make([][]float64, modelColumns)
	}
	if t.speed == 0 {
		t.work(math.Inf(1))
		return
	}
	for i := range modelSlices {
		t.work(t.unit / modelSlices * t.pace(float64(i)/modelSlices))
	}
}

// drain runs compactions until none is needed.
func (t *tieredModel) drain() { t.work(math.Inf(1)) }

// pace returns the number of entries that are compacted while one entry is flushed. If the tree is
// a fraction p of the way from the slowdown threshold to the stop threshold, for runs or for space,
// the engine admits writes at (1-p)/p times the rate at which data leaves L0. flushProgress is the
// completed fraction of the current flush.
func (t *tieredModel) pace(flushProgress float64) float64 {
	share := func(x, slow, stop float64) float64 { return min(modelMaxThrottle, max(0, (x-slow)/(stop-slow))) }
	total, last := t.sizes()
	depth, _ := t.depth()
	p := share(float64(len(t.l0)+depth)+flushProgress, modelRunsSlow, modelRunsStop)
	if last >= modelSpaceMinFlushes*t.unit {
		p = max(p, share(total/last, modelSpaceSlow, modelSpaceStop))
	}
	each := 1.0 // entries compacted per entry that leaves L0
	if t.fromL0 > 0 {
		each = t.merged / t.fromL0
	}
	return max(t.speed, each*p/(1-p))
}

// work runs compactions until they have written budget entries or none is needed.
func (t *tieredModel) work(budget float64) {
	for {
		if t.running == nil {
			if t.running = t.pick(); t.running == nil {
				return
			}
		}
		m := t.running
		if m.left > budget {
			m.left -= budget
			return
		}
		budget -= m.left
		t.merged += m.result
		t.running = nil
		if m.l0 == 0 {
			t.columns[m.column] = slices.Replace(t.columns[m.column], 0, m.to+1, m.result)
			continue
		}
		t.fromL0 += m.result
		t.l0 = t.l0[m.l0:]
		for i, c := range t.columns {
			t.columns[i] = slices.Insert(c, 0, m.result/modelColumns)
		}
	}
}

// depth returns the highest number of runs in any column. It also returns the index of a column
// that has a run in every level, or -1 if there is none.
func (t *tieredModel) depth() (most, full int) {
	full = -1
	for i, c := range t.columns {
		most = max(most, len(c))
		if len(c) == modelLevels {
			full = i
		}
	}
	return most, full
}

// pick returns the next compaction, or nil if none is needed. The first rule that matches applies:
//   - If L0 has reached its table limit and no column is full, merge L0 into a new run.
//   - If a column is full and L0 is halfway to its limit, merge the column's newest runs, down to
//     the depth with the lowest cost per freed level.
//   - If space amplification exceeds its limit, fully merge the column that has the most data above
//     its last run.
func (t *tieredModel) pick() *tieredMerge {
	depth, full := t.depth()
	total, last := t.sizes()
	tooMuch := last > 0 && total > t.maxSpace*last
	limit := max(modelTrigger, t.maxRuns-float64(depth))
	if (depth == 1 && tooMuch) || (last > 0 && sum(t.l0) > modelL0Space*last) {
		limit = modelTrigger
	}
	n := float64(len(t.l0))
	if n >= limit && full < 0 {
		run := t.unionAll(t.l0)
		return &tieredMerge{l0: len(t.l0), result: run, left: run}
	}
	if full >= 0 && 2*n >= limit {
		return t.mergeOf(full, cheapestMergeDepth(t.columns[full]))
	}
	if highest := t.mostAmplified(); tooMuch && highest >= 0 {
		return t.mergeOf(highest, len(t.columns[highest])-1)
	}
	return nil
}

func (t *tieredModel) mergeOf(column, to int) *tieredMerge {
	run := 0.0
	for _, r := range t.columns[column][:to+1] {
		run = t.union(run, r, 1.0/modelColumns)
	}
	return &tieredMerge{column: column, to: to, result: run, left: run}
}

// sizes returns the number of entries in the whole tree and in the columns' last runs.
func (t *tieredModel) sizes() (total, last float64) {
	total = sum(t.l0)
	for _, c := range t.columns {
		total += sum(c)
		if len(c) > 0 {
			last += c[len(c)-1]
		}
	}
	return total, last
}

// mostAmplified returns the column with the highest ratio of newer entries to entries in its last
// run, or -1 if no column has more than one run.
func (t *tieredModel) mostAmplified() int {
	at, most := -1, 0.0
	for i, c := range t.columns {
		if len(c) < 2 {
			continue
		}
		if gain := sum(c[:len(c)-1]) / c[len(c)-1]; gain > most {
			at, most = i, gain
		}
	}
	return at
}

// cheapestMergeDepth returns the index j for which merging runs 0 through j of a column has the
// lowest cost per eliminated run. A merge into the last run is charged only for that run, because
// the newer data has to be written there eventually anyway.
func cheapestMergeDepth(c []float64) int {
	best, least := 1, math.Inf(1)
	for j := 1; j < len(c); j++ {
		cost := sum(c[:j+1])
		if j == len(c)-1 {
			cost = c[j]
		}
		cost /= float64(j)
		if cost < least {
			best, least = j, cost
		}
	}
	return best
}
