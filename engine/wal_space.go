package engine

import (
	"cmp"
	"context"
	"math/rand/v2"
	"slices"
	"sync"

	"github.com/cambiumdb/cambium/internal/lsm/batch"
	"github.com/cambiumdb/cambium/internal/lsm/diskspace"
	"github.com/cambiumdb/cambium/internal/lsm/entity"
	"github.com/cambiumdb/cambium/internal/lsm/ikey"
	"github.com/cambiumdb/cambium/wal"
)

// The size of the WAL.
//
// Only a flush frees WAL segments, and full memtables alone cause too few. Each sync takes a
// page however little it holds, and the last writes of a burst never fill their memtable. So:
//
//  1. The write path limits the WAL to a multiple of the memtables plus maxWALExcess. At that limit
//     it starts a new segment and a flush.
//  2. maintenanceLoop flushes a WAL that exceeds its allowance. The more of it is padding and
//     garbage, the sooner that happens. Under a light load, the loop also frees the space that was
//     held for a heavier one.
//  3. Close flushes unless the WAL is small.
//
// The new tables can be tiny. The leveled policy keeps them from rewriting the base level.
const (
	maxWALExcess = 16 << 20
	// stopWALExcess is the excess of the immutable memtables at which writes wait for their flush.
	stopWALExcess = 4 * maxWALExcess
	// A WAL below smallWAL does not age and survives Close, because replaying it is cheap.
	smallWAL = 4 << 20
	// The ages are in ticks. Heavy writes fill the memtables before minWALAge.
	minWALAge = 5
	midWALAge = 40
	maxWALAge = 150
	// A tick's load is light if it writes less than lightWALBytes to the WAL.
	lightWALBytes = 1 << 20
)

// walSpace keeps the WAL small, by steps 1 and 2 above.
type walSpace struct {
	db      *DB
	history walHistory // only maintenanceLoop uses it
}

// measureExcess records the bytes of the current segment beyond its limit. The limit is twice the
// size of its memtables, and up to four times in a large database, where early flushes cause more
// compaction. The caller must hold queue.stageMu.
func (w *walSpace) measureExcess() {
	db := w.db
	limit := 2 * db.mem.Bytes()
	limit += min(limit, db.families.sizes.Load().Stored/4)
	db.mem.walExcess.Store(max(0, db.wal.CurrentBytes()-limit))
}

func (gs memtableGroups) walExcess() (n int64) {
	for _, g := range gs {
		n += g.walExcess.Load()
	}
	return n
}

// walUsage holds the sizes, in bytes, that determine whether the WAL should shrink.
type walUsage struct {
	wal.Space
	memtables int64
	stored    int64 // tables and live blob values
}

func (w *walSpace) usage() walUsage {
	db := w.db
	return walUsage{db.currentWAL().Space(), db.loadMemtableGroups().bytes(), db.families.sizes.Load().Stored}
}

// unflushed returns the bytes that Open would replay. A compressed WAL counts as its contents.
func (u walUsage) unflushed() int64 { return max(u.Live, u.memtables) }

// allowance returns the unflushed bytes that may stay indefinitely.
func (u walUsage) allowance() int64 { return min(8<<20+u.stored/100, 32<<20) }

// worthFlushing weighs a flush. Its cost is the part of the memtables that is not
// garbage, and its benefit is the rest of the WAL.
func (u walUsage) worthFlushing(age int, garbage func() int64) bool {
	if u.unflushed() <= u.allowance() || age < minWALAge {
		return false
	}
	cost := u.memtables - garbage()
	benefit := u.unflushed() - cost
	return benefit > 2*cost || (age >= midWALAge && benefit > cost/4) || age >= maxWALAge
}

// oversized reports whether the WAL has more spare space than a light load needs. Such a load
// alternates between two files, each of which grows a little beyond the allowance.
func (u walUsage) oversized() bool {
	return u.Spare > u.allowance()/2 && u.Live+u.Spare > 2*u.allowance()+smallWAL
}

// walHistory is the state that maintenanceLoop keeps about the WAL.
type walHistory struct {
	oldest     uint64 // first segment that is not flushed
	age        int    // ticks since oldest changed or the WAL was last small
	written    uint64 // wal.Metrics.Bytes at the last tick
	lightTicks int    // consecutive ticks with a light load
}

func (h *walHistory) tick(u walUsage, oldest, written uint64) {
	h.age++
	if oldest != h.oldest || u.unflushed() < smallWAL {
		h.age = 0
	}
	h.lightTicks++
	if written-h.written >= lightWALBytes {
		h.lightTicks = 0
	}
	h.oldest = oldest
	h.written = written
}

