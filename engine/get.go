package engine

import (
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/cambiumdb/cambium/internal/testing/mutants"
)

// Get returns the value of key. The result is a copy that the caller owns, and is empty but not nil
// for an empty value.
//
// Get returns ErrNotFound if the key does not exist or has expired. It sees every write that
// returned before the call.
func (db *DB) Get(key []byte) ([]byte, error) { return db.defaultFamily.reader().get(key) }

// View is like Get, but passes the value to fn without copying it. The slice is valid only until fn
// returns, and fn must not modify it.
//
// View returns fn's error. If the key has no value, View returns ErrNotFound without calling fn.
func (db *DB) View(key []byte, fn func(value []byte) error) error {
	return db.defaultFamily.reader().view(key, fn)
}

// Has reports whether key has a value that has not expired. It does not read the value from a blob
// file, unless merge operands have to be applied to it.
func (db *DB) Has(key []byte) (bool, error) { return db.defaultFamily.reader().has(key) }

// ValueSize returns the length of the value that Get would return, or ErrNotFound.
//
// It does not read a value from a blob file. If such a value is compressed, ValueSize reads the
// header of its record. The exception is a compressed value that RocksDB stored, which ValueSize
// has to read in full. It also reads a value to which merge operands have to be applied.
func (db *DB) ValueSize(key []byte) (int, error) { return db.defaultFamily.reader().valueSize(key) }

// Expiry returns the time at which the value of key expires, in whole milliseconds, or the zero
// time if it does not expire. It returns ErrNotFound if the key does not exist or has expired. It
// reads a blob file only if Has would. A key with merge operands does not expire; see Merge.
func (db *DB) Expiry(key []byte) (time.Time, error) { return db.defaultFamily.reader().expiry(key) }

// Get is like DB.Get, for this family.
func (f *Family) Get(key []byte) ([]byte, error) { return f.reader().get(key) }

// View is like DB.View, for this family.
func (f *Family) View(key []byte, fn func(value []byte) error) error { return f.reader().view(key, fn) }

// Has is like DB.Has, for this family.
func (f *Family) Has(key []byte) (bool, error) { return f.reader().has(key) }

// ValueSize is like DB.ValueSize, for this family.
func (f *Family) ValueSize(key []byte) (int, error) { return f.reader().valueSize(key) }

// Expiry is like DB.Expiry, for this family.
func (f *Family) Expiry(key []byte) (time.Time, error) { return f.reader().expiry(key) }

// reader implements the reads that DB, Family, Snapshot and Tx have in common.
type reader struct {
	family *Family
	snap   *Snapshot // nil to read the current state
	tx     *txState  // nil outside of a transaction
}

func (f *Family) reader() reader { return reader{family: f} }

// begin returns the read state and the sequence number of one read. The caller must unref the read
// state.
func (r reader) begin() (rs *readState, readSeq uint64, err error) {
	if r.snap == nil {
		return r.family.loadReadStateAndSeq()
	}
	if r.tx != nil && r.tx.ended {
		return nil, 0, errTxEnded
	}
	if r.family == nil {
		return nil, 0, r.snap.db.checkFamily(nil)
	}
	if r.family.db != r.snap.db {
		return nil, 0, errorf(ErrInvalidArgument, "the snapshot belongs to another database than column family %q", r.family.meta.Name)
	}
	if rs, err = r.snap.loadReadState(r.family); err != nil {
		return nil, 0, err
	}
	// If the snapshot is still open now, no flush or compaction that led to rs dropped its data.
	if r.snap.closed.Load() && !mutants.Enabled(mutants.ReadClosedSnapshot) {
		rs.unref()
		return nil, 0, errSnapshotClosed
	}
	return rs, r.snap.seq, nil
}

