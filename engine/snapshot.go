package engine

import (
	"iter"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cambiumdb/cambium/internal/lsm/ikey"
)

// Snapshot is a consistent, read-only view of the database at one point in time. Its read methods
// are those of DB, and read the default column family; see In for the others. It is safe for
// concurrent use.
//
// While a snapshot is open, compactions keep the overwritten and deleted values that it can see, so
// a long-lived snapshot costs disk space. A snapshot does not extend TTLs, and does not survive
// closing the database.
type Snapshot struct {
	*snapshotState
	family *Family
}

// snapshotState is shared by a snapshot and the results of its In method.
type snapshotState struct {
	db     *DB
	seq    uint64
	use    snapshotUse
	closed atomic.Bool // set before seq is removed from DB.snaps
	// pinned has the read states that the snapshot uses instead of the current ones, and holds a
	// reference to each. It may be nil. See DB.publishToNewReaders.
	pinned atomic.Pointer[readStates]
	// missed is the backfill that has committed since the snapshot was created, or nil. There is at
	// most one, because the next backfill waits until the snapshot is closed.
	missed atomic.Pointer[backfill]
}

// snapshotUse is the purpose of a snapshot.
type snapshotUse uint8

const (
	forCaller snapshotUse = iota
	forTransaction
	forBackfill
)

var errSnapshotClosed = errorf(ErrClosed, "snapshot is closed")

// NewSnapshot returns a snapshot that sees every write that returned before the call. The caller
// must Close it. If the database is closed, reads from the snapshot return ErrClosed.
func (db *DB) NewSnapshot() *Snapshot { return db.newSnapshot(forCaller) }

func (db *DB) newSnapshot(use snapshotUse) *Snapshot {
	db.snaps.mu.Lock()
	defer db.snaps.mu.Unlock()
	s := &snapshotState{db: db, seq: db.visibleSeq.Load(), use: use}
	i, _ := slices.BinarySearch(db.snaps.seqs, s.seq)
	db.snaps.seqs = slices.Insert(db.snaps.seqs, i, s.seq)
	if db.snaps.created == nil {
		db.snaps.created = make(map[*snapshotState]time.Time)
	}
	db.snaps.created[s] = time.Now()
	return &Snapshot{s, db.defaultFamily}
}

// In returns a handle to the same snapshot that reads the column family f. Closing either handle
// closes both. If f is nil or belongs to another database, reads return ErrInvalidArgument.
func (s *Snapshot) In(f *Family) *Snapshot { return &Snapshot{s.snapshotState, f} }

func (s *Snapshot) reader() reader { return reader{family: s.family, snap: s} }

// Seq returns the sequence number of the last write that the snapshot sees.
func (s *Snapshot) Seq() uint64 { return s.seq }

// Close releases the snapshot, which allows compactions to drop the data that only it could see.
// Later reads return ErrClosed, and a concurrent read either completes or returns ErrClosed.
// Iterators that were created earlier keep working. Close always returns nil and may be called more
// than once.
func (s *Snapshot) Close() error {
	if s.closed.Swap(true) {
		return nil
	}
	snaps := &s.db.snaps
	snaps.mu.Lock()
	if i, ok := slices.BinarySearch(snaps.seqs, s.seq); ok {
		snaps.seqs = slices.Delete(snaps.seqs, i, i+1)
	}
	delete(snaps.created, s.snapshotState)
	snaps.mu.Unlock()
	if pinned := s.pinned.Load(); pinned != nil {
		pinned.unref()
	}
	if s.seq < s.db.maxTableSeq.Load() { // otherwise the tables hold nothing only for it
		s.db.scheduler.Schedule()
	}
	return nil
}

// Get is like DB.Get, but returns the value that key had when the snapshot was created. It returns
// ErrNotFound if that value has expired since.
func (s *Snapshot) Get(key []byte) ([]byte, error) { return s.reader().get(key) }

// View is like DB.View, but reads from the snapshot.
func (s *Snapshot) View(key []byte, fn func(value []byte) error) error {
	return s.reader().view(key, fn)
}

// MultiGet is like DB.MultiGet, but reads from the snapshot.
func (s *Snapshot) MultiGet(keys [][]byte) ([][]byte, error) { return s.reader().multiGet(keys) }

// Has is like DB.Has, but reads from the snapshot.
func (s *Snapshot) Has(key []byte) (bool, error) { return s.reader().has(key) }

// ValueSize is like DB.ValueSize, but reads from the snapshot.
func (s *Snapshot) ValueSize(key []byte) (int, error) { return s.reader().valueSize(key) }

// Expiry is like DB.Expiry, but reads from the snapshot.
func (s *Snapshot) Expiry(key []byte) (time.Time, error) { return s.reader().expiry(key) }

