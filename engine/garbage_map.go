package engine

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"io/fs"
	"math"
	"slices"

	"github.com/cambiumdb/cambium/internal/base/vfs"
	"github.com/cambiumdb/cambium/internal/lsm/filename"
	"github.com/cambiumdb/cambium/internal/lsm/manifest"
	"github.com/cambiumdb/cambium/internal/lsm/sidecar"
	"github.com/cambiumdb/cambium/internal/lsm/tablecache"
	"github.com/cambiumdb/cambium/sstable"
	"github.com/cambiumdb/cambium/sstable/blob"
)

// loadGarbageMap loads the dead records of the blob files from the CAMBIUM-DEAD file. It must run
// before Open changes the manifest. Punchable blob files with garbage that the file does not cover
// are marked as unknown and left to rebuildGarbageMap.
func (h *holePuncher) loadGarbageMap() {
	versions := h.set.All()
	defer versions.Unref()
	saved, err := h.readGarbageFile()
	if err != nil {
		h.log.Warn("cannot read the saved map of dead blob records; rebuilding it from the tables", "err", err)
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	h.unknown = punchableBlobFiles(versions...)
	for _, s := range saved {
		if !h.unknown[s.Num] {
			continue
		}
		delete(h.unknown, s.Num)
		f := h.file(s.Num)
		if s.Punched {
			f.punched = s.Dead
		} else {
			f.ready = s.Dead
		}
	}
	for _, v := range versions {
		for num, b := range v.Blobs {
			if b.GarbageCount == 0 { // it has no dead records, so no table needs a scan
				delete(h.unknown, num)
			}
		}
	}
	for num := range h.files {
		h.recount(num)
	}
	h.publish()
}

// readGarbageFile returns the contents of CAMBIUM-DEAD. It returns nothing if the file does not
// exist or was written for a different state of the manifest.
func (h *holePuncher) readGarbageFile() ([]sidecar.BlobGarbage, error) {
	path := filename.Path(h.dir, filename.GarbageMap, 0)
	b, err := vfs.ReadFile(h.fs, path, math.MaxInt)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	state, err := h.garbageFileState()
	if err != nil {
		return nil, err
	}
	return sidecar.DecodeGarbageMap(path, b, state)
}

// garbageFileState identifies the manifest on disk by its number, size and checksum. CAMBIUM-DEAD
// is valid only for the state that it was written with.
func (h *holePuncher) garbageFileState() (s sidecar.ManifestState, err error) {
	s.DBID, s.Manifest = h.set.DBID(), h.set.ManifestNum()
	f, err := h.fs.Open(filename.Path(h.dir, filename.Manifest, s.Manifest), vfs.Buffered)
	if err != nil {
		return s, err
	}
	defer f.Close()
	size, err := f.Size()
	if err != nil {
		return s, err
	}
	sum := crc32.New(crc32.MakeTable(crc32.Castagnoli))
	_, err = io.Copy(sum, vfs.NewReader(f, size))
	s.ManifestBytes, s.ManifestCRC = uint64(size), sum.Sum32()
	return s, err
}

// saveGarbageMap writes the dead records of the blob files to CAMBIUM-DEAD for the next Open.
// versions must be the final ones, with the manifest closed. A failure is only logged, because
// the next Open can rebuild the map from the tables.
func (h *holePuncher) saveGarbageMap(versions manifest.Versions) {
	h.syncHoles()
	files := h.snapshot(versions)
	if len(files) == 0 || h.set.InDoubt() {
		return
	}
	state, err := h.garbageFileState()
	if err == nil {
		b := sidecar.EncodeGarbageMap(state, files)
		if err = filename.Publish(h.fs, h.dir, filename.Base(filename.GarbageMap, 0), h.set.NewFileNum(), b); err == nil {
			h.writeStats.add("blob", -1, "dead", int64(len(b)+vfs.HoleUnit-1)/vfs.HoleUnit*vfs.HoleUnit)
		}
	}
	if err != nil {
		h.log.Warn("cannot save the map of dead blob records; the next open will rebuild it", "file", filename.Base(filename.GarbageMap, 0), "err", err)
	}
}

// syncHoles makes the punched holes durable. If a file cannot be synced, syncHoles marks its holes
// as still to be punched.
func (h *holePuncher) syncHoles() {
	h.mu.Lock()
	defer h.mu.Unlock()
	for num, f := range h.files {
		if f.unsynced && syncFile(h.fs, filename.Path(h.dir, filename.Blob, num)) != nil {
			f.ready.Union(f.punched)
			f.punched = &blob.DeadSet{}
		}
	}
}

func syncFile(fsys vfs.FS, path string) error {
	f, err := fsys.OpenReadWrite(path, vfs.Direct)
	if err != nil {
		return err
	}
	return errors.Join(f.Sync(), f.Close())
}

// snapshot returns the dead records of those blob files in versions whose dead records are fully
// known.
func (h *holePuncher) snapshot(versions manifest.Versions) (files []sidecar.BlobGarbage) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for num, f := range h.files {
		if b := findBlob(versions, num); b == nil || b.GarbageCount == 0 || h.unknown[num] {
			continue
		}
		all := h.allDead(num)
		punched := all.HoleBytes(vfs.HoleUnit) == f.punched.HoleBytes(vfs.HoleUnit)
		files = append(files, sidecar.BlobGarbage{Num: num, Punched: punched, Dead: all})
	}
	slices.SortFunc(files, func(a, b sidecar.BlobGarbage) int { return cmp.Compare(a.Num, b.Num) })
	return files
}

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