// shrink is step 2 above. It leaves the reporting of errors to the WAL's error handler.
func (w *walSpace) shrink() {
	db := w.db
	h := &w.history
	log := db.currentWAL()
	u := w.usage()
	h.tick(u, log.Segments()[0], log.Metrics().Bytes)
	if u.worthFlushing(h.age, db.memtableGarbage) {
		db.tryStartFlush()
	}
	if h.lightTicks < idleTicks || !u.oversized() {
		return
	}
	if !db.queue.stageMu.TryLock() { // a write that holds it may be stalled
		return
	}
	defer db.queue.stageMu.Unlock()
	if err := db.wal.Flush(); err == nil { // Trim keeps a backlog file with unwritten records
		w.trimLocked()
	}
}

// trim frees the WAL's preallocated space and its recycled segments.
func (w *walSpace) trim() {
	w.db.queue.stageMu.Lock() // prevents writes to the WAL and its replacement
	defer w.db.queue.stageMu.Unlock()
	w.trimLocked()
}

func (w *walSpace) trimLocked() {
	if err := w.db.wal.Trim(); err != nil {
		w.db.log.Warn("cannot free the preallocated space of the WAL", "err", err)
	}
}

// closeWAL makes the acknowledged writes durable for Close. If the WAL has failed or is not small,
// it flushes the memtables too. Either the WAL or the flush has to succeed.
func (db *DB) closeWAL() error {
	db.queue.stageMu.Lock()
	defer db.queue.stageMu.Unlock()
	small := db.walSpace.usage().unflushed() < smallWAL
	// The handler also has a cause if a failed ingest could not be rolled back yet.
	logErr := cmp.Or(db.wal.Close(), db.walErrors.cause())
	if logErr == nil && small {
		return nil
	}
	if err := db.resume(context.Background()); err != nil {
		db.log.Warn("cannot flush the memtables; the next open will replay the WAL", "err", err)
		if logErr == nil && db.set.InDoubt() { // the next open would report a torn edit as lost data
			return db.recoverManifestWrite()
		}
		return logErr
	}
	return db.wal.Close()
}

// memtableSampleBytes is the mean distance between two samples of a memtable.
const memtableSampleBytes = 256 << 10

// memtableSamples holds keys that were chosen in proportion to the size of their entries. Each
// sample therefore stands for the same share of the memtable, even if values differ widely in size.
type memtableSamples struct {
	// Only the writer uses these fields.
	untilNext int64 // bytes
	random    rand.PCG

	mu   sync.Mutex // guards keys, which only grows
	keys []ikey.Key
}

func (s *memtableSamples) observe(op batch.Op, seq uint64) {
	s.untilNext -= int64(len(op.Key)+len(op.Value)) + diskspace.EntryBytes
	for s.untilNext < 0 {
		// A fixed distance could coincide with the period of the workload.
		s.untilNext += int64(s.random.Uint64() % (2 * memtableSampleBytes))
		s.mu.Lock()
		s.keys = append(s.keys, ikey.Make(slices.Clone(op.Key), seq, op.Kind))
		s.mu.Unlock()
	}
}

func (s *memtableSamples) load() []ikey.Key {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.keys
}

// memtableGarbage estimates the bytes of the memtables that a flush would not write. It ignores
// snapshots, since too high an estimate only starts a flush sooner.
func (db *DB) memtableGarbage() int64 {
	defer db.panicked.recoverAfter()
	garbage := db.loadMemtableGroups().bytes() // includes dropped families
	for _, f := range db.families.all() {
		garbage -= f.liveMemtableBytes()
	}
	return max(0, garbage)
}

func (f *Family) liveMemtableBytes() (live int64) {
	rs, err := f.loadReadState()
	if err != nil {
		return 0
	}
	defer rs.unref()
	now := int64(f.db.nowMillis())
	for m := range rs.memtables() {
		keys := m.samples.load()
		if len(keys) == 0 { // range tombstones are not sampled
			live += m.Bytes()
		}
		for _, k := range keys {
			if rs.survivesFlush(k, now) {
				live += m.Bytes() / int64(len(keys))
			}
		}
	}
	return live
}

// survivesFlush reports whether the memtable entry k is neither overwritten, deleted nor expired.
func (rs *readState) survivesFlush(k ikey.Key, nowMillis int64) bool {
	for m := range rs.memtables() {
		if seq, ok := m.RangeDels().Cover(k.User, ikey.MaxSeq); ok && seq > k.Seq() {
			return false
		}
		newest, value, ok := m.Get(k.User, ikey.MaxSeq)
		switch {
		case !ok:
			continue
		case newest.Seq() > k.Seq():
			return newest.Kind() == ikey.KindMerge
		case newest.Kind() == ikey.KindEntity:
			e, err := entity.Decode(value)
			return err != nil || !e.Expired(nowMillis)
		}
		break
	}
	return true
}
