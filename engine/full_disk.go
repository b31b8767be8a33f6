package engine

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cambiumdb/cambium/compaction"
	"github.com/cambiumdb/cambium/internal/batch"
	"github.com/cambiumdb/cambium/internal/filename"
	"github.com/cambiumdb/cambium/internal/ikey"
	"github.com/cambiumdb/cambium/internal/manifest"
	"github.com/cambiumdb/cambium/wal"
)

// The full disk.
//
// Deleting data takes space before it frees any: the tombstones go to the WAL, the memtables are
// flushed, and tables are rewritten. The engine therefore keeps that space in a reserve file (see
// reserveFS), and compares the available space, which is the reserve plus the free space, with
// three thresholds (see spaceNeeds):
//
//  1. needs.put: a put that would go below it waits for a flush, which frees the WAL, and for a
//     purge (see compaction.Purge). If they free too little, the put is rejected. Deletes continue.
//  2. needs.purge: below it, the largest table could no longer be rewritten. The delete that
//     reaches this threshold waits in the same way, but then continues, unless strandsGarbage
//     applies.
//  3. needs.flush: below it, neither this DB nor the next Open could flush the memtables, so
//     deletes are rejected too. Range deletes can free whole tables, and may therefore go
//     metadataBytes/2 lower.
//
// Measuring the space takes system calls. Each measurement therefore grants a write budget
// (reserveFS.writeBudget), and only the write that exhausts it measures again.
//
// A compaction starts only if its whole output fits in diskSpace.compactionBudget. If it does not,
// purges reclaim the space instead. The database has no read-only mode to leave when space returns.
// The next write measures the space and refills the reserve.

const (
	// metadataBytes covers small files and the rounding of file sizes to blocks.
	metadataBytes = 128 << 10
	// familyBytes covers the same for the files that a flush writes for each further column family.
	familyBytes = 16 << 10
	// deleteBytes is the space for deletes between two purges.
	deleteBytes = 256 << 10
	// minGrowthBytes is the minimum by which an active database enlarges the reserve beyond
	// needs.put, so that not every put has to resize the file.
	minGrowthBytes = 256 << 10
	// maxPurgeBytes limits the part of the reserve that is held for rewriting files.
	maxPurgeBytes = 512 << 20
	// With at least ampleFreeBytes free, the reserve holds at most 1/32 of the database for
	// rewrites.
	ampleFreeBytes = 2 << 30
	// With less than lowSpaceBytes to spare, the WAL is not preallocated.
	lowSpaceBytes = 32 << 20
	// entryBytes bounds the space that a memtable or a table adds to an operation of a batch.
	entryBytes = 64
	// minTrackedBytes is the size from which a batch within the write budget counts as admitted.
	// The margins cover smaller ones, which spares them the atomic operations.
	minTrackedBytes = 1 << 10
)

// spaceNeeds holds the sizes, in bytes, that determine the three thresholds.
type spaceNeeds struct {
	unflushed int64 // the memtables, which bound the size of their flush
	rewrite   int64 // the largest rewrite that a purge may need
	manifest  int64 // a new manifest and its mirror, and familyBytes
	stored    int64 // all tables and live blob values
}

func (n spaceNeeds) flush() int64 { return metadataBytes + n.manifest + withMargin(n.unflushed) }

func (n spaceNeeds) purge() int64 {
	return 2*metadataBytes + n.manifest + withMargin(max(n.unflushed, n.rewrite))
}

func (n spaceNeeds) put() int64 { return n.purge() + deleteBytes }

// newSpaceNeeds returns the needs of a database on a disk with the given free space.
func newSpaceNeeds(groups memtableGroups, files *treeSizes, families int, free int64) (n spaceNeeds) {
	n.unflushed, n.stored = groups.bytes(), files.stored
	n.manifest = files.manifest + familyBytes*int64(families-1)
	n.rewrite = min(files.largestTable+files.largestBlob, maxPurgeBytes)
	if free >= ampleFreeBytes {
		n.rewrite = min(n.rewrite, n.stored/32)
	}
	return n
}

