package engine

import (
	"errors"
	"io/fs"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/cambiumdb/cambium/compaction"
	"github.com/cambiumdb/cambium/internal/base/vfs"
	"github.com/cambiumdb/cambium/internal/lsm/filename"
	"github.com/cambiumdb/cambium/internal/lsm/manifest"
	"github.com/cambiumdb/cambium/sstable/blob"
)

// holePuncher reclaims the space of dead records in blob files by punching holes, which avoids
// copying the live records. A record is dead when no table refers to it. holePuncher tracks the
// dead records of every blob file whose records are large enough to free whole pages.
//
// A dead record passes through three states:
//
//  1. Pending. A compaction reports the record before it applies the edit that drops the last
//     reference.
//  2. Ready. The edit is durable and no older version is referenced, so the record can never be
//     read again, even after a crash.
//  3. Punched. The goroutine that deletes obsolete files has freed the record's whole pages.
type holePuncher struct {
	*storage
	schedule   func()                               // asks for a call of punchReady, without blocking
	reclaimed  atomic.Pointer[compaction.Reclaimed] // immutable once stored; replaced under mu
	hasPending atomic.Bool                          // pending may be non-empty
	rebuilding atomic.Bool                          // rebuildGarbageMap is running

	mu          sync.Mutex // guards the fields below
	files       map[uint64]*blobPunchState
	pending     []*pendingGarbage
	unknown     map[uint64]bool // blob files whose dead records are only partly known
	unsupported bool            // the file system cannot punch holes
}

// blobPunchState is the hole punching state of one blob file.
type blobPunchState struct {
	punched      *blob.DeadSet // dead records whose pages have been freed
	ready        *blob.DeadSet // dead records that are safe to punch
	unsynced     bool          // holes were punched since the database was opened
	punchedBytes int64         // file size minus allocated size, as last measured
	punchFailed  bool          // the last attempt hit an error, a hard link or a file checksum
	reclaimed    compaction.Holes
}

// pendingGarbage is the set of records that lose their last reference in one manifest edit.
type pendingGarbage struct {
	family     uint32
	dead       map[uint64]*blob.DeadSet
	generation uint64 // a version without the references; 0 until the edit is applied
}

// reclaimedBytes returns, for each blob file, the space that holes have freed or soon will. Blob
// garbage collection does not count that space as garbage.
func (h *holePuncher) reclaimedBytes() compaction.Reclaimed {
	if p := h.reclaimed.Load(); p != nil {
		return *p
	}
	return nil
}

// file returns the state of a blob file, creating it if needed. The caller must hold h.mu.
func (h *holePuncher) file(num uint64) *blobPunchState {
	f := h.files[num]
	if f == nil {
		f = &blobPunchState{punched: &blob.DeadSet{}, ready: &blob.DeadSet{}}
		if h.files == nil {
			h.files = make(map[uint64]*blobPunchState)
		}
		h.files[num] = f
	}
	return f
}

// recordAllocation records the size of the holes that a blob file already has when the database is
// opened.
func (h *holePuncher) recordAllocation(num uint64, info fs.FileInfo) {
	if holeBytes := info.Size() - vfs.Allocated(info); holeBytes > 0 {
		h.mu.Lock()
		h.file(num).punchedBytes = holeBytes
		h.mu.Unlock()
	}
}

// recount recomputes how many bytes of a blob file are punched or soon will be. The caller must
// hold h.mu.
func (h *holePuncher) recount(num uint64) {
	f := h.files[num]
	if f == nil {
		return
	}
	f.reclaimed = compaction.Holes{Punched: uint64(max(0, f.punchedBytes))}
	if !f.punchFailed {
		f.reclaimed.Pending = uint64(h.allDead(num).HoleBytes(vfs.HoleUnit) - f.punched.HoleBytes(vfs.HoleUnit))
	}
}

// publish makes the current counts visible to reclaimedBytes. The caller must hold h.mu.
func (h *holePuncher) publish() {
	reclaimed := make(compaction.Reclaimed, len(h.files))
	for num, f := range h.files {
		reclaimed[num] = f.reclaimed
	}
	h.reclaimed.Store(&reclaimed)
}

