package engine

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cambiumdb/cambium/internal/lsm/batch"
	"github.com/cambiumdb/cambium/internal/lsm/ikey"
	"github.com/cambiumdb/cambium/internal/lsm/pacing"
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
//  3. needs.flush: below it, the memtables could not be flushed, so deletes are rejected too. Range
//     deletes can free whole tables, and may therefore go metadataBytes/2 lower. If the flush does
//     not fit anyway, deletes continue.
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
	// With at least ampleFreeBytes free, the reserve holds at most baseReserveBytes plus 1/8 of
	// the live data, and only a quarter of that share is for rewrites.
	ampleFreeBytes   = 2 << 30
	baseReserveBytes = 16 << 20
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

	maxReserve int64 // the most that the reserve file may hold of these needs
}

func (n spaceNeeds) flush() int64 { return metadataBytes + n.manifest + withMargin(n.unflushed) }

func (n spaceNeeds) purge() int64 {
	return 2*metadataBytes + n.manifest + withMargin(max(n.unflushed, n.rewrite))
}

func (n spaceNeeds) put() int64 { return n.purge() + deleteBytes }

// onlyDeletesFit reports whether deletes of the given size fit in the WAL, while the memtables
// would not fit even without them (see checkFlushFits). Rejecting the deletes then protects
// nothing, and they may make the flush small enough.
func (n spaceNeeds) onlyDeletesFit(available, deletes int64) bool {
	n.unflushed -= deletes
	return available >= deleteBytes && available+deletes < n.flush()-deleteBytes
}

// spaceUsage describes the data of a database.
type spaceUsage struct {
	files      treeSizes
	garbage    int64 // the part of files.stored that is known to be reclaimable
	families   int
	memtables  int64 // bytes
	walBacklog int64 // bytes that the WAL has yet to write
}

// needs returns the needs of a database on a disk with the given free space.
func (u spaceUsage) needs(free int64) spaceNeeds {
	n := spaceNeeds{unflushed: u.memtables, stored: u.files.stored, maxReserve: unlimited}
	n.manifest = u.files.manifest + familyBytes*int64(u.families-1)
	n.rewrite = min(u.files.largestTable+u.files.largestBlob, maxPurgeBytes)
	if free >= ampleFreeBytes {
		n.rewrite = min(n.rewrite, n.stored/32)
		n.maxReserve = baseReserveBytes + max(0, n.stored-u.garbage)/8
	}
	return n
}

// withMargin allows for outputs that are larger than their inputs.
func withMargin(bytes int64) int64 { return bytes + bytes/8 }

// spaceUser is the database whose space a diskSpace accounts for.
type spaceUser interface {
	spaceUsage() (_ spaceUsage, open bool)
	// readerUsage returns nil unless a snapshot or an iterator is open.
	readerUsage() *readerUsage
	// freeWAL flushes the memtables if they hold at least minBytes, and frees the space of the WAL.
	freeWAL(minBytes int64)
	startPurge(minRatio float64, waiting bool) (running bool)
	removingFiles() bool
}

// diskSpace divides the available space among writes, compactions and the reserve. It is safe for
// concurrent use.
type diskSpace struct {
	reserve  *reserveFS
	user     spaceUser
	maxStall time.Duration // limits the wait of a write for space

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
}