// withMargin allows for outputs that are larger than their inputs.
func withMargin(bytes int64) int64 { return bytes + bytes/8 }

// diskSpace holds the results of the last measurement, and the state of purges.
type diskSpace struct {
	compactionBudget  atomic.Int64 // bytes that compactions may write, or unlimited
	fileLimit         atomic.Int64 // size that new files should not exceed; 0 if there is no limit
	nearlyFull        atomic.Bool  // the available space is near or below needs.put
	compactionBlocked atomic.Bool  // a compaction is due, but does not fit
	claimed           atomic.Int64 // the part of compactionBudget that running compactions may use
	unwritten         atomic.Int64 // the part of claimed that they have not written yet
	admitted          atomic.Int64 // bytes of admitted writes that have not reached the memtable yet

	// deleteThreshold is set when a purge has failed to get back above needs.purge. Deletes then
	// wait again only at needs.flush plus this many bytes. If it is 0, they wait at needs.purge.
	deleteThreshold atomic.Int64

	admitMu sync.Mutex // held from a write's last measurement until it is added to admitted
	flushMu sync.Mutex // held by the writer that is freeing the WAL
	purges  purgeState // guarded by DB.mu
}

// measureSpace resizes the reserve, but reduces it only if shrink is true. It returns the available
// space and the needs as they would be after the running compactions, the admitted writes and a
// write of n bytes. The available space is unlimited if there is no limit or db is closed.
func (db *DB) measureSpace(n int64, shrink bool) (available int64, after spaceNeeds) {
	r, s := db.reserve, &db.disk
	admitted := s.admitted.Load() // first, so that a write that commits meanwhile is not missed
	groups := db.loadMemtableGroups()
	if groups == nil {
		return unlimited, after
	}
	files := db.sizes.Load() // after groups, so that a flush that ends meanwhile is not missed
	backlog := admitted      // bytes that the WAL has yet to write
	if log := db.currentWAL(); log != nil {
		backlog += log.Metrics().Backlog
	}
	free := r.free()
	if free == unlimited {
		r.writeBudget.Store(minGrowthBytes)
		r.lowSpace.Store(false)
		s.compactionBudget.Store(unlimited)
		s.fileLimit.Store(0)
		s.nearlyFull.Store(false)
		return unlimited, after
	}
	needs := newSpaceNeeds(groups, files, len(db.allFamilies()), free)
	needs.unflushed += admitted
	after = needs
	after.unflushed += n
	if n == 0 || r.held()+free-n >= after.put() {
		needs = after // otherwise the write will be rejected, and must not affect the others
	}
	target := needs.put()
	if !shrink {
		target += max(minGrowthBytes, needs.unflushed/4)
	}
	held, available := r.resize(target+backlog, shrink)
	held, available = held-backlog, available-backlog
	// Small files keep the reserve from taking a large share of a small volume.
	fileLimit := max(512<<10, available/16+needs.stored/16)
	s.fileLimit.Store(fileLimit)
	// Each byte of a write goes to the WAL and also raises the thresholds, so the writes get half
	// of the spare space. The factor 8/9 is the inverse of withMargin.
	spare, unwritten := available-needs.put(), s.unwritten.Load()
	writeBudget := min(max(held, target)-needs.put(), (spare-unwritten-n)/2, max(fileLimit-needs.unflushed, minGrowthBytes)) / 9 * 8
	r.writeBudget.Store(writeBudget)
	r.lowSpace.Store(spare-unwritten < lowSpaceBytes)
	// Leave some space for the writes that arrive during a compaction.
	s.compactionBudget.Store(available - needs.flush() - metadataBytes - max(0, 2*writeBudget, spare/4))
	s.nearlyFull.Store(spare < minGrowthBytes)
	return available - unwritten - n, after
}