// find calls fn with the stored value of key, or returns ErrNotFound.
func (r reader) find(key []byte, fn func(storedValue) error) error {
	rs, readSeq, err := r.begin()
	if err != nil {
		return err
	}
	defer rs.unref()
	if err := checkComparable(r.family.meta.Order, key); err != nil {
		return err
	}
	l := lookup{family: r.family, rs: rs, key: key, tx: r.tx}
	if r.tx != nil {
		own, err := r.tx.ownWrites(r.family)
		if err != nil {
			return err
		}
		if own != nil {
			l.own = own
			own.Ref() // fn may use the transaction in a way that drops own
			defer own.Unref()
			if done, err := l.inMemtable(own, r.tx.ownSeq, fn); done {
				return err
			}
		}
		r.tx.noteRead(r.family, key)
	}
	return l.run(readSeq, fn)
}

func (r reader) view(key []byte, fn func([]byte) error) error {
	return r.find(key, func(v storedValue) error { return r.family.readValue(v, fn) })
}

func (r reader) get(key []byte) (out []byte, err error) {
	err = r.view(key, func(v []byte) error {
		out = append(make([]byte, 0, len(v)), v...)
		return nil
	})
	return out, err
}

func (r reader) has(key []byte) (bool, error) {
	err := r.find(key, func(storedValue) error { return nil })
	if errors.Is(err, ErrNotFound) {
		return false, nil
	}
	return err == nil, err
}

func (r reader) valueSize(key []byte) (size int, err error) {
	err = r.find(key, func(v storedValue) (err error) {
		size, err = r.family.valueSize(v)
		return err
	})
	return size, err
}

func (r reader) expiry(key []byte) (at time.Time, err error) {
	err = r.find(key, func(v storedValue) error {
		at = v.expiry()
		return nil
	})
	return at, err
}

// MultiGet returns the values of keys, in the same order, all read from one consistent state of the
// database. An element is nil if its key has no value, and empty but not nil if the value is empty.
// The caller owns the returned slices.
//
// MultiGet looks the keys up in sorted order and uses up to 16 goroutines, so that disk reads
// overlap. If it returns an error, the values are incomplete and should be ignored.
func (db *DB) MultiGet(keys [][]byte) ([][]byte, error) { return db.defaultFamily.MultiGet(keys) }

// MultiGet is like DB.MultiGet, for this family.
func (f *Family) MultiGet(keys [][]byte) ([][]byte, error) { return f.reader().multiGet(keys) }

func (r reader) multiGet(keys [][]byte) ([][]byte, error) {
	rs, readSeq, err := r.begin()
	if err != nil {
		return nil, err
	}
	defer rs.unref()
	now := r.family.db.now().UnixMilli()
	order := make([]int, len(keys))
	for i, key := range keys {
		if err := checkComparable(r.family.meta.Order, key); err != nil {
			return nil, err
		}
		order[i] = i
	}
	slices.SortFunc(order, func(a, b int) int { return r.family.meta.Order.Compare(keys[a], keys[b]) })

	out := make([][]byte, len(keys))
	lookUp := func(part []int) error {
		for _, i := range part {
			err := rs.getAt(keys[i], readSeq, now, func(value []byte) error {
				out[i] = append(make([]byte, 0, len(value)), value...)
				return nil
			})
			if err != nil && !errors.Is(err, ErrNotFound) {
				return err
			}
		}
		return nil
	}
	workers := min(multiGetWorkers, len(keys)/multiGetShare)
	if workers < 2 {
		return out, lookUp(order)
	}
	errs := make([]error, workers)
	var wg sync.WaitGroup
	for w := range workers {
		part := order[w*len(order)/workers : (w+1)*len(order)/workers]
		wg.Go(func() { errs[w] = lookUp(part) })
	}
	wg.Wait()
	return out, errors.Join(errs...)
}

// MultiGet uses at most multiGetWorkers goroutines. Each looks up at least multiGetShare adjacent
// keys, which often share a block.
const (
	multiGetWorkers = 16
	multiGetShare   = 4
)
