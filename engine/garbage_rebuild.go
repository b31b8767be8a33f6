package engine

import (
	"context"
	"fmt"
	"slices"

	"github.com/cambiumdb/cambium/internal/lsm/filename"
	"github.com/cambiumdb/cambium/internal/lsm/manifest"
	"github.com/cambiumdb/cambium/internal/lsm/tablecache"
	"github.com/cambiumdb/cambium/sstable"
	"github.com/cambiumdb/cambium/sstable/blob"
)

// rebuildGarbageMap scans the tables to find the dead records of blob files for which they are
// unknown, for example after a crash or after RocksDB has written to the database. It runs in the
// background. Blob garbage collection is suspended meanwhile, because hole punching may reclaim the
// space without copying.
func (db *DB) rebuildGarbageMap() {
	for _, f := range db.families.all() {
		f.rebuildGarbageMap()
	}
	db.puncher.versionRetired() // before clearing the flag, so that WaitIdle waits for the punching
	db.puncher.rebuilding.Store(false)
	db.scheduler.Schedule()
}

func (f *Family) rebuildGarbageMap() {
	db, version := f.db, f.version()
	nums := db.puncher.unknownFiles(version)
	if len(nums) == 0 {
		version.Unref()
		return
	}
	dead, mismatched, err := findDeadRecords(db.ctx, db.tables, version, nums)
	generation := version.Generation()
	version.Unref()
	h := &db.puncher
	h.mu.Lock()
	if err == nil && !h.unsupported {
		for _, num := range mismatched {
			delete(dead, num)
		}
		for num := range dead {
			delete(h.unknown, num)
		}
		h.addLocked(&pendingGarbage{family: f.meta.ID, dead: dead, generation: generation})
	}
	h.mu.Unlock()
	switch {
	case err == nil:
		db.log.Info("rebuilt the map of dead blob records from the tables", "files", len(nums))
		if len(mismatched) > 0 {
			db.log.Warn("tables and manifest disagree on the live values in these blob files; not punching holes in them", "files", mismatched)
		}
	case db.ctx.Err() == nil:
		db.damage.reportCorruption(err)
		db.log.Warn("cannot rebuild the map of dead blob records", "err", err)
	}
}

// findDeadRecords returns the records of the blob files nums that no table in version refers to. It
// reads every table that may refer to one of those files. mismatched lists the files whose live
// records differ from the manifest's counts. The caller must hold a reference to version.
func findDeadRecords(
	ctx context.Context, ts *tablecache.Cache, version *manifest.Version, nums map[uint64]bool,
) (dead map[uint64]*blob.DeadSet, mismatched []uint64, err error) {
	live := make(map[uint64]*blob.LiveSet, len(nums))
	for num := range nums {
		live[num] = &blob.LiveSet{}
	}
	for _, tables := range version.Levels {
		for _, t := range tables {
			if !mayRefer(t, nums) {
				continue
			}
			if err := addReferences(ctx, ts, t, live); err != nil {
				return nil, nil, fmt.Errorf("scan %s for blob references: %w", filename.Base(filename.Table, t.Num), err)
			}
		}
	}
	dead = make(map[uint64]*blob.DeadSet, len(nums))
	for num, l := range live {
		r, err := ts.Blob(version.ID, num)
		if err != nil {
			return nil, nil, err
		}
		dead[num] = l.Complement(r.End())
		if b := version.Blobs[num]; l.Count != b.Count-b.GarbageCount || l.Bytes != b.Bytes-b.GarbageBytes {
			mismatched = append(mismatched, num)
		}
	}
	slices.Sort(mismatched)
	return dead, mismatched, nil
}

// mayRefer reports whether t may refer to one of the blob files nums.
func mayRefer(t *manifest.Table, nums map[uint64]bool) bool {
	if t.Stats.BlobRefsKnown {
		return slices.ContainsFunc(t.Stats.BlobRefs, func(r manifest.BlobRef) bool { return nums[r.Num] })
	}
	for num := range nums {
		if num >= t.OldestBlob {
			return true
		}
	}
	return false
}

// addReferences adds the blob references in t to live. It ignores files that are not keys of live.
func addReferences(ctx context.Context, ts *tablecache.Cache, t *manifest.Table, live map[uint64]*blob.LiveSet) error {
	it, err := ts.NewIterator(t, sstable.IterOptions{Compaction: true})
	if err != nil {
		return err
	}
	defer it.Close()
	entries := 0
	var refs []blob.Index
	for ok := it.First(); ok; ok = it.Next() {
		entries++
		if entries%1024 == 0 && ctx.Err() != nil {
			return ctx.Err()
		}
		key := it.Key()
		if refs, err = blob.References(refs[:0], key.Kind(), it.Value()); err != nil {
			return entryError(key.User, err)
		}
		for _, idx := range refs {
			if l := live[idx.File]; l != nil {
				l.Add(len(key.User), idx)
			}
		}
	}
	return it.Err()
}