// reserveSizeAtClose returns the size of the reserve for a database that is being closed, or 0 if
// it has none.
func (db *DB) reserveSizeAtClose() int64 {
	if db.readOnly {
		return 0
	}
	if available, needs := db.measureSpace(0, true); available != unlimited {
		return needs.put()
	}
	return 0
}

// limitFile returns the target size for a new file whose size would otherwise be bytes.
func (s *diskSpace) limitFile(bytes int64) int64 {
	if limit := s.fileLimit.Load(); limit > 0 {
		return min(bytes, limit)
	}
	return bytes
}

// admit returns ErrNoSpace if b does not fit on the disk. Otherwise the caller must subtract
// admitted from diskSpace.admitted once b is committed.
func (db *DB) admit(b *Batch, policy wal.Policy) (admitted int64, err error) {
	size := int64(len(b.rep))
	cost := size + entryBytes*int64(b.count)
	if policy == wal.PerWrite {
		cost += 4096 // each sync pads the WAL to a page
	}
	if db.reserve.writeBudget.Add(-cost) >= 0 {
		if size < minTrackedBytes {
			return 0, nil
		}
		db.disk.admitted.Add(size) // the next measurement renews the budget
		return size, nil
	}
	// Estimate the size of b as a table, which adds a trailer and filter bits to each operation.
	n := size + 12*int64(b.count) + 4096
	if db.admitIf(n, func(available int64, needs spaceNeeds) bool {
		return available >= needs.put() && needs.unflushed <= db.disk.limitFile(needs.unflushed)
	}) {
		db.disk.deleteThreshold.Store(0)
	} else if err := db.makeSpace(n, b.rep); err != nil {
		return 0, err
	}
	return n, nil
}

// admitIf measures the space for a write of n bytes, and admits the write if fits returns true. The
// two steps are atomic, so that concurrent writes do not count on the same space.
func (db *DB) admitIf(n int64, fits func(available int64, needs spaceNeeds) bool) bool {
	db.disk.admitMu.Lock()
	defer db.disk.admitMu.Unlock()
	if !fits(db.measureSpace(n, false)) {
		return false
	}
	db.disk.admitted.Add(n)
	return true
}

// makeSpace tries to free n bytes for the batch rep, for up to Options.MaxStall. It either admits
// the batch or returns ErrNoSpace.
func (db *DB) makeSpace(n int64, rep []byte) (err error) {
	s := &db.disk
	rangeDeletes := onlyOps(rep, ikey.KindRangeDelete)
	deletes := onlyOps(rep, ikey.KindRangeDelete, ikey.KindDelete)
	fitsPut := func(available int64, needs spaceNeeds) bool { return available >= needs.put() }
	enough, minFlush, minRatio := fitsPut, int64(64<<10), nearlyFullPurgeRatio
	if deletes {
		minFlush, minRatio = 1, 0
		enough = func(available int64, needs spaceNeeds) bool {
			threshold := s.deleteThreshold.Load()
			return available >= needs.purge() || (threshold > 0 && available >= needs.flush()+threshold)
		}
		if db.admitIf(n, enough) {
			return nil
		}
	}
	db.freeWAL(minFlush)
	if db.admitIf(n, enough) {
		return nil
	}
	// Deletes also wait for needs.put. If they resumed as soon as any space was free, they would
	// use up the space that the purge needs for its next table.
	busy := func() bool {
		return db.startPurge(minRatio, true) || s.claimed.Load() > 0 || s.admitted.Load() > 0 || db.obsolete.busy()
	}
	for deadline := time.Now().Add(db.opts.MaxStall); time.Now().Before(deadline); db.sleep(recheckInterval) {
		wasBusy := busy()
		if db.admitIf(n, fitsPut) {
			s.deleteThreshold.Store(0)
			return nil
		}
		if !wasBusy && !busy() {
			break // nothing was about to free space during the measurement
		}
	}
	db.admitIf(n, func(available int64, needs spaceNeeds) bool {
		cannotFlush := available < needs.flush() && !(rangeDeletes && available >= needs.flush()-metadataBytes/2)
		switch {
		case !deletes && available < needs.put():
			err = errorf(ErrNoSpace, "the remaining %d bytes are reserved for deletes; delete keys or free disk space: no space left on device", available+n)
		case !rangeDeletes && db.hasReaders() && (cannotFlush || db.strandsGarbage(n, available, needs)):
			err = errorf(ErrNoSpace, "open snapshots or iterators keep deleted data on the disk, and the remaining %d bytes are needed to reclaim it; "+
				"close them or free disk space: no space left on device", available+n)
		case cannotFlush:
			err = errorf(ErrNoSpace, "the deletes need %d bytes, but only %d remain; "+
				"delete fewer keys at a time, or free disk space: no space left on device", needs.flush()+n, available+n)
		case available < needs.purge(): // another purge is futile until more keys are deleted
			s.deleteThreshold.Store(max(1, available-needs.flush()-metadataBytes/2))
		default:
			s.deleteThreshold.Store(0)
		}
		return err == nil
	})
	return err
}