// allDead returns the pending, ready and punched records of a blob file. The caller must hold h.mu.
func (h *holePuncher) allDead(num uint64) *blob.DeadSet {
	all := &blob.DeadSet{}
	if f := h.files[num]; f != nil {
		all.Union(f.punched)
		all.Union(f.ready)
	}
	for _, d := range h.pending {
		all.Union(d.dead[num])
	}
	return all
}

// addPending registers the records that an edit is about to make dead. It must be called before the
// edit is applied. Otherwise the compaction picker could see the new garbage first and rewrite blob
// files whose space is about to be punched anyway.
func (h *holePuncher) addPending(family uint32, dead map[uint64]*blob.DeadSet) *pendingGarbage {
	d := &pendingGarbage{family: family, dead: dead}
	h.mu.Lock()
	defer h.mu.Unlock()
	if !h.unsupported && len(dead) > 0 {
		h.addLocked(d)
	}
	return d
}

// addLocked adds d to the pending list and updates the counts. The caller must hold h.mu.
func (h *holePuncher) addLocked(d *pendingGarbage) {
	h.pending = append(h.pending, d)
	h.hasPending.Store(true)
	for num := range d.dead {
		h.file(num)
		h.recount(num)
	}
	h.publish()
}

// cancelPending undoes addPending after the edit has failed.
func (h *holePuncher) cancelPending(d *pendingGarbage) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.removePending(d)
	for num := range d.dead {
		h.recount(num)
	}
	h.publish()
}

// removePending removes d from the pending list. The caller must hold h.mu.
func (h *holePuncher) removePending(d *pendingGarbage) {
	h.pending = slices.DeleteFunc(h.pending, func(o *pendingGarbage) bool { return o == d })
}

// commitPending records that the edit for d has been applied.
func (h *holePuncher) commitPending(d *pendingGarbage) {
	if len(d.dead) == 0 {
		return
	}
	v := h.set.Current(d.family) // the edit's version or a later one
	if v == nil {
		h.cancelPending(d)
		return
	}
	generation := v.Generation()
	v.Unref()
	h.mu.Lock()
	d.generation = generation
	h.mu.Unlock()
	h.versionRetired()
}

// versionRetired schedules hole punching after a version has lost its last reference. It does not
// block, because it may run in a reader's goroutine.
func (h *holePuncher) versionRetired() {
	if h.hasPending.Load() {
		h.schedule()
	}
}

// promotePending marks pending records as ready if no live version refers to them. oldest is
// manifest.Set.OldestGeneration. It returns the sorted numbers of the blob files that have ready
// records.
func (h *holePuncher) promotePending(oldest func(family uint32) uint64) (nums []uint64) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, d := range slices.Clone(h.pending) {
		if d.generation == 0 || d.generation > oldest(d.family) {
			continue
		}
		h.removePending(d)
		for num, dead := range d.dead {
			if f := h.files[num]; f != nil {
				f.ready.Union(dead)
			}
		}
	}
	h.hasPending.Store(len(h.pending) > 0)
	for num, f := range h.files {
		if !f.ready.Empty() {
			nums = append(nums, num)
		}
	}
	slices.Sort(nums)
	return nums
}

// punchReady punches the ready records, one file at a time. It stops early and returns true if
// shouldYield returns true between two files. Only obsoleteFiles.removeLoop calls it.
func (db *DB) punchReady(shouldYield func() bool) (more bool) {
	nums := db.puncher.promotePending(db.set.OldestGeneration)
	for i, num := range nums {
		if more = i > 0 && shouldYield(); more {
			break
		}
		switch err := db.puncher.punchFile(num); {
		case err == nil || errors.Is(err, errShared):
		case errors.Is(err, errors.ErrUnsupported):
			db.log.Info("the file system cannot punch holes; blob garbage collection will copy live values instead", "err", err)
		default:
			db.log.Warn("cannot punch holes in a blob file", "file", filename.Base(filename.Blob, num), "err", err)
		}
	}
	if len(nums) > 0 {
		db.puncher.mu.Lock()
		db.puncher.publish()
		db.puncher.mu.Unlock()
		db.scheduler.Schedule() // garbage that could not be punched may call for a compaction
	}
	return more
}

