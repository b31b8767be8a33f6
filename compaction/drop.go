package compaction

import (
	"fmt"
	"maps"
	"slices"

	"github.com/cambiumdb/cambium/internal/lsm/ikey"
	"github.com/cambiumdb/cambium/internal/lsm/manifest"
	"github.com/cambiumdb/cambium/internal/lsm/rangedel"
	"github.com/cambiumdb/cambium/sstable"
	"github.com/cambiumdb/cambium/sstable/blob"
)

// PickDrop returns a plan with DropIfDeleted for a damaged table that newer range tombstones may
// cover, or nil. Only Run can tell whether they do, so the caller must remember the tables that Run
// could not drop and pass their numbers in tried.
func (d Damage) PickDrop(v *manifest.Version, busy *Reservations, tried map[uint64]bool) *Plan {
	if len(d) == 0 {
		return nil
	}
	for level, tables := range v.Levels {
		for _, t := range tables {
			if !d.has(t) || tried[t.Num] || len(d.newerRangeDelTables(v, level, t)) == 0 {
				continue
			}
			if plan := PlanReplacement(v, t.Num); busy.canReserve(plan) {
				return plan
			}
		}
	}
	return nil
}

// newerRangeDelTables returns the intact tables whose range tombstones may delete entries of t,
// which is in level.
func (d Damage) newerRangeDelTables(v *manifest.Version, level int, t *manifest.Table) (out []*manifest.Table) {
	for _, tables := range v.Levels[:level+1] {
		for _, o := range tables {
			if o.Stats.RangeDeletes > 0 && o.LargestSeq > t.LargestSeq && !d.has(o) && rangeOf(o).overlaps(rangeOf(t)) {
				out = append(out, o)
			}
		}
	}
	return out
}

// dropIfDeleted runs a plan with DropIfDeleted. The table's own range tombstones are dropped too,
// because the newer ones cover everything that they do.
func dropIfDeleted(env *Env, plan *Plan) (*Result, error) {
	level, t := plan.Inputs[0].Level, plan.Inputs[0].Tables[0]
	in := &inputs{env: env}
	var all rangedel.List
	for _, o := range env.Damage.newerRangeDelTables(env.Version, level, t) {
		list, err := in.rangeDels(o)
		if err != nil {
			return nil, err
		}
		all = append(all, list...)
	}
	if !deletedForAllReaders(t, rangedel.NewSet(t.Order, all), env.Snapshots) {
		return nil, nil
	}
	edit := &manifest.Edit{ColumnFamily: env.Version.ID}
	if err := CompleteReplacement(env, plan, edit); err != nil {
		return nil, err
	}
	return &Result{Edit: edit}, nil
}

// blobRefsOfDamaged returns the blob references of t without reading it. If its statistics lack
// them, they are the live values that no other table refers to. If another damaged table lacks them
// too, the result is empty, and the last one to be dropped accounts for both.
func blobRefsOfDamaged(env *Env, t *manifest.Table) ([]manifest.BlobRef, error) {
	if t.OldestBlob == 0 || t.Stats.BlobRefsKnown {
		return t.Stats.BlobRefs, nil
	}
	left := make(map[uint64]*manifest.BlobRef)
	for num, b := range env.Version.Blobs {
		left[num] = &manifest.BlobRef{Num: num, Count: b.Count - b.GarbageCount, Bytes: b.Bytes - b.GarbageBytes}
	}
	subtract := func(r manifest.BlobRef) {
		if l := left[r.Num]; l != nil {
			l.Count, l.Bytes = l.Count-min(l.Count, r.Count), l.Bytes-min(l.Bytes, r.Bytes)
		}
	}
	for _, o := range slices.Concat(env.Version.Levels[:]...) {
		switch {
		case o.Num == t.Num || o.OldestBlob == 0:
		case o.Stats.BlobRefsKnown:
			for _, r := range o.Stats.BlobRefs {
				subtract(r)
			}
		case env.Damage.has(o):
			return nil, nil
		default:
			if err := scanBlobRefs(env, o, func(_ ikey.Key, r manifest.BlobRef) { subtract(r) }); err != nil {
				return nil, err
			}
		}
	}
	var refs []manifest.BlobRef
	for _, num := range slices.Sorted(maps.Keys(left)) {
		if left[num].Count > 0 {
			refs = append(refs, *left[num])
		}
	}
	return refs, nil
}

// scanBlobRefs reads t and calls fn for each of its blob references.
func scanBlobRefs(env *Env, t *manifest.Table, fn func(ikey.Key, manifest.BlobRef)) error {
	r, release, err := env.OpenTable(t)
	if err != nil {
		return err
	}
	it := r.NewIterator(sstable.IterOptions{Compaction: true, OnClose: release})
	defer it.Close()
	var refs []blob.Index
	for ok := it.First(); ok; ok = it.Next() {
		key := it.Key()
		if refs, err = blob.References(refs[:0], key.Kind(), it.Value()); err != nil {
			return fmt.Errorf("key %q at sequence %d: %w", key.User, key.Seq(), err)
		}
		for _, idx := range refs {
			fn(key, manifest.BlobRef{Num: idx.File, Count: 1, Bytes: recordBytes(key, idx)})
		}
	}
	return it.Err()
}
