package engine

import (
	"encoding/binary"
	"fmt"

	"github.com/cambiumdb/cambium/internal/lsm/cache"
	"github.com/cambiumdb/cambium/internal/lsm/ikey"
	"github.com/cambiumdb/cambium/internal/lsm/iterator"
	"github.com/cambiumdb/cambium/internal/lsm/operands"
)

// mergeRead collects the operands that a read finds for one key, newest first, and applies them.
//
// The value of a key as of one of its operands never changes, unless the value below the operands
// expires or a repair loses entries. A read that has applied many operands therefore stores its
// result in the block cache, under the sequence number of the newest one. A later read stops when
// it reaches that operand.
type mergeRead struct {
	family *Family
	tx     *txState  // nil outside of a transaction
	now    int64     // the time of the read, in Unix milliseconds
	own    *memTable // the transaction's writes to the family, or nil
	epoch  uint64    // the cacheEpoch of the read state
	chain  operands.Chain
}

// minCachedOperands is the number of operands from which a result is cached.
const minCachedOperands = 16

// cacheKey returns the key of the result as of the operand seq. Its file number lies above those of
// all files. The operands that a transaction has written have sequence numbers of their own.
func (m *mergeRead) cacheKey(seq uint64) cache.Key {
	const resultsFile = 1 << 62
	if seq >= firstOwnSeq {
		return cache.Key{File: resultsFile + m.own.privateID, Offset: seq}
	}
	return cache.Key{File: resultsFile, Offset: seq}
}

// add collects the next older operand and returns nil. If the result as of that operand is cached,
// add returns the result instead. The caller must then end its search and pass the result to apply.
func (m *mergeRead) add(k ikey.Key, operand []byte) (base *storedValue) {
	if base = m.cached(k); base != nil {
		m.tx.noteLive(m.family, ikey.Key{User: k.User}, base)
		return base
	}
	var op operands.Merger
	if m.family.settings.merge != nil {
		op = merger{m.family.settings.merge}
	}
	// The transaction's operands and its snapshot's may have invisible entries between them.
	m.chain.KeepAll = m.chain.KeepAll || k.Seq() >= firstOwnSeq
	m.chain.Add(op, k, operand)
	return nil
}

// A cached result consists of the family's ID (4 bytes), the time of the read (8), the expiry time
// of the value below the operands or -1 (8), the length of the key (4), the epoch (8), the key and
// the value. The result is valid between the two times. An ingest gives all its keys the same
// sequence number, so a reader has to compare the key.
const resultHeaderLen = 32

// cached returns a copy of the cached result as of the operand k, or nil.
func (m *mergeRead) cached(k ikey.Key) *storedValue {
	if !m.family.hasCachedResults.Load() {
		return nil
	}
	h := m.family.db.cache.Get(m.cacheKey(k.Seq()))
	if h == nil {
		return nil
	}
	defer h.Release()
	b := h.Bytes()
	if binary.LittleEndian.Uint64(b[24:]) != m.epoch {
		return nil
	}
	keyEnd := resultHeaderLen + binary.LittleEndian.Uint32(b[20:])
	if binary.LittleEndian.Uint32(b) != m.family.meta.ID || !m.family.meta.Order.Equal(b[resultHeaderLen:keyEnd], k.User) {
		return nil
	}
	readAt := int64(binary.LittleEndian.Uint64(b[4:]))
	expiry := int64(binary.LittleEndian.Uint64(b[12:]))
	v := storedValue{expires: expiry >= 0, expiryMillis: expiry}
	if m.now < readAt || (v.expires && v.expired(m.now)) {
		return nil
	}
	v.bytes = append([]byte{}, b[keyEnd:]...)
	return &v
}

func (m *mergeRead) store(key, value []byte, base *storedValue) {
	f := m.family
	expiry := int64(-1)
	if base != nil && base.expires {
		expiry = max(0, base.expiryMillis)
	}
	h := f.db.cache.Alloc(resultHeaderLen + len(key) + len(value))
	defer h.Release()
	b := binary.LittleEndian.AppendUint32(h.Bytes()[:0], f.meta.ID)
	b = binary.LittleEndian.AppendUint64(b, uint64(m.now))
	b = binary.LittleEndian.AppendUint64(b, uint64(expiry))
	b = binary.LittleEndian.AppendUint32(b, uint32(len(key)))
	b = binary.LittleEndian.AppendUint64(b, m.epoch)
	_ = append(append(b, key...), value...)
	f.db.cache.Replace(m.cacheKey(m.chain.Newest()), h, cache.Normal)
	f.hasCachedResults.Store(true)
}

// apply returns the value that results from the operands. base is the live value below them, or
// nil. The result may alias base. rs is the read state that has the operands.
func (m *mergeRead) apply(rs *readState, key []byte, base *storedValue) (v storedValue, err error) {
	f := m.family
	if f.settings.merge == nil {
		return v, fmt.Errorf("key %s: %w", quoteKey(key), f.missingOperator(""))
	}
	if base != nil {
		v.bytes = base.bytes
		if base.inBlob {
			err = f.readValue(*base, func(b []byte) error {
				v.bytes = append([]byte{}, b...)
				return nil
			})
		}
	}
	if err != nil || m.chain.Len() == 0 {
		return v, err
	}
	var entries iterator.Iterator
	if m.chain.NeedsIterator() {
		it := Iterator{db: f.db, family: f, order: f.meta.Order, readState: rs, readSeq: m.chain.Newest()}
		it.lower, it.upper = key, it.order.Successor(key)
		entries = iterator.NewMerging(it.order, it.openRuns()...)
		defer entries.Close()
	}
	v.bytes, err = m.chain.Apply(merger{f.settings.merge}, key, v.bytes, entries)
	if entries != nil && entries.Err() != nil {
		return v, f.db.readError(entries.Err())
	}
	if err != nil {
		return v, err
	}
	if m.chain.Len() >= minCachedOperands && int64(len(v.bytes)) <= f.db.budget.cache/16 {
		m.store(key, v.bytes, base)
	}
	return v, nil
}