// hasReaders reports whether any snapshot or iterator is open.
func (db *DB) hasReaders() bool { return db.snaps.any() || db.openIterators.Load() > 0 }

// strandsGarbage reports whether point deletes of n bytes would take the space for the purge that
// must follow them. That can happen while snapshots or iterators keep the deleted data on the disk.
// Without that space, closing them would free nothing. available and needs are from measureSpace.
func (db *DB) strandsGarbage(n, available int64, needs spaceNeeds) bool {
	states, err := db.loadReadStates()
	if err != nil {
		return false
	}
	defer states.unref()
	var puts, deletes float64
	for _, t := range states.versions().Tables() {
		puts += float64(t.Stats.Entries - t.Stats.Deletes)
		deletes += float64(t.Stats.Deletes)
	}
	// A purge copies only the entries that are still live.
	needs.rewrite = int64(float64(needs.rewrite) * max(0, 1-deletes/max(1, puts)))
	pinned, _, _ := db.heldByOldStates(states)
	spare := available + pinned - needs.purge()
	return spare < 0 && spare+n >= -metadataBytes // any lower, and the purge does not fit anyway
}

// onlyOps reports whether all operations in the batch rep are of the given kinds.
func onlyOps(rep []byte, kinds ...ikey.Kind) bool {
	r, err := batch.NewReader(rep)
	for err == nil {
		op, ok, _ := r.Next() // the count in the header is not set yet
		if !ok || !slices.Contains(kinds, op.Kind) {
			return !ok
		}
	}
	return false
}

// freeWAL flushes the memtables if they hold at least minBytes, and frees the space of the WAL.
func (db *DB) freeWAL(minBytes int64) {
	db.disk.flushMu.Lock()
	defer db.disk.flushMu.Unlock()
	groups := db.loadMemtableGroups()
	if groups == nil {
		return
	}
	if groups.bytes() >= minBytes {
		_ = db.flush(db.ctx, true) // the flusher reports its own errors
	}
	if db.writable() == nil {
		db.trimWAL()
	}
	db.waitForRemovals(db.ctx)
}

// waitForRemovals blocks until the obsolete files are deleted and the holes are punched.
func (db *DB) waitForRemovals(ctx context.Context) {
	db.mu.Lock()
	defer db.mu.Unlock()
	for db.obsolete.busy() && ctx.Err() == nil {
		db.changed.Wait()
	}
}

// spaceFreed moves the space of deleted files into the reserve before another program can take it.
func (db *DB) spaceFreed() {
	if db.reserve.lowSpace.Load() || db.disk.compactionBlocked.Load() {
		db.measureSpace(0, false)
		db.schedule()
	}
}

