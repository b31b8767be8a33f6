package engine

import (
	"fmt"
	"slices"
	"time"

	"github.com/cambiumdb/cambium/internal/batch"
	"github.com/cambiumdb/cambium/internal/cache"
	"github.com/cambiumdb/cambium/internal/entity"
	"github.com/cambiumdb/cambium/internal/ikey"
	"github.com/cambiumdb/cambium/wal"
)

// Batch is a sequence of writes that DB.Apply commits atomically: readers and crash recovery see
// all of them or none. If several operations affect the same key, the last one wins.
//
// The methods copy their arguments, so the caller may reuse the slices. They do not return errors.
// Instead the batch keeps the first error, and Apply returns it and writes nothing.
//
// The encoded size of a batch is limited to a quarter of Options.MemoryBudget or to twice
// Options.MaxValueBytes plus 1 MiB, whichever is larger, and is always below 1 GiB. A Batch is not
// safe for concurrent use.
type Batch struct {
	db            *DB
	rep           []byte // RocksDB WriteBatch encoding, including the header
	count         uint32 // number of operations in rep
	userBytes     int64  // key and value bytes, for WriteStats.UserBytes
	err           error
	scratch       []byte
	buf           *cache.Handle // backs rep, or nil if rep is on the Go heap
	admittedBytes int64         // bytes acquired from DB.largeWrites
	waitStart     time.Time     // when the wait for DB.largeWrites began; zero if there was none
}

// NewBatch returns an empty batch. The batch can be applied only to this DB, and does not need to
// be closed.
func (db *DB) NewBatch() *Batch {
	b := &Batch{db: db}
	b.Reset()
	return b
}

// Reset empties the batch and clears its error. It keeps the buffer for reuse.
func (b *Batch) Reset() {
	b.rep = append(b.rep[:0], make([]byte, batch.HeaderLen)...)
	b.count, b.userBytes, b.err = 0, 0, nil
}

// Grow reserves room for the given number of additional operations, whose keys and values add up to
// the given number of bytes. It is optional and only avoids reallocation.
func (b *Batch) Grow(operations, bytes int) {
	b.rep = slices.Grow(b.rep, operations*batch.OpOverhead+bytes)
}

// Len returns the number of operations in the batch.
func (b *Batch) Len() int { return int(b.count) }

// Size returns the encoded size of the batch in bytes.
func (b *Batch) Size() int { return len(b.rep) }

// Put adds an operation that sets key to value. The value does not expire.
func (b *Batch) Put(key, value []byte) {
	if b.check("put", key, value) {
		b.add(ikey.KindSet, key, value)
	}
}

// PutTTL adds an operation that sets key to a value that expires after ttl, which must be positive.
// The time is measured from the call to PutTTL, not from Apply, and is rounded up to a whole
// millisecond.
func (b *Batch) PutTTL(key, value []byte, ttl time.Duration) {
	if !b.check("put", key, value) {
		return
	}
	if ttl <= 0 {
		b.fail(errorf(ErrInvalidArgument, "put %s: TTL is %v, want a positive duration", quoteKey(key), ttl))
		return
	}
	b.putExpiring(key, value, expiryMillis(b.db.opts.Clock.Now(), ttl))
}

// expiryMillis returns the first Unix millisecond at which a value written at now with the given
// ttl has expired.
func expiryMillis(now time.Time, ttl time.Duration) int64 {
	ms := ttl / time.Millisecond
	if ttl%time.Millisecond != 0 {
		ms++
	}
	return now.UnixMilli() + int64(ms)
}

func (b *Batch) putExpiring(key, value []byte, expiry int64) {
	b.scratch = entity.Encode(b.scratch[:0], value, expiry)
	b.add(ikey.KindEntity, key, b.scratch)
	b.userBytes += int64(len(value) - len(b.scratch))
	if cap(b.scratch) > 1<<20 {
		b.scratch = nil
	}
}

// Delete adds an operation that removes key. The key does not have to exist.
func (b *Batch) Delete(key []byte) {
	if b.check("delete", key, nil) {
		b.add(ikey.KindDelete, key, nil)
	}
}

// DeleteRange adds an operation that removes every key in [lo, hi). Both bounds must be valid keys,
// and lo must be less than hi.
func (b *Batch) DeleteRange(lo, hi []byte) {
	if !b.check("delete range", lo, nil) || !b.check("delete range", hi, nil) {
		return
	}
	if err := checkRange("delete range", lo, hi); err != nil {
		b.fail(err)
		return
	}
	b.add(ikey.KindRangeDelete, lo, hi)
}

func (b *Batch) check(op string, key, value []byte) bool {
	err := b.db.opts.checkKey(op, key)
	if err == nil {
		err = b.db.opts.checkValue(op, key, value)
	}
	if limit := b.db.opts.maxBatchBytes(); err == nil && int64(len(b.rep)+len(key)+len(value)) > limit {
		err = errorf(ErrInvalidArgument, "%s %s: the batch would exceed its limit of %d bytes (Options.MemoryBudget is %d): split it into smaller batches",
			op, quoteKey(key), limit, b.db.opts.MemoryBudget)
	}
	if err != nil {
		b.fail(err)
	}
	return err == nil
}

// fail records err as the batch's error unless there already is one. It adds the position of the
// failed operation if that is not the first.
func (b *Batch) fail(err error) {
	if b.err == nil {
		if b.count > 0 {
			err = fmt.Errorf("batch operation %d: %w", b.count+1, err)
		}
		b.err = err
	}
}

func (b *Batch) add(kind ikey.Kind, key, value []byte) {
	b.rep = batch.AppendOp(b.rep, kind, key, value)
	b.count++
	b.userBytes += int64(len(key) + len(value))
}

// maxBatchBytes returns the size limit of one batch: a quarter of the memory budget, but enough for
// two values of the maximum size. The limit leaves 1 KiB below wal.MaxRecord because Batch.check
// does not count the framing of the last operation.
func (o *Options) maxBatchBytes() int64 {
	return min(max(o.MemoryBudget/4, 2*int64(o.MaxValueBytes)+1<<20), wal.MaxRecord-1<<10)
}
