package engine

import (
	"errors"
	"time"

	"github.com/cambiumdb/cambium/internal/ikey"
	"github.com/cambiumdb/cambium/internal/manifest"
	"github.com/cambiumdb/cambium/internal/mutants"
)

// Get returns the value of key. The result is a copy that the caller owns, and is empty but not nil
// for an empty value.
//
// Get returns ErrNotFound if the key does not exist or has expired. It sees every write that
// returned before the call.
func (db *DB) Get(key []byte) ([]byte, error) { return reader{db: db}.get(key) }

// View is like Get, but passes the value to fn without copying it. The slice is valid only until fn
// returns, and fn must not modify it.
//
// View returns fn's error. If the key has no value, View returns ErrNotFound without calling fn.
func (db *DB) View(key []byte, fn func(value []byte) error) error {
	return reader{db: db}.view(key, fn)
}

// Has reports whether key has a value that has not expired. It does not read the value from a blob
// file.
func (db *DB) Has(key []byte) (bool, error) { return reader{db: db}.has(key) }

// ValueSize returns the length of the value that Get would return, or ErrNotFound.
//
// It does not read a value from a blob file. If such a value is compressed, ValueSize reads the
// header of its record. The exception is a compressed value that RocksDB or an earlier version of
// this package stored, which ValueSize has to read in full.
func (db *DB) ValueSize(key []byte) (int, error) { return reader{db: db}.valueSize(key) }

// Expiry returns the time at which the value of key expires, in whole milliseconds, or the zero
// time if it does not expire. It returns ErrNotFound if the key does not exist or has expired. It
// does not read the value from a blob file.
func (db *DB) Expiry(key []byte) (time.Time, error) { return reader{db: db}.expiry(key) }

// reader implements the reads that DB and Snapshot have in common.
type reader struct {
	db   *DB
	snap *Snapshot // nil to read the current state
}

// begin returns the read state and the sequence number of one read. The caller must unref the read
// state.
func (r reader) begin() (rs *readState, readSeq uint64, err error) {
	if r.snap == nil {
		return r.db.loadReadStateAndSeq()
	}
	if r.snap.db != r.db {
		return nil, 0, errorf(ErrInvalidArgument, "iterator: the snapshot belongs to another database")
	}
	if rs, err = r.db.loadReadState(); err != nil {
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
	return r.db.findAt(rs, key, readSeq, 0, fn)
}

func (r reader) view(key []byte, fn func([]byte) error) error {
	return r.find(key, func(v storedValue) error { return r.db.readValue(key, v, fn) })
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
		size, err = r.db.valueSize(key, v)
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

// getAt is like findAt, but calls fn with the user's value.
func (db *DB) getAt(rs *readState, key []byte, readSeq uint64, now int64, fn func([]byte) error) error {
	return db.findAt(rs, key, readSeq, now, func(v storedValue) error { return db.readValue(key, v, fn) })
}

// findAt looks up key in rs as of readSeq and calls fn with the stored value. now is the time in
// Unix milliseconds for checking expiry. If now is 0, findAt reads the clock only when it needs to.
//
// The memtables and tables are searched newest first. For any one key their sequence numbers
// descend in that order, so the first entry or covering range tombstone determines the result.
func (db *DB) findAt(rs *readState, key []byte, readSeq uint64, now int64, fn func(storedValue) error) error {
	db.reads.gets.Add(1)
	if done, err := db.getFromMemtable(rs.mem, key, readSeq, now, fn); done {
		return err
	}
	for _, m := range rs.immutable {
		if done, err := db.getFromMemtable(m, key, readSeq, now, fn); done {
			return err
		}
	}
	probed := int64(0)
	for level := range rs.version.Levels {
		if len(rs.version.Levels[level]) == 0 {
			continue
		}
		for _, t := range rs.version.Find(level, key) {
			if t.SmallestSeq > readSeq {
				continue
			}
			probed++
			if done, err := db.getFromTable(t, key, readSeq, now, fn); done {
				db.reads.tablesProbed.Add(probed)
				return err
			}
		}
	}
	db.reads.tablesProbed.Add(probed)
	return ErrNotFound
}

func (db *DB) getFromMemtable(m *memTable, key []byte, readSeq uint64, now int64, fn func(storedValue) error) (done bool, err error) {
	t, value, ok := m.Get(key, readSeq)
	if tombstoneSeq, covered := m.RangeDels().Cover(key, readSeq); covered && (!ok || tombstoneSeq > t.Seq()) {
		return true, ErrNotFound
	}
	if !ok {
		return false, nil
	}
	return true, db.visitEntry(key, t, value, now, fn)
}

func (db *DB) getFromTable(t *manifest.Table, key []byte, readSeq uint64, now int64, fn func(storedValue) error) (done bool, err error) {
	r, err := db.tables.acquire(t)
	if err != nil {
		return true, db.readError(err)
	}
	value, ok, err := r.Get(key, readSeq)
	r.release() // the value and the range tombstones outlive the reader
	if err != nil {
		return true, db.readError(err)
	}
	if r.rangeDels != nil {
		if tombstoneSeq, covered := r.rangeDels.Cover(key, readSeq); covered && (!ok || tombstoneSeq > value.Trailer.Seq()) {
			if ok {
				value.Release()
			}
			return true, ErrNotFound
		}
	}
	if !ok {
		return false, nil
	}
	defer value.Release()
	return true, db.visitEntry(key, value.Trailer, value.Bytes, now, fn)
}

// visitEntry calls fn with the stored value of an entry. It returns ErrNotFound for a tombstone or
// an expired value.
func (db *DB) visitEntry(key []byte, t ikey.Trailer, value []byte, now int64, fn func(storedValue) error) error {
	var v storedValue
	ok, err := v.decode(db, key, t, value)
	if err != nil {
		return err
	}
	if v.expires && now == 0 {
		now = db.opts.Clock.Now().UnixMilli()
	}
	if !ok || v.expired(now) {
		return ErrNotFound
	}
	return fn(v)
}