// NewIterator is like DB.NewIterator, but reads from the snapshot. It ignores opts.Snapshot.
func (s *Snapshot) NewIterator(opts *IterOptions) *Iterator { return s.reader().newIterator(opts) }

// All is like DB.All, but reads from the snapshot. It ignores opts.Snapshot.
func (s *Snapshot) All(opts *IterOptions) iter.Seq2[[]byte, []byte] { return all(s.NewIterator, opts) }

// snapshots holds the sequence numbers of the open snapshots.
type snapshots struct {
	mu      sync.Mutex // guards the fields below
	seqs    []uint64   // ascending; may contain duplicates
	created map[*snapshotState]time.Time
}

func (s *snapshots) count() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.seqs)
}

// open returns the snapshots that callers have created and not yet closed.
func (s *snapshots) open() []*snapshotState {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Collect(maps.Keys(s.created))
}

// oldestFrom returns the oldest snapshot that can see seq, or ikey.MaxSeq.
func (s *snapshots) oldestFrom(seq uint64) uint64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	if i, _ := slices.BinarySearch(s.seqs, seq); i < len(s.seqs) {
		return s.seqs[i]
	}
	return ikey.MaxSeq
}

// firstUnseenSeq returns the lowest sequence number that no result of NewSnapshot can see. It
// ignores transactions, because a busy program always has one open.
func (s *snapshots) firstUnseenSeq() (seq uint64) {
	for _, open := range s.open() {
		if open.use == forCaller {
			seq = max(seq, open.seq+1)
		}
	}
	return seq
}

// mayBePinnedByTransaction reports whether an open transaction may see values that a compaction
// filter has dropped from f. A tombstone that hides nothing may then be the only evidence of a
// conflict. It ignores the pins, because a compaction sets them after it installs its version.
func (f *Family) mayBePinnedByTransaction() bool {
	return f.settings.filter.Drop != nil && slices.ContainsFunc(f.db.snaps.open(), func(s *snapshotState) bool {
		return s.use == forTransaction
	})
}

// closePinned closes the snapshots that would keep the files of a closed database open.
func (s *snapshots) closePinned() {
	for _, open := range s.open() {
		if open.pinned.Load() != nil {
			_ = (&Snapshot{snapshotState: open}).Close() // never fails
		}
	}
}

// publishToNewReaders installs the read states after an edit that has changed keys at old sequence
// numbers, as a backfill or a compaction filter does. No sequence number hides such an edit from a
// snapshot. It therefore first calls protect for each open snapshot, which can pin the previous
// read states. It holds snaps.mu throughout, so that no snapshot starts on a previous state without
// pinning it. It must be called from the change function of DB.install.
func (db *DB) publishToNewReaders(protect func(*snapshotState)) {
	db.snaps.mu.Lock()
	defer db.snaps.mu.Unlock()
	for s := range db.snaps.created {
		if !s.closed.Load() {
			protect(s)
		}
	}
	db.installReadStates(true)
}

// pin makes the snapshot keep the current read state of f, unless it already keeps an earlier one.
// The caller must hold db.mu and db.snaps.mu.
func (s *snapshotState) pin(f *Family) {
	rs := f.readState.Load()
	if rs == nil || s.pinnedState(f) != nil {
		return
	}
	rs.refs.Add(1)
	pinned := readStates{rs}
	if others := s.pinned.Load(); others != nil {
		pinned = append(pinned, *others...)
	}
	s.pinned.Store(&pinned)
}

// pinnedState returns the read state that the snapshot keeps for f, or nil.
func (s *snapshotState) pinnedState(f *Family) *readState {
	if pinned := s.pinned.Load(); pinned != nil {
		for _, rs := range *pinned {
			if rs.family == f {
				return rs
			}
		}
	}
	return nil
}

// loadReadState returns the read state in which the snapshot finds the data of f. The caller must
// unref it.
func (s *snapshotState) loadReadState(f *Family) (*readState, error) {
	rs, err := f.loadReadState()
	pinned := s.pinnedState(f) // after rs, because a state is pinned before it is replaced
	if err != nil || pinned == nil {
		return rs, err
	}
	rs.unref()
	if !pinned.tryRef() {
		return nil, errSnapshotClosed
	}
	return pinned, nil
}

// snapshotSeqs returns the sequence numbers of the open snapshots and visibleSeq, in ascending
// order. Flushes and compactions must preserve the data visible at each of them.
func (db *DB) snapshotSeqs() []uint64 {
	db.snaps.mu.Lock()
	defer db.snaps.mu.Unlock()
	out := slices.Clone(db.snaps.seqs)
	out = append(out, db.visibleSeq.Load())
	return slices.Compact(out)
}
