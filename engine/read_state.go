package engine

import (
	"cmp"
	"iter"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/cambiumdb/cambium/compaction"
	"github.com/cambiumdb/cambium/internal/lsm/diskspace"
	"github.com/cambiumdb/cambium/internal/lsm/manifest"
	"github.com/cambiumdb/cambium/internal/lsm/pacing"
)

// The read path.
//
// Reads take no lock that a writer, a flush or a compaction holds for long. They search an
// unchanging readState and ignore every entry that is newer than their sequence number.
//
//	           +----------+   +-----------+   +-----------+   +----+       +----+
//	readState: |  active  |-->| immutable |-->| L0 tables |-->| L1 |-> ... | L6 |
//	           | memtable |   | memtables |   |           |   |    |       |    |
//	           +----------+   +-----------+   +-----------+   +----+       +----+
//	            newest                                                     oldest
//
//	in a table: Bloom filter -> index -> data block (cache or disk) -> blob file
//
//  1. Reference the current readState (loadReadStateAndSeq). This keeps its memtables and files
//     alive until the read ends.
//  2. Load visibleSeq, or use the sequence number of the snapshot.
//  3. A point lookup (type lookup) searches the memtables and tables from newest to oldest, and
//     stops at the first visible entry or range tombstone for its key. An Iterator merges all of
//     them and takes the newest visible entry of each key. After a merge operand, both continue
//     with the older entries of the key, and then apply the merge operator.
//  4. Interpret the entry (storedValue.decode). A tombstone or an expired value means that the
//     key is absent. A blob reference is followed into its blob file.
//  5. Release the readState. Files that no version refers to any more are then deleted in the
//     background.
//
// Invariants:
//
//   - For any one key, the entries in a newer memtable or table have higher sequence numbers than
//     those in an older one. That is why a lookup can stop at its first hit that is not a
//     merge operand.
//   - Step 1 comes before step 2. A flush or compaction drops only entries that are invisible at
//     visibleSeq and at every snapshot. In the opposite order, a reader could get a readState from
//     which the version that it needs has already been dropped.
//   - A writer adds entries to the active memtable before it advances visibleSeq, so a reader never
//     sees part of a batch.
//   - No readState has an entry both in a memtable and in a table, because a merge operand would
//     then be applied twice. DB.installMu ensures this.

// readState is a reference-counted, unchanging set of the memtables and the version (the tables and
// blob files) that a read of one column family searches.
type readState struct {
	family     *Family
	mem        *memTable
	immutable  []*memTable // newest first
	version    *manifest.Version
	cacheEpoch uint64 // see Family.invalidateReadCaches

	debtOnce  sync.Once // guards debtBytes
	debtBytes int64

	spaceOnce    sync.Once // guards spaceBacklog
	spaceBacklog float64

	refs atomic.Int64 // never rises again once it reaches 0

	rangeDelOnce   sync.Once // guards rangeDelLevels
	rangeDelLevels [manifest.NumLevels][]*manifest.Table
}

// newReadState returns a read state with one reference, which belongs to the caller. It adds a
// reference to each memtable and to version. The caller must hold db.mu.
func (f *Family) newReadState(version *manifest.Version) *readState {
	f.db.liveReadStates.Add(1)
	rs := &readState{family: f, mem: f.mem, immutable: slices.Clone(f.immutable), version: version, cacheEpoch: f.cacheEpoch}
	rs.refs.Store(1)
	for m := range rs.memtables() {
		m.Ref()
	}
	version.Ref()
	return rs
}

func (rs *readState) tryRef() bool {
	for {
		n := rs.refs.Load()
		if n == 0 {
			return false
		}
		if rs.refs.CompareAndSwap(n, n+1) {
			return true
		}
	}
}

func (rs *readState) unref() {
	if rs.refs.Add(-1) != 0 {
		return
	}
	db := rs.family.db
	db.oldReadStates.remove(rs)
	for m := range rs.memtables() {
		m.Unref()
	}
	rs.version.Unref()
	if db.liveReadStates.Add(-1) == 0 && db.closed.Load() {
		db.releaseFiles()
	}
}

// memtables returns the active and the immutable memtables, newest first.
func (rs *readState) memtables() iter.Seq[*memTable] {
	return func(yield func(*memTable) bool) {
		if yield(rs.mem) {
			slices.Values(rs.immutable)(yield)
		}
	}
}

const (
	// seekOverhead estimates how much each L0 table delays a seek, in bytes of compaction work. A
	// get is not charged, because a filter usually lets it skip the table.
	seekOverhead = 384
	// minReadOverhead keeps a few seeks from compacting a small tree after every flush.
	minReadOverhead = 64 << 20
)

// chargeSeek adds the overhead of one seek to Family.readOverhead. A compaction would not speed up
// the seeks of an old read state, so they do not count.
func (rs *readState) chargeSeek() {
	if tables := len(rs.version.Levels[0]); tables > 0 && rs == rs.family.readState.Load() {
		rs.family.readOverhead.Add(int64(tables * seekOverhead))
	}
}

