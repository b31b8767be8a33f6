package engine

import (
	"sync"
	"sync/atomic"

	"github.com/cambiumdb/cambium/compaction"
	"github.com/cambiumdb/cambium/internal/manifest"
	"github.com/cambiumdb/cambium/memtable"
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
//  3. A point lookup (findAt) searches the memtables and tables from newest to oldest, and stops at
//     the first visible entry or range tombstone for its key. An Iterator merges all of them and
//     takes the newest visible entry of each key.
//  4. Interpret the entry (storedValue.decode). A tombstone or an expired value means that the
//     key is absent. A blob reference is followed into its blob file.
//  5. Release the readState. Files that no version refers to any more are then deleted in the
//     background.
//
// Invariants:
//
//   - For any one key, the entries in a newer memtable or table have higher sequence numbers than
//     those in an older one. That is why a lookup can stop at its first hit.
//   - Step 1 comes before step 2. A flush or compaction drops only entries that are invisible at
//     visibleSeq and at every snapshot. In the opposite order, a reader could get a readState from
//     which the version that it needs has already been dropped.
//   - A writer adds entries to the active memtable before it advances visibleSeq, so a reader never
//     sees part of a batch.

// memTable is a memtable and its position in the WAL.
type memTable struct {
	*memtable.Memtable
	logNum         uint64       // first WAL segment that contains its writes
	lastSeq        uint64       // last sequence number; set when the memtable becomes immutable
	deletesAndTTLs atomic.Int64 // number of point tombstones and values with a TTL
}

// readState is a reference-counted, unchanging set of the memtables and the version (the tables and
// blob files) that a read searches.
type readState struct {
	db        *DB
	mem       *memTable
	immutable []*memTable // newest first
	version   *manifest.Version

	debtOnce  sync.Once // guards debtBytes
	debtBytes int64

	spaceOnce    sync.Once // guards spaceBacklog
	spaceBacklog float64

	refs atomic.Int64 // never rises again once it reaches 0

	rangeDelOnce   sync.Once // guards rangeDelLevels
	rangeDelLevels [manifest.NumLevels][]*manifest.Table
}

// newReadState returns a read state with one reference, which belongs to the caller. It adds a
// reference to each memtable and to version.
func (db *DB) newReadState(mem *memTable, immutable []*memTable, version *manifest.Version) *readState {
	db.liveReadStates.Add(1)
	rs := &readState{db: db, mem: mem, immutable: immutable, version: version}
	rs.refs.Store(1)
	mem.Ref()
	for _, m := range immutable {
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
	rs.db.oldReadStates.remove(rs)
	rs.mem.Unref()
	for _, m := range rs.immutable {
		m.Unref()
	}
	rs.version.Unref()
	if rs.db.liveReadStates.Add(-1) == 0 && rs.db.closed.Load() {
		rs.db.releaseFiles()
	}
}

// memtableBytes returns the total size of the memtables.
func (rs *readState) memtableBytes() int64 {
	n := rs.mem.Bytes()
	for _, m := range rs.immutable {
		n += m.Bytes()
	}
	return n
}

// debt returns the bytes that compactions still have to rewrite in this version, including blob
// garbage collection.
func (rs *readState) debt() int64 {
	rs.debtOnce.Do(func() {
		db, v := rs.db, rs.version
		rs.debtBytes = db.policyFor(v, 0).Debt(v) + compaction.BlobGCDebt(db.damage.set().CollectableBlobs(v), db.puncher.reclaimedBytes())
	})
	return rs.debtBytes
}

// space returns the spaceBacklog of this version.
func (rs *readState) space() float64 {
	rs.spaceOnce.Do(func() {
		total, last := treeBytes(rs.version)
		rs.spaceBacklog = spaceBacklog(total, last, rs.db.budget.flushBytes())
	})
	return rs.spaceBacklog
}

// loadReadState returns the current read state, or ErrClosed. The caller must unref it.
func (db *DB) loadReadState() (*readState, error) {
	for {
		rs := db.readState.Load()
		if rs == nil {
			return nil, ErrClosed
		}
		if rs.tryRef() {
			return rs, nil
		}
	}
}

// loadReadStateAndSeq returns the current read state and the sequence number to read it at. The
// caller must unref the read state.
func (db *DB) loadReadStateAndSeq() (rs *readState, readSeq uint64, err error) {
	for {
		if rs, err = db.loadReadState(); err != nil {
			return nil, 0, err
		}
		readSeq = db.visibleSeq.Load()
		// Retry if the read state was replaced in between. Otherwise readSeq could cover writes
		// that rs lacks. It could also expose failed writes in rs's memtables, because resume
		// replaces the read state and then advances visibleSeq past them.
		if db.readState.Load() == rs {
			return rs, readSeq, nil
		}
		rs.unref()
	}
}

// installReadState publishes the current memtables and version to new reads. The caller must hold
// db.mu.
func (db *DB) installReadState() {
	version := db.set.Current()
	defer version.Unref()
	old := db.readState.Swap(db.newReadState(db.mem, append([]*memTable(nil), db.immutable...), version))
	if old != nil {
		db.oldReadStates.add(old)
		old.unref()
	}
}