// measure resizes the reserve, and reduces it to the needs if shrink is true. It returns the
// available space and the needs as they would be after the running compactions, the admitted writes
// and a write of n bytes. The available space is unlimited if there is no limit or no open user.
func (s *diskSpace) measure(n int64, shrink bool) (available int64, after spaceNeeds) {
	r := s.reserve
	admitted := s.admitted.Load() // first, so that a write that commits meanwhile is not missed
	usage, open := s.user.spaceUsage()
	if !open {
		return unlimited, after
	}
	backlog := admitted + usage.walBacklog
	free := r.free()
	if free == unlimited {
		r.writeBudget.Store(minGrowthBytes)
		r.lowSpace.Store(false)
		s.compactionBudget.Store(unlimited)
		s.fileLimit.Store(0)
		s.nearlyFull.Store(false)
		return unlimited, after
	}
	needs := usage.needs(free)
	needs.unflushed += admitted
	after = needs
	after.unflushed += n
	if n == 0 || r.held()+free-n >= after.put() {
		needs = after // otherwise the write will be rejected, and must not affect the others
	}
	target := needs.put()
	limit := needs.maxReserve
	if shrink {
		limit = min(limit, target+backlog)
	} else {
		target += max(minGrowthBytes, needs.unflushed/4)
	}
	held, available := r.resize(target+backlog, limit)
	held -= backlog
	available -= backlog
	// Small files keep the reserve from taking a large share of a small volume.
	fileLimit := max(512<<10, available/16+needs.stored/16)
	s.fileLimit.Store(fileLimit)
	// Each byte of a write goes to the WAL and also raises the thresholds, so the writes get half
	// of the spare space. The factor 8/9 is the inverse of withMargin.
	spare := available - needs.put()
	unwritten := s.unwritten.Load()
	writeBudget := min(max(held, target)-needs.put(), (spare-unwritten-n)/2, max(fileLimit-needs.unflushed, minGrowthBytes)) / 9 * 8
	r.writeBudget.Store(writeBudget)
	r.lowSpace.Store(spare-unwritten < lowSpaceBytes)
	// Leave some space for the writes that arrive during a compaction.
	s.compactionBudget.Store(available - needs.flush() - metadataBytes - max(0, 2*writeBudget, spare/4))
	s.nearlyFull.Store(spare < minGrowthBytes)
	return available - unwritten - n, after
}

// limitFile returns the target size for a new file whose size would otherwise be bytes.
func (s *diskSpace) limitFile(bytes int64) int64 {
	if limit := s.fileLimit.Load(); limit > 0 {
		return min(bytes, limit)
	}
	return bytes
}

// admit returns ErrNoSpace if the batch rep, which has count operations, does not fit on the disk.
// Otherwise the caller must pass admitted to endWrite once the batch is committed.
func (s *diskSpace) admit(ctx context.Context, rep []byte, count int64, policy wal.Policy) (admitted int64, err error) {
	size := int64(len(rep))
	cost := size + entryBytes*count
	if policy == wal.PerWrite {
		cost += 4096 // each sync pads the WAL to a page
	}
	if s.reserve.writeBudget.Add(-cost) >= 0 {
		if size < minTrackedBytes {
			return 0, nil
		}
		s.admitted.Add(size) // the next measurement renews the budget
		return size, nil
	}
	// Estimate the size of rep as a table, which adds a trailer and filter bits to each operation.
	n := size + 12*count + 4096
	if s.admitIf(n, func(available int64, needs spaceNeeds) bool {
		return available >= needs.put() && needs.unflushed <= s.limitFile(needs.unflushed)
	}) {
		s.deleteThreshold.Store(0)
	} else if err := s.makeSpace(ctx, n, rep); err != nil {
		return 0, err
	}
	return n, nil
}

func (s *diskSpace) endWrite(admitted int64) { s.admitted.Add(-admitted) }

// admitIf measures the space for a write of n bytes, and admits the write if fits returns true. The
// two steps are atomic, so that concurrent writes do not count on the same space.
func (s *diskSpace) admitIf(n int64, fits func(available int64, needs spaceNeeds) bool) bool {
	s.admitMu.Lock()
	defer s.admitMu.Unlock()
	if !fits(s.measure(n, false)) {
		return false
	}
	s.admitted.Add(n)
	return true
}

