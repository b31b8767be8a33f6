package engine

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/cambiumdb/cambium/internal/lsm/batch"
	"github.com/cambiumdb/cambium/internal/lsm/cache"
	"github.com/cambiumdb/cambium/internal/lsm/entity"
	"github.com/cambiumdb/cambium/internal/lsm/ikey"
	"github.com/cambiumdb/cambium/wal"
)

// Put sets key to value, replacing any previous value and TTL. opts may be nil. Put does not retain
// key or value. A nil key is the empty key, and a nil value is stored as an empty one.
//
// When Put returns nil, the write is visible to all later reads and is as durable as its Sync
// policy promises. Put blocks while flushes or compactions are too far behind.
//
// Put returns ErrInvalidArgument if key or value exceeds its limit in Options. It may also return
// ErrStalled, ErrNoSpace, ErrReadOnly, ErrClosed or an I/O error. See the package
// documentation for the effect of a failed write.
func (db *DB) Put(key, value []byte, opts *WriteOptions) error {
	return db.defaultFamily.Put(key, value, opts)
}

// Put is like DB.Put, for this family.
func (f *Family) Put(key, value []byte, opts *WriteOptions) error {
	b := f.getBatchFor(key, value)
	defer releaseBatch(b)
	b.putWith(key, value, opts)
	return f.db.apply(b, opts, nil)
}

// Delete removes key, even on a full disk. It is not an error if the key does not exist. opts may
// be nil. Durability and errors are as for Put.
func (db *DB) Delete(key []byte, opts *WriteOptions) error { return db.defaultFamily.Delete(key, opts) }

// Delete is like DB.Delete, for this family.
func (f *Family) Delete(key []byte, opts *WriteOptions) error {
	b := f.getBatch()
	defer releaseBatch(b)
	b.Delete(key)
	return f.db.apply(b, opts, nil)
}

// DeleteRange atomically removes every key in [lo, hi). It writes a single range tombstone, however
// many keys there are. opts may be nil. Durability and errors are as for Put.
//
// A nil lo means from the first key, and a nil hi means through the last key, so
// DeleteRange(nil, nil, opts) removes everything. A hi that is empty but not nil is the empty key,
// which sorts first by default. If lo equals a non-nil hi, the range is empty and nothing is
// written. If lo sorts after hi, DeleteRange returns ErrInvalidArgument.
func (db *DB) DeleteRange(lo, hi []byte, opts *WriteOptions) error {
	return db.defaultFamily.DeleteRange(lo, hi, opts)
}

// DeleteRange is like DB.DeleteRange, for this family.
func (f *Family) DeleteRange(lo, hi []byte, opts *WriteOptions) error {
	b := f.getBatch()
	defer releaseBatch(b)
	b.DeleteRange(lo, hi)
	return f.db.apply(b, opts, nil)
}

// Apply commits all operations of b atomically. b must come from this database's NewBatch. If an
// operation of b was invalid, Apply returns that error and writes nothing. Otherwise durability and
// errors are as for Put. opts may be nil, and opts.TTL must be zero.
//
// Apply does not retain b, so the caller may Reset and reuse it afterwards.
//
// Applying an empty batch writes nothing, but makes all earlier writes as durable as the sync
// policy promises.
func (db *DB) Apply(b *Batch, opts *WriteOptions) error {
	if b.batchState == nil || b.db != db {
		return errorf(ErrInvalidArgument, "apply: the batch was created by another database's NewBatch")
	}
	if opts != nil && opts.TTL != 0 {
		return errorf(ErrInvalidArgument, "apply: WriteOptions.TTL is %v, but must be zero for a batch: use Batch.PutTTL", opts.TTL)
	}
	return db.apply(b, opts, nil)
}

// Sync makes every write that returned before the call durable, whatever its sync policy was. It
// returns ErrReadOnly, ErrClosed, or the error that kept the WAL from being synced.
func (db *DB) Sync() error {
	b := db.defaultFamily.getBatch()
	defer releaseBatch(b)
	return db.apply(b, &WriteOptions{Sync: SyncPerWrite}, nil)
}

// CompareAndSwap sets key to new if its current value equals old, and reports whether it did. The
// comparison and the write are atomic with respect to all other writes. A mismatch returns false
// and a nil error.
//
// A nil old matches only a key that is absent or expired, whereas an empty non-nil old matches only
// an empty value. A nil new deletes the key. opts may be nil, and opts.TTL applies to new.
// Durability and errors are as for Put.
func (db *DB) CompareAndSwap(key, old, new []byte, opts *WriteOptions) (bool, error) {
	return db.defaultFamily.CompareAndSwap(key, old, new, opts)
}

// CompareAndSwap is like DB.CompareAndSwap, for this family.
func (f *Family) CompareAndSwap(key, old, new []byte, opts *WriteOptions) (bool, error) {
	b := f.getBatchFor(key, new)
	defer releaseBatch(b)
	for {
		b.Reset()
		if new == nil {
			b.Delete(key)
		} else {
			b.putWith(key, new, opts)
		}
		if b.err != nil {
			return false, b.err
		}
		readSeq, same, err := f.compare(key, old)
		if err != nil || !same {
			return false, err
		}
		err = f.db.apply(b, opts, func() error { return f.checkUnwritten(key, readSeq) })
		if !errors.Is(err, ErrConflict) {
			return err == nil, err
		}
	}
}

