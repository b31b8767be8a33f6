package compaction

import (
	"slices"

	"github.com/cambiumdb/cambium/internal/lsm/manifest"
)

// reasonIngest is the Reason of the plans that PlaceIngested returns.
const reasonIngest = "ingest"

// PlaceIngested chooses a level for each ingested table. It returns one plan per table, with the
// chosen level as Output. The caller must reserve each plan whose Output is not L0.
//
// Each table counts as newer than all of v and than the tables before it in the slice. It is placed
// in the deepest level that is above all overlapping data and in which busy does not reserve its
// key range.
//
// The caller must clone busy before it loads v. A compaction that finishes in between then appears
// in at least one of the two.
func PlaceIngested(v *manifest.Version, busy *Reservations, tables []*manifest.Table) []*Plan {
	plans := make([]*Plan, 0, len(tables))
	for _, t := range tables {
		output := 0
		for level := range manifest.NumLevels {
			if overlapsLevel(v, plans, level, rangeOf(t)) {
				break
			}
			if level > 0 && !busy.isReserved(level, t) {
				output = level
			}
		}
		plans = append(plans, &Plan{Inputs: []Input{{Level: output, Tables: []*manifest.Table{t}}}, Output: output, Reason: reasonIngest})
	}
	return plans
}

// overlapsLevel reports whether keys overlaps a table in level, including the ingested tables that
// placed has already assigned to that level.
func overlapsLevel(v *manifest.Version, placed []*Plan, level int, keys keyRange) bool {
	meets := func(t *manifest.Table) bool { return rangeOf(t).overlaps(keys) }
	if slices.ContainsFunc(placed, func(p *Plan) bool { return p.Output == level && meets(p.Inputs[0].Tables[0]) }) {
		return true
	}
	if level == 0 {
		return slices.ContainsFunc(v.Levels[0], meets)
	}
	i, j := overlapping(v.Levels[level], keys)
	return i < j
}

// Clone returns a snapshot of the current reservations.
func (r *Reservations) Clone() *Reservations {
	r.mu.Lock()
	defer r.mu.Unlock()
	return &Reservations{held: slices.Clone(r.held)}
}
