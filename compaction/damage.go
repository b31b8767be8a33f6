package compaction

import (
	"maps"
	"slices"

	"github.com/cambiumdb/cambium/internal/lsm/manifest"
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

// CollectableBlobs returns the version to pass to PickBlobGC and BlobGCDebt. It omits the blob
// files that cannot be collected: damaged ones, and those that only damaged tables refer to.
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
		return d[num] || (!u.referencedFromL0(num) && len(u.referrersOf(num)) == 0)
	})
	return view
}

// oldestL0 returns those of the tables l0 that must leave L0 first: those that are older than every
// damaged one or, if there are none, the oldest table. l0 must not be empty.
func (d Damage) oldestL0(l0 []*manifest.Table) []*manifest.Table {
	i := len(l0)
	for i > 0 && !d.has(l0[i-1]) {
		i--
	}
	return l0[min(i, len(l0)-1):]
}