// significantReadOverhead returns f.readOverhead, or 0 if it does not justify any compaction.
func (f *Family) significantReadOverhead() int64 {
	if n := f.readOverhead.Load(); n >= minReadOverhead>>f.db.opts.tuning.shrinkBits {
		return n
	}
	return 0
}

// debt returns the bytes that compactions still have to rewrite in this version, including blob
// garbage collection.
func (rs *readState) debt() int64 {
	rs.debtOnce.Do(func() {
		db, v := rs.family.db, rs.version
		rs.debtBytes = rs.family.policyFor(v, 0).Debt(v) + compaction.BlobGCDebt(db.damage.set().CollectableBlobs(v), db.puncher.reclaimedBytes())
	})
	return rs.debtBytes
}

// space returns the pacing.SpaceBacklog of this version.
func (rs *readState) space() float64 {
	rs.spaceOnce.Do(func() {
		total, last := pacing.TreeBytes(rs.version)
		rs.spaceBacklog = pacing.SpaceBacklog(total, last, rs.family.db.budget.flushBytes())
	})
	return rs.spaceBacklog
}

// loadReadState returns the current read state, or ErrClosed or ErrNoFamily. The caller must unref
// it.
func (f *Family) loadReadState() (*readState, error) {
	for {
		rs := f.readState.Load()
		if rs == nil {
			return nil, cmp.Or(f.usable(), ErrClosed)
		}
		if rs.tryRef() {
			return rs, nil
		}
	}
}

// loadReadStateAndSeq returns the current read state and the sequence number to read it at. The
// caller must unref the read state.
func (f *Family) loadReadStateAndSeq() (rs *readState, readSeq uint64, err error) {
	for {
		if rs, err = f.loadReadState(); err != nil {
			return nil, 0, err
		}
		readSeq = f.db.visibleSeq.Load()
		// Retry if the read state was replaced in between. Otherwise readSeq could cover writes
		// that rs lacks. It could also expose failed writes in rs's memtables, because resume
		// replaces the read state and then advances visibleSeq past them.
		if f.readState.Load() == rs {
			return rs, readSeq, nil
		}
		rs.unref()
	}
}

// loadMemtables returns a referenced read state and an upper bound on the sequence numbers in
// tables. Every entry above maxTableSeq that had been staged before the call is in one of the read
// state's memtables.
func (f *Family) loadMemtables() (rs *readState, maxTableSeq uint64, err error) {
	// Load the read state first. It keeps its memtables alive even if they are flushed now.
	rs, err = f.loadReadState()
	return rs, f.db.maxTableSeq.Load(), err
}

// readStates holds a referenced read state for each column family, in ascending order of ID.
type readStates []*readState

// loadReadStates returns the current read states, or ErrClosed. They are from one moment only if
// the caller holds db.installMu. The caller must unref them.
func (db *DB) loadReadStates() (states readStates, _ error) {
	if db.groups.Load() == nil {
		return nil, ErrClosed
	}
	for _, f := range db.families.all() {
		if rs, err := f.loadReadState(); err == nil {
			states = append(states, rs)
		} else if !f.dropped.Load() {
			states.unref()
			return nil, err
		}
	}
	return states, nil
}

func (states readStates) unref() {
	for _, rs := range states {
		rs.unref()
	}
}

// versions returns the version of each state, without adding references.
func (states readStates) versions() (vs manifest.Versions) {
	for _, rs := range states {
		vs = append(vs, rs.version)
	}
	return vs
}

// installReadStates publishes the current memtables to new reads. If reload is true, it also
// publishes the current versions, and the caller must hold db.installMu. The caller must hold
// db.mu.
func (db *DB) installReadStates(reload bool) {
	db.maxTableSeq.Store(max(db.flushedSeq, db.ingestedSeq))
	for _, f := range db.families.all() {
		switch old := f.readState.Load(); {
		case old == nil || (reload && old.version.Replaced()):
			newest := f.version()
			f.sizes = diskspace.SizesOf(newest)
			f.lastFileBytes.Store(compaction.LastFileBytes(newest, db.opts.MemoryBudget/writerMetadataDivisor))
			f.replaceReadState(f.newReadState(newest))
			newest.Unref()
		case old.mem != f.mem || !slices.Equal(old.immutable, f.immutable):
			f.replaceReadState(f.newReadState(old.version))
		}
	}
	db.families.sumSizes()
	groups := append(memtableGroups{db.mem}, db.immutable...)
	db.groups.Store(&groups)
}

// replaceReadState takes over the reference to rs, which may be nil. The caller must hold db.mu.
func (f *Family) replaceReadState(rs *readState) {
	if old := f.readState.Swap(rs); old != nil {
		f.db.oldReadStates.add(old)
		old.unref()
	}
}

// invalidateReadCaches must accompany an edit that changes keys at old sequence numbers, as
// backfills, repairs and compaction filters do. Earlier readers can still cache spans and merge
// results, so it starts a new epoch. The caller must hold db.mu, and then install the read states.
func (f *Family) invalidateReadCaches() {
	f.cacheEpoch++
	f.spanCache.Clear()
}
