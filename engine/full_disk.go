package engine

import (
	"context"
	"errors"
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
//  1. A put that would go below needs.put waits for a flush, which frees the WAL, and for a purge
//     (see purge.go). If they free too little, it is rejected. Deletes continue.
//  2. Below needs.purge, the largest table could no longer be rewritten. The delete that reaches
//     this threshold waits in the same way, but then continues.
//  3. Below needs.flush, the memtables could no longer be flushed, by this DB or by the next Open.
//     Only range deletes, which can free whole tables, may use half of its margin.
//
// A compaction starts only if its whole output fits. If a plan does not, the database is starved,
// and purges reclaim the space instead. There is no state to leave when space returns: the next
// write measures it and refills the reserve.

const (
	// metadataBytes covers small files and the rounding of file sizes to blocks.
	metadataBytes = 128 << 10
	// deleteBytes is the space for deletes between two purges.
	deleteBytes = 256 << 10
	// minGrowthBytes is the least number of bytes by which the reserve stays ahead of the puts.
	minGrowthBytes = 256 << 10
	// maxPurgeBytes limits the part of the reserve that is held for rewriting files.
	maxPurgeBytes = 512 << 20
	// With roomyBytes of free space, the reserve holds at most 1/32 of the database for rewrites.
	roomyBytes = 2 << 30
	// With less than tightBytes to spare, the WAL is not preallocated.
	tightBytes = 32 << 20
	// entryBytes bounds the space that a memtable or a table adds to an operation of a batch.
	entryBytes = 64
)

// spaceNeeds holds the sizes, in bytes, from which the thresholds for the available space follow.
type spaceNeeds struct {
	unflushed int64 // the memtables, which bound the size of their flush
	rewrite   int64 // the largest rewrite that a purge may need
	manifest  int64 // a new manifest and its mirror
	stored    int64 // all tables and live blob values
}

func (n spaceNeeds) flush() int64 { return metadataBytes + n.manifest + withMargin(n.unflushed) }

func (n spaceNeeds) purge() int64 {
	return 2*metadataBytes + n.manifest + withMargin(max(n.unflushed, n.rewrite))
}

func (n spaceNeeds) put() int64 { return n.purge() + deleteBytes }

// newSpaceNeeds returns the needs of rs on a disk with the given free space.
func newSpaceNeeds(rs *readState, free int64) (n spaceNeeds) {
	n.unflushed = unflushedBytes(rs)
	var largestTable, largestBlob int64
	for _, level := range rs.version.Levels {
		for _, t := range level {
			n.stored += int64(t.Size)
			n.manifest += 2 * int64(64+t.Smallest.Len()+t.Largest.Len())
			largestTable = max(largestTable, int64(t.Size))
		}
	}
	for _, b := range rs.version.Blobs {
		n.stored += int64(b.Bytes - b.GarbageBytes)
		n.manifest += 64
		largestBlob = max(largestBlob, int64(b.Bytes-b.GarbageBytes))
	}
	if n.rewrite = min(largestTable+largestBlob, maxPurgeBytes); free >= roomyBytes {
		n.rewrite = min(n.rewrite, n.stored/32)
	}
	return n
}

// withMargin allows for outputs that are larger than their inputs.
func withMargin(bytes int64) int64 { return bytes + bytes/8 }

// diskSpace holds the results of the last measurement, and the state of purges.
type diskSpace struct {
	room      atomic.Int64 // bytes that compactions may write; unlimited if there is no limit
	fileLimit atomic.Int64 // size that new files should not exceed; 0 if there is no limit
	short     atomic.Bool  // the available space is near or below needs.put
	starved   atomic.Bool  // a compaction is due, but does not fit
	claimed   atomic.Int64 // bytes of room that running compactions may use
	unwritten atomic.Int64 // the part of claimed that they have not written yet
	admitted  atomic.Int64 // bytes of measured writes that have not reached the memtable yet
	mark      atomic.Int64 // space above needs.flush at which deletes wait next; 0 for needs.purge

	flushMu sync.Mutex // held by the writer that is freeing the WAL
	purges  purgeState // guarded by DB.mu
}

// measureSpace resizes the reserve, but reduces it only if shrink is true. It returns the available
// space and the needs as they would be after the running compactions and a write of n bytes. The
// available space is unlimited if there is no limit or db is closed.
func (db *DB) measureSpace(n int64, shrink bool) (available int64, after spaceNeeds) {
	r, s := db.reserve, &db.disk
	rs, err := db.loadReadState()
	if err != nil {
		return unlimited, after
	}
	defer rs.unref()
	backlog := int64(0) // bytes that the WAL has accepted but not written
	if log := db.currentWAL(); log != nil {
		backlog = log.Metrics().Backlog
	}
	free := r.free()
	if free == unlimited {
		r.credit.Store(minGrowthBytes)
		r.tight.Store(false)
		s.room.Store(unlimited)
		s.fileLimit.Store(0)
		s.short.Store(false)
		return unlimited, after
	}
	needs := newSpaceNeeds(rs, free)
	needs.unflushed += s.admitted.Load()
	after = needs
	if after.unflushed += n; n == 0 || r.held()+free-n >= after.put() {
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
	// Each byte of a write goes to the WAL and also raises the thresholds.
	spare, unwritten := available-needs.put(), s.unwritten.Load()
	credit := min(max(held, target)-needs.put(), (spare-unwritten-n)/2, max(fileLimit-needs.unflushed, minGrowthBytes)) / 9 * 8
	r.credit.Store(credit)
	r.tight.Store(spare-unwritten < tightBytes)
	// Leave some space for the writes that arrive during a compaction.
	s.room.Store(available - needs.flush() - metadataBytes - max(0, 2*credit, spare/4))
	s.short.Store(spare < minGrowthBytes)
	return available - unwritten - n, after
}

// reserveAtRest returns the size of the reserve for a database that is being closed, or 0 if it has
// none.
func (db *DB) reserveAtRest() int64 {
	if db.readOnly {
		return 0
	}
	if available, needs := db.measureSpace(0, true); available != unlimited {
		return needs.put()
	}
	return 0
}

// unflushedBytes returns the size of the memtables of rs.
func unflushedBytes(rs *readState) (n int64) {
	if !rs.mem.Empty() {
		n = rs.mem.Bytes()
	}
	for _, m := range rs.immutable {
		n += m.Bytes()
	}
	return n
}

// limitFile returns the target size for a new file whose size would otherwise be bytes.
func (s *diskSpace) limitFile(bytes int64) int64 {
	if limit := s.fileLimit.Load(); limit > 0 {
		return min(bytes, limit)
	}
	return bytes
}

// admit returns ErrNoSpace unless the disk has room for b. Otherwise the caller must subtract
// measured from diskSpace.admitted once b is committed.
func (db *DB) admit(b *Batch, policy wal.Policy) (measured int64, err error) {
	cost := int64(len(b.rep)) + entryBytes*int64(b.count)
	if policy == wal.PerWrite {
		cost += 4096 // each sync pads the WAL to a page
	}
	if db.reserve.credit.Add(-cost) >= 0 {
		return 0, nil
	}
	// Compared with a table, the batch lacks only the trailers and the filter.
	n := int64(len(b.rep)) + 12*int64(b.count) + 4096
	available, needs := db.measureSpace(n, false)
	if available < needs.put() || needs.unflushed > db.disk.limitFile(needs.unflushed) {
		if err := db.makeSpace(n, b.rep); err != nil {
			return 0, err
		}
	} else {
		db.disk.mark.Store(0)
	}
	db.disk.admitted.Add(n)
	return n, nil
}

// makeSpace tries to free n bytes for the batch rep, for up to Options.MaxStall. It returns
// ErrNoSpace if the batch must be rejected.
func (db *DB) makeSpace(n int64, rep []byte) error {
	s := &db.disk
	lastResort := onlyOps(rep, ikey.KindRangeDelete)
	deletes := onlyOps(rep, ikey.KindRangeDelete, ikey.KindDelete)
	available, needs := db.measureSpace(n, false)
	enough := func() bool {
		if !deletes {
			return available >= needs.put()
		}
		mark := s.mark.Load()
		return available >= needs.purge() || mark > 0 && available >= needs.flush()+mark
	}
	minFlush, minRatio := int64(64<<10), shortPurgeRatio
	if deletes {
		minFlush, minRatio = 1, 0
	}
	if deletes && enough() {
		return nil
	}
	db.freeWAL(minFlush)
	if available, needs = db.measureSpace(n, false); enough() {
		return nil
	}
	// Deletes that resumed at the first free byte would outrun the purge and take its room.
	deadline := time.Now().Add(db.opts.MaxStall)
	busy := func() bool {
		return db.startPurge(minRatio, true) || s.claimed.Load() > 0 || s.admitted.Load() > 0 || db.obsolete.busy()
	}
	for available < needs.put() && time.Now().Before(deadline) {
		wasBusy := busy()
		if available, needs = db.measureSpace(n, false); !wasBusy && !busy() {
			break // nothing was about to free space during the measurement
		}
		db.sleep(recheckInterval)
	}
	switch {
	case !deletes && !enough():
		return errorf(ErrNoSpace, "the remaining %d bytes are reserved for deletes; delete keys or free disk space: no space left on device", available+n)
	case available < needs.flush() && !(lastResort && available >= needs.flush()-metadataBytes/2):
		return errorf(ErrNoSpace, "the deletes need %d bytes, but only %d remain; delete fewer keys at a time, or free disk space: no space left on device", needs.flush()+n, available+n)
	}
	if s.mark.Store(0); available < needs.purge() { // another purge is futile until more keys are deleted
		s.mark.Store(max(1, available-needs.flush()-metadataBytes/2))
	}
	return nil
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
	rs, err := db.loadReadState()
	if err != nil {
		return
	}
	unflushed := unflushedBytes(rs)
	rs.unref()
	if unflushed >= minBytes {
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
	if db.reserve.tight.Load() || db.disk.starved.Load() {
		db.measureSpace(0, false)
		db.schedule()
	}
}

// tendSpace is the periodic check of the disk. An idle database gives up the part of its reserve
// that it does not need.
func (db *DB) tendSpace(idle bool) {
	db.measureSpace(0, idle)
	if db.disk.starved.Load() {
		db.schedule()
	}
	if db.disk.short.Load() {
		db.startPurge(shortPurgeRatio, false)
	} else if db.disk.starved.Load() {
		db.startPurge(starvedPurgeRatio, false)
	}
}

// relaxBackpressure removes from p the backlog that compactions have no space to work off. It would
// otherwise block the deletes that make that space.
func (db *DB) relaxBackpressure(p *writeController) {
	if !db.disk.starved.Load() {
		return
	}
	db.mu.Lock()
	defer db.mu.Unlock()
	if p.debtBacklog = 0; db.background.compacting == 0 || db.background.compactErr != nil {
		p.runBacklog = 0
	}
}

// spaceNeeded returns the room that plan needs.
func (db *DB) spaceNeeded(v *manifest.Version, plan *compaction.Plan) int64 {
	return withMargin(plan.SpaceNeeded(v, db.nowMillis()))
}

// claimSpace keeps writes and other compactions from counting on the room for plan. The caller must
// pass the result to useClaim.
func (db *DB) claimSpace(v *manifest.Version, plan *compaction.Plan) int64 {
	need := db.spaceNeeded(v, plan)
	db.disk.claimed.Add(need)
	db.disk.unwritten.Add(need)
	db.reserve.credit.Store(0)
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

// pickFitting is like pickCompaction, but skips plans whose outputs might not fit on the disk. The
// caller must hold db.mu.
func (db *DB) pickFitting(v *manifest.Version, busy *compaction.Reservations) *compaction.Plan {
	s := &db.disk
	room := s.room.Load()
	// A quota shows only as a failed write.
	starved := room != unlimited && errors.Is(db.background.compactErr, ErrNoSpace)
	defer func() { s.starved.Store(starved) }()
	for range maxOversizedPlans {
		plan := db.pickCompaction(v, busy)
		if plan == nil || room == unlimited {
			return plan
		}
		need := db.spaceNeeded(v, plan)
		if need == 0 || need <= room-s.claimed.Load() {
			return plan
		}
		starved = starved || need > room
		if busy == nil {
			busy = new(compaction.Reservations)
		}
		if !busy.Reserve(plan) {
			break
		}
		defer busy.Release(plan)
	}
	return nil
}

// removeOrphansEarly deletes the output of interrupted flushes and compactions before recovery
// writes anything, if the disk is nearly full. That output may be holding the reserve's space.
func (db *DB) removeOrphansEarly(dir *directory) {
	if db.reserve.free() >= db.opts.MemoryBudget {
		return
	}
	v := db.set.Current()
	defer v.Unref()
	live := map[uint64]bool{}
	for _, level := range v.Levels {
		for _, t := range level {
			live[t.Num] = true
		}
	}
	var orphans []string
	for _, kind := range []filename.Type{filename.Table, filename.Blob} {
		for _, num := range dir.nums[kind] {
			if !live[num] && v.Blobs[num] == nil {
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
