package engine

import (
	"slices"
	"sync"
)

// Snapshot is a consistent, read-only view of the database at one point in time. Read from it with
// Get, or pass it in IterOptions.Snapshot. It is safe for concurrent use.
//
// While a snapshot is open, compactions keep the overwritten and deleted values that it can see, so
// a long-lived snapshot costs disk space. A snapshot does not extend TTLs, and does not survive
// closing the database.
type Snapshot struct {
	db     *DB
	seq    uint64
	closed sync.Once
}

// NewSnapshot returns a snapshot that sees every write that returned before the call. The caller
// must Close it. If the database is closed, reads from the snapshot return ErrClosed.
func (db *DB) NewSnapshot() *Snapshot {
	db.snaps.mu.Lock()
	defer db.snaps.mu.Unlock()
	s := &Snapshot{db: db, seq: db.visibleSeq.Load()}
	i, _ := slices.BinarySearch(db.snaps.seqs, s.seq)
	db.snaps.seqs = slices.Insert(db.snaps.seqs, i, s.seq)
	return s
}

// Seq returns the sequence number of the last write that the snapshot sees.
func (s *Snapshot) Seq() uint64 { return s.seq }

// Close releases the snapshot, which allows compactions to drop the data that only it could see.
// The caller must not read from the snapshot afterwards. Close always returns nil and may be called
// more than once.
func (s *Snapshot) Close() error {
	s.closed.Do(func() {
		snaps := &s.db.snaps
		snaps.mu.Lock()
		if i, ok := slices.BinarySearch(snaps.seqs, s.seq); ok {
			snaps.seqs = slices.Delete(snaps.seqs, i, i+1)
		}
		snaps.mu.Unlock()
		s.db.schedule()
	})
	return nil
}

// Get is like DB.Get, but returns the value that key had when the snapshot was created. It returns
// ErrNotFound if that value has expired since.
func (s *Snapshot) Get(key []byte) ([]byte, error) {
	if len(key) == 0 {
		return nil, errorf(ErrInvalidArgument, "get: key is empty")
	}
	rs, err := s.db.loadReadState()
	if err != nil {
		return nil, err
	}
	defer rs.unref()
	var out []byte
	err = s.db.getAt(rs, key, s.seq, 0, func(value []byte) error {
		out = append(make([]byte, 0, len(value)), value...)
		return nil
	})
	return out, err
}

// snapshots holds the sequence numbers of the open snapshots.
type snapshots struct {
	mu   sync.Mutex // guards seqs
	seqs []uint64   // ascending; may contain duplicates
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