// checkUnwritten returns ErrConflict if key may have been written after readSeq. The caller must
// hold stageMu, so that no write is staged during the check.
func (f *Family) checkUnwritten(key []byte, readSeq uint64) error {
	rs, maxTableSeq, err := f.loadMemtables()
	if err != nil {
		return err
	}
	defer rs.unref()
	if maxTableSeq > readSeq || pointSpan(f, key).writtenInMemtables(rs, readSeq, ikey.MaxSeq) != nil {
		return ErrConflict
	}
	return nil
}

// compare reports whether the value of key matches old, and returns the sequence number of the
// read.
func (f *Family) compare(key, old []byte) (readSeq uint64, same bool, err error) {
	db := f.db
	if db.readOnly {
		return 0, false, db.readOnlyError("compare-and-swap")
	}
	rs, readSeq, err := f.loadReadStateAndSeq()
	if err != nil {
		return 0, false, err
	}
	defer rs.unref()
	err = rs.getAt(key, readSeq, db.now().UnixMilli(), func(value []byte) error {
		same = old != nil && bytes.Equal(value, old)
		return nil
	})
	if errors.Is(err, ErrNotFound) {
		return readSeq, old == nil, nil
	}
	return readSeq, same, err
}

func (b *Batch) putWith(key, value []byte, opts *WriteOptions) {
	if opts != nil && opts.TTL != 0 {
		b.PutTTL(key, value, opts.TTL)
	} else {
		b.Put(key, value)
	}
}

// apply commits b. precondition may be nil; see commit.precondition.
func (db *DB) apply(b *Batch, opts *WriteOptions, precondition func() error) error {
	if db.readOnly {
		return db.readOnlyError("write")
	}
	if db.closed.Load() {
		return ErrClosed
	}
	if b.err != nil {
		return b.err
	}
	policy := db.opts.Sync.policy()
	if opts != nil && opts.Sync != SyncDefault {
		if opts.Sync > SyncNone {
			return badOption("WriteOptions.Sync", opts.Sync, "one of the Sync constants")
		}
		policy = opts.Sync.policy()
	}
	if b.count == 0 {
		return db.syncWAL(policy)
	}
	admitted, err := db.disk.Admit(db.ctx, b.rep, int64(b.count), policy)
	if err != nil {
		return fmt.Errorf("write to %s: %w", db.dir, err)
	}
	if admitted > 0 {
		defer db.disk.EndWrite(admitted)
	}
	c := db.queue.newCommit(b, policy)
	c.precondition = precondition
	err = db.queue.commit(c)
	if err == nil {
		err = c.rejected
	}
	db.queue.freeCommit(c)
	if err != nil && !errors.Is(err, ErrConflict) && !errors.Is(err, ErrClosed) {
		err = fmt.Errorf("write to %s: %w", db.dir, err)
	}
	return err
}

// syncWAL makes all acknowledged writes as durable as policy requires. Only the current WAL needs
// syncing, because the writes in a replaced WAL have been flushed to tables.
func (db *DB) syncWAL(policy wal.Policy) error {
	log := db.currentWAL()
	switch err := log.Commit(log.End(), policy); {
	case err == nil || log != db.currentWAL():
		return nil
	case errors.Is(err, wal.ErrClosed) && db.closed.Load():
		return ErrClosed
	default:
		return fmt.Errorf("sync the WAL of %s: %w", db.dir, err)
	}
}

func (db *DB) readOnlyError(op string) error {
	return errorf(ErrReadOnly, "%s: %s is open read-only: open it with engine.Open to write", op, db.dir)
}

var batchPool sync.Pool

// getBatch returns an empty pooled batch. The caller must release it with releaseBatch.
func (f *Family) getBatch() *Batch {
	b, _ := batchPool.Get().(*Batch)
	if b == nil {
		b = &Batch{batchState: new(batchState)}
	}
	b.db, b.family = f.db, f
	b.Reset()
	return b
}

// largeValueBytes is the length at or above which a value counts against DB.largeWrites.
const largeValueBytes = 64 << 10

// getBatchFor is like getBatch, for a batch that will hold the given key and value. To bound memory
// use under any number of writers, it blocks while too many bytes of large values are in flight.
// The buffer for a very large value comes from the block cache's memory instead of the Go heap.
func (f *Family) getBatchFor(key, value []byte) *Batch {
	db := f.db
	var since time.Time
	n := int64(0)
	if len(value) >= largeValueBytes {
		if n = min(int64(len(value)), db.budget.largeWrites); !db.largeWrites.TryAcquire(n) {
			since = time.Now()
			_ = db.largeWrites.Acquire(context.Background(), n) // cannot fail with this context
		}
	}
	if len(value) < cache.LargeBytes {
		b := f.getBatch()
		b.admittedBytes, b.waitStart = n, since
		return b
	}
	buf := db.cache.Alloc(batch.HeaderLen + batch.OpOverhead + len(key) + entity.EncodedLen(len(value)))
	b := &Batch{&batchState{db: db, rep: buf.Bytes()[:0], buf: buf, admittedBytes: n, waitStart: since}, f}
	b.Reset()
	return b
}

func releaseBatch(b *Batch) {
	if b.admittedBytes > 0 {
		b.db.largeWrites.Release(b.admittedBytes)
		b.admittedBytes, b.waitStart = 0, time.Time{}
	}
	if b.buf != nil {
		b.rep = nil
		b.buf.Release()
		return
	}
	clear(b.families)
	b.db, b.family = nil, nil
	if cap(b.rep) <= 1<<20 {
		batchPool.Put(b)
	}
}