// checkSpace is the periodic check of the disk. An idle database releases the part of its reserve
// that it does not need.
func (db *DB) checkSpace(idle bool) {
	db.measureSpace(0, idle)
	if db.disk.compactionBlocked.Load() {
		db.schedule()
	}
	if db.disk.nearlyFull.Load() {
		db.startPurge(nearlyFullPurgeRatio, false)
	} else if db.disk.compactionBlocked.Load() {
		db.startPurge(blockedPurgeRatio, false)
	}
}

// relaxBackpressure makes p ignore the compaction backlog while compactions do not fit on the disk.
// That backlog would otherwise stall the deletes that free space.
func (db *DB) relaxBackpressure(p *writeController) {
	if !db.disk.compactionBlocked.Load() {
		return
	}
	db.mu.Lock()
	defer db.mu.Unlock()
	p.debtBacklog = 0
	if db.background.compacting == 0 || db.background.compactErr != nil {
		p.runBacklog = 0
	}
}

// spaceNeeded returns the disk space that plan needs for its outputs.
func (db *DB) spaceNeeded(v *manifest.Version, plan *compaction.Plan) int64 {
	return withMargin(plan.SpaceNeeded(v, db.nowMillis()))
}

// claimSpace sets aside the disk space for plan, so that writes and other compactions do not use
// it. The caller must pass the result to useClaim.
func (db *DB) claimSpace(v *manifest.Version, plan *compaction.Plan) int64 {
	need := db.spaceNeeded(v, plan)
	db.disk.claimed.Add(need)
	db.disk.unwritten.Add(need)
	db.reserve.writeBudget.Store(0)
	return need
}

// useClaim returns a function to call with the size of each write of a compaction that has claimed
// the given bytes, and one that ends the claim.
func (s *diskSpace) useClaim(bytes int64) (wrote func(n int64), release func()) {
	var total atomic.Int64
	wrote = func(n int64) {
		sum := total.Add(n)
		s.unwritten.Add(min(sum-n, bytes) - min(sum, bytes))
	}
	return wrote, func() {
		wrote(bytes)
		s.claimed.Add(-bytes)
	}
}

// maxOversizedPlans is the number of plans that pickFitting skips before it gives up.
const maxOversizedPlans = 8

// pickFitting is like pickCompaction, but skips plans whose outputs might not fit on the disk.
// blocked reports whether one would not fit even on its own. The caller must hold db.mu.
func (f *Family) pickFitting(v *manifest.Version, busy *compaction.Reservations) (_ *compaction.Plan, blocked bool) {
	s := &f.db.disk
	budget := s.compactionBudget.Load()
	for range maxOversizedPlans {
		plan := f.pickCompaction(v, busy)
		if plan == nil || budget == unlimited {
			return plan, blocked
		}
		need := f.db.spaceNeeded(v, plan)
		if need == 0 || need <= budget-s.claimed.Load() {
			return plan, blocked
		}
		blocked = blocked || need > budget
		if busy == nil {
			busy = new(compaction.Reservations)
		}
		if !busy.Reserve(plan) {
			break
		}
		defer busy.Release(plan)
	}
	return nil, blocked
}

// removeOrphansEarly deletes the output of interrupted flushes and compactions before recovery
// writes anything. On a nearly full disk, that output may be holding the reserve's space. The
// caller must have checked the whole WAL against the manifest.
func (db *DB) removeOrphansEarly(dir *directory) {
	versions := db.set.All()
	defer versions.Unref()
	live := liveFiles(versions)
	var orphans []string
	for _, kind := range []filename.Type{filename.Table, filename.Blob} {
		for _, num := range dir.nums[kind] {
			if !live[obsoleteFile{kind, num}] {
				orphans = append(orphans, filename.Path(db.dir, kind, num))
			}
		}
	}
	// If the last process was killed, the edit that made them obsolete may not be durable yet.
	if len(orphans) == 0 || syncFile(db.fs, filename.Path(db.dir, filename.Manifest, db.set.ManifestNum())) != nil || db.fs.SyncDir(db.dir) != nil {
		return
	}
	for _, name := range orphans {
		_ = db.fs.Remove(name) // removeOrphans tries again
	}
}
