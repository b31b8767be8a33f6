package compaction

import (
	"maps"
	"slices"

	"github.com/cambiumdb/cambium/internal/manifest"
)

// Damage is a set of tables and blob files that compactions must not read, by file number. It is
// immutable once it is in use. A nil Damage is empty.
//
// A damaged table stays in the tree, so that a read that needs its damaged block fails instead of
// finding an older value. Newer data for its key range cannot move past it. A table is stuck if it
// is damaged or lies directly on top of a damaged table. NewAroundDamage keeps the tree compacting
// in spite of that, and PickDrop removes a damaged table once its contents have been deleted.
type Damage map[uint64]bool

func (d Damage) has(t *manifest.Table) bool { return d[t.Num] }

func (d Damage) hasAny(tables []*manifest.Table) bool {
	return len(d) > 0 && slices.ContainsFunc(tables, d.has)
}

// Tables returns the damaged tables of v.
func (d Damage) Tables(v *manifest.Version) (out []*manifest.Table) {
	if len(d) == 0 {
		return nil
	}
	for _, tables := range v.Levels {
		for _, t := range tables {
			if d.has(t) {
				out = append(out, t)
			}
		}
	}
	return out
}

// Blocks reports whether plan would have to read a damaged table.
func (d Damage) Blocks(plan *Plan) bool {
	damaged := func(in Input) bool { return d.hasAny(in.Tables) }
	return !plan.TrivialMove && !plan.DropIfDeleted && (slices.ContainsFunc(plan.Inputs, damaged) || slices.ContainsFunc(plan.newer, damaged))
}

// NewestL0 returns the L0 tables of v that are newer than every damaged L0 table, newest first.
func (d Damage) NewestL0(v *manifest.Version) []*manifest.Table {
	if i := slices.IndexFunc(v.Levels[0], d.has); i >= 0 {
		return v.Levels[0][:i]
	}
	return v.Levels[0]
}

// stuck reports whether tables, which are adjacent in level, cannot be merged into the next level
// because of damage.
func (d Damage) stuck(v *manifest.Version, level int, tables []*manifest.Table) bool {
	return d.hasAny(tables) || (level < bottom && d.hasAny(overlappingIn(v, level+1, rangeOfAll(tables))))
}

// stuckBytes returns the total size of the stuck tables of level, which must not be L0.
func (d Damage) stuckBytes(v *manifest.Version, level int) (n int64) {
	if !d.hasAny(v.Levels[level]) && !d.hasAny(v.Levels[level+1]) {
		return 0
	}
	for group := range cleanGroups(v.Levels[level]) {
		if d.stuck(v, level, group) {
			n += totalBytes(group)
		}
	}
	return n
}

// boundaries returns the user keys at which the damaged tables of v begin and end, in ascending
// order. Compactions split their output there, so that data outside these ranges is never stuck.
func (d Damage) boundaries(v *manifest.Version) (keys [][]byte) {
	for _, t := range d.Tables(v) {
		keys = append(keys, t.Smallest.User)
		if end := v.Order.End(t.Largest); end != nil {
			keys = append(keys, end)
		}
	}
	slices.SortFunc(keys, v.Order.Compare)
	return keys
}

// CollectableBlobs returns the version to pass to PickBlobGC, BlobGCUrgent and BlobGCDebt. It omits
// the blob files that cannot be collected: damaged ones, and those that only damaged tables refer
// to.
func (d Damage) CollectableBlobs(v *manifest.Version) *manifest.Version {
	if len(d) == 0 || len(v.Blobs) == 0 {
		return v
	}
	view := &manifest.Version{Family: v.Family, Blobs: maps.Clone(v.Blobs)}
	for level, tables := range v.Levels {
		view.Levels[level] = slices.Clone(tables)
		for i, t := range tables {
			if d.has(t) {
				withoutRefs := *t
				withoutRefs.OldestBlob = 0
				view.Levels[level][i] = &withoutRefs
			}
		}
	}
	u := newBlobUsage(view, nil)
	maps.DeleteFunc(view.Blobs, func(num uint64, _ *manifest.Blob) bool {
		return d[num] || (!u.inL0[num] && num < u.l0UnknownFrom && len(u.referrersOf(num)) == 0)
	})
	return view
}

// Manual replaces the function Manual while v has damaged tables. It returns a plan for the first
// tables of level that overlap [lo, hi] and can be compacted, or nil if there are none. After
// running the plan, the caller must ask for the same level again with resume as lo, unless done is
// true.
func (d Damage) Manual(v *manifest.Version, lo, hi []byte, level int) (plan *Plan, resume []byte, done bool) {
	if level == 0 {
		if len(overlappingL0(v.Levels[0], userRange(v.Order, lo, hi))) == 0 {
			return nil, nil, true
		}
		return d.manualL0(v), lo, false
	}
	if lo != nil && hi != nil && v.Order.Compare(lo, hi) > 0 {
		return nil, nil, true
	}
	output := level
	for below := bottom; below > level; below-- {
		if len(v.Levels[below]) > 0 {
			output = below
		}
	}
	cuts := d.boundaries(v)
	var run []*manifest.Table
	for group := range cleanGroups(overlappingIn(v, level, userRange(v.Order, lo, hi))) {
		longer := append(run, group...)
		if !d.hasAny(group) && (output == level || !d.hasAny(overlappingIn(v, output, rangeOfAll(longer)))) {
			run = longer
		} else if len(run) > 0 {
			break
		} else if !d.hasAny(group) && rangeOfAll(group).straddles(cuts) {
			return newPlan(v, Input{level, group}, level, reasonManual), lo, false
		}
	}
	if len(run) == 0 {
		return nil, nil, true
	}
	plan = newPlan(v, Input{level, run}, output, reasonManual)
	rest := v.Levels[level][slices.Index(v.Levels[level], run[len(run)-1])+1:]
	if len(rest) == 0 {
		return plan, nil, true
	}
	return plan, rest[0].Smallest.User, false
}

// manualL0 returns a plan that moves the oldest L0 tables out of L0, or nil if damage prevents it.
func (d Damage) manualL0(v *manifest.Version) *Plan {
	oldest := d.oldestL0(v)
	output := max(1, deepestFreeLevel(v, 0, rangeOfAll(oldest)))
	if plan := planMoveOrMerge(v, Input{0, oldest}, output); !d.Blocks(plan) {
		plan.Reason = reasonManual
		return plan
	}
	return nil
}

// oldestL0 returns the L0 tables that must leave L0 first: those that are older than every damaged
// one or, if there are none, the oldest table. L0 must not be empty.
func (d Damage) oldestL0(v *manifest.Version) []*manifest.Table {
	l0 := v.Levels[0]
	i := len(l0)
	for i > 0 && !d.has(l0[i-1]) {
		i--
	}
	return l0[min(i, len(l0)-1):]
}