// punchFile punches the ready records of one blob file.
func (h *holePuncher) punchFile(num uint64) error {
	versions := h.set.All()
	b := findBlob(versions, num)
	versions.Unref()
	h.mu.Lock()
	defer h.mu.Unlock()
	f := h.files[num]
	if f == nil {
		return nil
	}
	if b != nil && b.ChecksumValue != "" {
		// RocksDB verifies its recorded checksum of the whole file, for example during a backup.
		f.punchFailed = true
		h.recount(num)
		return nil
	}
	all := f.punched.Clone()
	all.Union(f.ready)
	ready := f.ready
	h.mu.Unlock() // safe because only this goroutine adds ready records
	holeBytes, err := punch(h.fs, filename.Path(h.dir, filename.Blob, num), all, ready)
	h.mu.Lock()
	switch {
	case err == nil:
		f.punched, f.ready, f.unsynced, f.punchedBytes, f.punchFailed = all, &blob.DeadSet{}, true, holeBytes, false
	case errors.Is(err, fs.ErrNotExist): // the file was obsolete and has been deleted
		delete(h.files, num)
		err = nil
	case errors.Is(err, errors.ErrUnsupported):
		h.unsupported, h.files, h.pending, h.unknown = true, nil, nil, nil
	default:
		f.punchFailed = true
	}
	h.recount(num)
	return err
}

// startHolePunching punches the records that were still unpunched at the last Close, and starts
// rebuildGarbageMap if any dead records are unknown.
func (db *DB) startHolePunching() {
	// The contents of CAMBIUM-DEAD are in memory now, and new edits make the file stale.
	path := filename.Path(db.dir, filename.GarbageMap, 0)
	if err := db.fs.Remove(path); err != nil && !errors.Is(err, fs.ErrNotExist) {
		db.log.Warn("cannot remove the saved map of dead blob records", "file", path, "err", err)
	}
	h := &db.puncher
	h.mu.Lock()
	defer h.mu.Unlock()
	if len(h.unknown) > 0 {
		h.rebuilding.Store(true)
		db.scheduler.Workers.Go(db.rebuildGarbageMap)
	}
	if len(h.files) > 0 {
		h.schedule()
	}
}

// errShared means that a blob file has another hard link, usually from a checkpoint, which may
// still need the dead records.
var errShared = errors.New("the blob file has another hard link")

// punch frees the pages that are completely covered by the records in all and that overlap a record
// in ready. It returns the total size of the file's holes in bytes.
func punch(fsys vfs.FS, path string, all, ready *blob.DeadSet) (holeBytes int64, err error) {
	info, err := fsys.Stat(path)
	if err != nil {
		return 0, err
	}
	// This check does not race with Checkpoint. A checkpoint holds a version while it links files,
	// so one that links this file later does not refer to the ready records.
	if vfs.Links(info) != 1 {
		return 0, errShared
	}
	f, err := fsys.OpenReadWrite(path, vfs.Direct)
	if err != nil {
		return 0, err
	}
	defer f.Close()
	for off, n := range all.Holes(vfs.HoleUnit, ready) {
		if err := f.PunchHole(off, n); err != nil {
			return 0, err
		}
	}
	if info, err = fsys.Stat(path); err != nil {
		return 0, err
	}
	return info.Size() - vfs.Allocated(info), nil
}

// forget drops the state of a deleted blob file.
func (h *holePuncher) forget(num uint64) {
	h.mu.Lock()
	defer h.mu.Unlock()
	delete(h.files, num)
}

// unknownFiles returns the blob files in v whose dead records are only partly known.
func (h *holePuncher) unknownFiles(v *manifest.Version) map[uint64]bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	out := make(map[uint64]bool)
	for num := range h.unknown {
		if v.Blobs[num] != nil {
			out[num] = true
		}
	}
	return out
}
