package engine

import (
	"errors"
	"fmt"

	"github.com/cambiumdb/cambium/internal/cache"
	"github.com/cambiumdb/cambium/internal/entity"
	"github.com/cambiumdb/cambium/internal/ikey"
	"github.com/cambiumdb/cambium/sstable/blob"
	"github.com/cambiumdb/cambium/sstable/block"
)

// Get returns the value of key. The result is a copy that the caller owns, and is empty but not nil
// for an empty value.
//
// Get returns ErrNotFound if the key does not exist or has expired, and ErrInvalidArgument if key
// is empty. It sees every write that returned before the call.
func (db *DB) Get(key []byte) ([]byte, error) {
	var out []byte
	err := db.View(key, func(v []byte) error {
		out = append(make([]byte, 0, len(v)), v...)
		return nil
	})
	return out, err
}

// View is like Get, but passes the value to fn without copying it. The slice is valid only until fn
// returns, and fn must not modify it.
//
// View returns fn's error. If the key has no value, View returns ErrNotFound without calling fn.
func (db *DB) View(key []byte, fn func(value []byte) error) error {
	if len(key) == 0 {
		return errorf(ErrInvalidArgument, "get: key is empty")
	}
	rs, readSeq, err := db.loadReadStateAndSeq()
	if err != nil {
		return err
	}
	defer rs.unref()
	return db.getAt(rs, key, readSeq, 0, fn)
}

// getAt looks up key in rs as of readSeq and calls fn with the value. now is the time in Unix
// milliseconds for checking expiry. If now is 0, getAt reads the clock only when it needs to.
//
// The memtables and tables are searched newest first. For any one key their sequence numbers
// descend in that order, so the first entry or covering range tombstone determines the result.
func (db *DB) getAt(rs *readState, key []byte, readSeq uint64, now int64, fn func([]byte) error) error {
	db.reads.gets.Add(1)
	if done, err := db.getFromMemtable(rs.mem, key, readSeq, now, fn); done {
		return err
	}
	for _, m := range rs.immutable {
		if done, err := db.getFromMemtable(m, key, readSeq, now, fn); done {
			return err
		}
	}
	for level := range rs.version.Levels {
		if len(rs.version.Levels[level]) == 0 {
			continue
		}
		for _, t := range rs.version.Find(level, key) {
			if t.SmallestSeq > readSeq {
				continue
			}
			r, err := db.tables.get(t)
			if err != nil {
				return err
			}
			if done, err := db.getFromTable(r, key, readSeq, now, fn); done {
				return err
			}
		}
	}
	return ErrNotFound
}

func (db *DB) getFromMemtable(m *memTable, key []byte, readSeq uint64, now int64, fn func([]byte) error) (done bool, err error) {
	t, value, ok := m.Get(key, readSeq)
	if tombstoneSeq, covered := m.Cover(key, readSeq); covered && (!ok || tombstoneSeq > t.Seq()) {
		return true, ErrNotFound
	}
	if !ok {
		return false, nil
	}
	return true, db.readValue(key, t, value, now, fn)
}

func (db *DB) getFromTable(r *table, key []byte, readSeq uint64, now int64, fn func([]byte) error) (done bool, err error) {
	db.reads.tablesProbed.Add(1)
	value, ok, err := r.Get(key, readSeq)
	if err != nil {
		return true, classify(err)
	}
	if len(r.rangeDels) > 0 {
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
	return true, db.readValue(key, value.Trailer, value.Bytes, now, fn)
}

// readValue calls fn with the user's value for an entry. It follows a blob reference and unwraps
// the entity that carries a TTL. It returns ErrNotFound for a tombstone or an expired value.
func (db *DB) readValue(key []byte, t ikey.Trailer, value []byte, now int64, fn func([]byte) error) error {
	switch t.Kind() {
	case ikey.KindSet:
		return fn(value)
	case ikey.KindDelete, ikey.KindSingleDelete:
		return ErrNotFound
	case ikey.KindEntity:
		e, err := decodeEntity(key, value)
		if err != nil {
			return err
		}
		if now == 0 {
			now = db.opts.Clock.Now().UnixMilli()
		}
		if e.Expired(now) {
			return ErrNotFound
		}
		return fn(e.Value)
	case ikey.KindBlobIndex:
		v, err := db.readBlob(key, value, db.shouldCacheBlob)
		if err != nil {
			return err
		}
		defer v.Release()
		return fn(v.Bytes())
	}
	return unsupportedKind(key, t)
}

func decodeEntity(key, value []byte) (entity.Entity, error) {
	e, err := entity.Decode(value)
	if err != nil {
		return e, &opError{msg: fmt.Sprintf("key %s: %v", quoteKey(key), err), kind: ErrCorruption, err: err}
	}
	return e, nil
}

// readBlob returns the value that a blob reference points to. The caller must release the handle.
// keep decides whether the value is added to the block cache.
func (db *DB) readBlob(key, ref []byte, keep func(blob.Index) bool) (*cache.Handle, error) {
	idx, err := blob.DecodeIndex(ref)
	if err != nil {
		return nil, fmt.Errorf("key %s: %w", quoteKey(key), classify(err))
	}
	r, err := db.tables.blob(idx.File)
	if err != nil {
		return nil, err
	}
	v, err := r.Read(key, idx, block.ReadOptions{NoFill: !keep(idx)})
	if err = classify(err); errors.Is(err, ErrCorruption) && db.manifestChanged() {
		return nil, fmt.Errorf("key %s: cannot read its value, which a writer may have reclaimed since %s was opened read-only: reopen the database: %v", quoteKey(key), db.dir, err)
	}
	return v, err
}

// shouldCacheBlob reports whether a blob value read by Get should be cached. Very large values are
// not, because they would evict too many other blocks.
func (db *DB) shouldCacheBlob(idx blob.Index) bool { return idx.Size <= uint64(db.budget.cache/256) }

// noFillCache is the caching policy of iterators, which never cache blob values.
func noFillCache(blob.Index) bool { return false }

func unsupportedKind(key []byte, t ikey.Trailer) error {
	if t.Kind() == ikey.KindMerge {
		return errorf(ErrUnsupported, "key %s has a merge operand: merge operators are not supported; resolve the merges with RocksDB first", quoteKey(key))
	}
	return errorf(ErrUnsupported, "key %s has an entry of unsupported kind %v", quoteKey(key), t.Kind())
}
