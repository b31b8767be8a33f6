package sstable

import (
	"bytes"
	"sync"

	"github.com/cambiumdb/cambium/internal/lsm/cache"
	"github.com/cambiumdb/cambium/internal/lsm/ikey"
	"github.com/cambiumdb/cambium/sstable/block"
)

// Value is an entry found by Get. Bytes points into a pinned block and is valid until Release.
type Value struct {
	Trailer ikey.Trailer
	Bytes   []byte
	// Key is a copy of the entry's user key if its bytes differ from the argument of Get, and
	// otherwise nil.
	Key   []byte
	block *cache.Handle
}

// Release unpins the block that holds the value. It does nothing for the zero Value.
func (v *Value) Release() {
	if v.block != nil {
		v.block.Release()
		v.block = nil
	}
}

// getState holds the iterators of one Get. It is pooled so that Get does not allocate.
type getState struct {
	index indexCursor
	data  block.Iter
}

var getStates = sync.Pool{New: func() any { return new(getState) }}

// Get returns the newest point entry for user whose sequence number is at most seq. ok is false if
// there is none. Get ignores range tombstones. The caller must release the value.
func (r *Reader) Get(user []byte, seq uint64) (v Value, ok bool, err error) {
	filterKey, hasFilter := r.filterKey(user)
	optionalFilter := hasFilter && !r.filterIsPinned()
	if optionalFilter {
		defer func() { r.filterBenefit.record(ok) }()
	}
	filtered := hasFilter && (!optionalFilter || r.filterBenefit.worthReading())
	if filtered {
		may, err := r.mayContain(user, seq, filterKey)
		if err != nil || !may {
			return Value{}, false, err
		}
	}
	g := getStates.Get().(*getState)
	v, ok, err = g.get(r, user, ikey.MakeTrailer(seq, ikey.KindSeek))
	g.index.reset()
	g.data.Reset()
	getStates.Put(g)
	if filtered && !ok && err == nil {
		r.counters.FilterFalsePositives.Add(1)
	}
	if ok && r.embedded {
		key, value, err := r.inlineEmbedded(ikey.Key{Trailer: v.Trailer}, v.Bytes)
		if err != nil {
			v.Release()
			return Value{}, false, err
		}
		v.Trailer, v.Bytes = key.Trailer, value
	}
	return v, ok, err
}

// get finds the first entry at or after the key (user, t), and returns it if its user key is user.
func (g *getState) get(r *Reader, user []byte, t ikey.Trailer) (Value, bool, error) {
	g.index.init(r)
	for ok := g.index.seekGE(user, t); ok; ok = g.index.next() {
		h := g.index.handle()
		b, err := r.readData(&g.index, block.ReadOptions{})
		if err != nil {
			return Value{}, false, err
		}
		if err := r.initData(&g.data, b.Bytes(), h); err != nil {
			b.Release()
			return Value{}, false, err
		}
		if g.data.SeekForGet(user, t) {
			k := g.data.Key()
			if !r.order.Equal(k.User, user) {
				b.Release()
				return Value{}, false, nil
			}
			v := Value{Trailer: k.Trailer, Bytes: g.data.Value(), block: b}
			if !r.order.Distinct() && !bytes.Equal(k.User, user) {
				v.Key = append([]byte{}, k.User...)
			}
			return v, true, nil
		}
		// If this block's separator has the same user key, the entry may start the next block.
		more := g.data.Err() == nil && r.order.Equal(g.index.userKey(), user)
		b.Release()
		if err := g.data.Err(); err != nil || !more {
			return Value{}, false, err
		}
	}
	return Value{}, false, g.index.err()
}

// initData initializes it over an uncompressed data block, and applies the table's global sequence
// number.
func (r *Reader) initData(it *block.Iter, data []byte, h block.Handle) error {
	if err := it.Init(data, r.src.Origin(h)); err != nil {
		return err
	}
	it.Order = r.order
	if r.globalSeqPlusOne != 0 {
		it.SetGlobalSeq(r.globalSeqPlusOne - 1)
	}
	return nil
}