// makeSpace tries to free n bytes for the batch rep, for up to maxStall. It either admits
// the batch or returns ErrNoSpace.
func (s *diskSpace) makeSpace(ctx context.Context, n int64, rep []byte) (err error) {
	rangeDeletes := onlyOps(rep, ikey.KindRangeDelete)
	deletes := onlyOps(rep, ikey.KindRangeDelete, ikey.KindDelete)
	fitsPut := func(available int64, needs spaceNeeds) bool { return available >= needs.put() }
	enough, minFlush, minRatio := fitsPut, int64(64<<10), nearlyFullPurgeRatio
	if deletes {
		minFlush, minRatio = 1, 0
		enough = func(available int64, needs spaceNeeds) bool {
			threshold := s.deleteThreshold.Load()
			fitsWithoutPurge := available >= needs.flush()+threshold || needs.onlyDeletesFit(available, n)
			return available >= needs.purge() || (threshold > 0 && fitsWithoutPurge)
		}
		if s.admitIf(n, enough) {
			return nil
		}
	}
	s.user.freeWAL(minFlush)
	if s.admitIf(n, enough) {
		return nil
	}
	// Deletes also wait for needs.put. If they resumed as soon as any space was free, they would
	// use up the space that the purge needs for its next table.
	busy := func() bool {
		return s.user.startPurge(minRatio, true) || s.claimed.Load() > 0 || s.admitted.Load() > 0 || s.user.removingFiles()
	}
	for deadline := time.Now().Add(s.maxStall); ctx.Err() == nil && time.Now().Before(deadline); _ = pacing.Sleep(ctx, recheckInterval) {
		wasBusy := busy()
		if s.admitIf(n, fitsPut) {
			s.deleteThreshold.Store(0)
			return nil
		}
		if !wasBusy && !busy() {
			break // nothing was about to free space during the measurement
		}
	}
	s.admitIf(n, func(available int64, needs spaceNeeds) bool {
		usable := available
		if rangeDeletes {
			usable += metadataBytes / 2
		}
		cannotFlush := usable < needs.flush() && !needs.onlyDeletesFit(usable, n)
		var readers *readerUsage
		if !rangeDeletes && (deletes || available >= needs.put()) { // a rejected put must not pay for a pass over all tables
			readers = s.user.readerUsage()
		}
		switch {
		case !deletes && available < needs.put():
			err = errorf(ErrNoSpace, "the remaining %d bytes are reserved for deletes; delete keys or free disk space: no space left on device", available+n)
		case readers != nil && (cannotFlush || readers.strandsGarbage(n, available, needs)):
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

// noteFreed runs after files were deleted. If space is short, it refills the reserve before another
// program can take the space, and returns true.
func (s *diskSpace) noteFreed() (wasShort bool) {
	wasShort = s.reserve.lowSpace.Load() || s.compactionBlocked.Load()
	if wasShort {
		s.measure(0, false)
	}
	return wasShort
}

// readerUsage describes the space that closing all snapshots and iterators would make reclaimable.
type readerUsage struct {
	pinned    int64   // bytes of obsolete files
	liveShare float64 // the share of the tables' entries that a purge would have to copy
}

// strandsGarbage reports whether point deletes of n bytes would take the space for the purge that
// must follow them. That can happen while snapshots or iterators keep the deleted data on the disk.
// Without that space, closing them would free nothing. available and needs are from measure.
func (u *readerUsage) strandsGarbage(n, available int64, needs spaceNeeds) bool {
	needs.rewrite = int64(float64(needs.rewrite) * u.liveShare)
	spare := available + u.pinned - needs.purge()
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

// limited reports whether the file system has a limit.
func (s *diskSpace) limited() bool { return s.compactionBudget.Load() != unlimited }

// fits reports whether a compaction may write need bytes now, and whether it could if it ran alone.
func (s *diskSpace) fits(need int64) (now, alone bool) {
	budget := s.compactionBudget.Load()
	return need <= max(0, budget-s.claimed.Load()), need <= max(0, budget)
}

// room returns the largest input of a compaction that fits if it runs alone.
func (s *diskSpace) room() int64 { return max(0, s.compactionBudget.Load()) / 9 * 8 }

// purgeBudget returns the bytes that a purge may write. It exceeds the budget of other compactions
// by metadataBytes, so that a purge still fits when deletes reach needs.purge. It leaves no space
// for a flush that does not fit anyway.
func (s *diskSpace) purgeBudget() int64 {
	if available, needs := s.measure(0, false); needs.onlyDeletesFit(available, 0) {
		return available - needs.manifest - metadataBytes - deleteBytes
	}
	return min(s.compactionBudget.Load(), unlimited/2) + metadataBytes - s.claimed.Load()
}

// claim sets aside space for a compaction, so that writes and other compactions do not use it. The
// compaction must call useClaim.
func (s *diskSpace) claim(bytes int64) {
	s.claimed.Add(bytes)
	s.unwritten.Add(bytes)
	s.reserve.writeBudget.Store(0)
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
