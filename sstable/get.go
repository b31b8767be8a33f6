package sstable

import (
	"bytes"
	"sync"

	"github.com/cambiumdb/cambium/internal/cache"
	"github.com/cambiumdb/cambium/internal/ikey"
	"github.com/cambiumdb/cambium/sstable/block"
)

// Value is an entry found by Get. Bytes points into a pinned block and is valid until Release.
type Value struct {
	Trailer ikey.Trailer
	Bytes   []byte
	block   *cache.Handle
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
	filtered := r.filterBlock != nil
	if filtered {
		may, err := r.mayContain(user, seq)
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

// MayContain checks the table's filter. It returns false only if the table has no point entry for
// user.
func (r *Reader) MayContain(user []byte) (bool, error) {
	if r.filterBlock == nil {
		return true, nil
	}
	return r.mayContain(user, ikey.MaxSeq)
}

func (r *Reader) mayContain(user []byte, seq uint64) (bool, error) {
	r.counters.FilterChecks.Add(1)
	may, err := true, error(nil)
	if r.partitionedFilter {
		may, err = r.partitionMayContain(user, ikey.MakeTrailer(seq, ikey.KindSeek))
	} else {
		may = r.filter.mayContain(user)
	}
	if !may && err == nil {
		r.counters.FilterNegatives.Add(1)
	}
	return may, err
}

// partitionMayContain checks the filter partition that covers user.
func (r *Reader) partitionMayContain(user []byte, t ikey.Trailer) (bool, error) {
	g := getStates.Get().(*getState)
	defer getStates.Put(g)
	it := &g.index.top
	defer it.Reset()
	if err := it.Init(r.filterBlock.Bytes(), r.filterFormat(), r.filterOrigin); err != nil {
		return false, err
	}
	if !it.SeekGE(user, t) && it.Err() == nil {
		it.Last() // as in RocksDB, the last partition covers all larger keys
	}
	if !it.Valid() {
		return true, it.Err()
	}
	b, err := r.src.Read(it.Handle(), block.ReadOptions{Priority: cache.High})
	if err != nil {
		return false, err
	}
	defer b.Release()
	f := parseFilter(b.Bytes())
	return f.mayContain(user), nil
}

// get finds the first entry at or after the key (user, t), and returns it if its user key is user.
func (g *getState) get(r *Reader, user []byte, t ikey.Trailer) (Value, bool, error) {
	if err := g.index.init(r); err != nil {
		return Value{}, false, err
	}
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
			if bytes.Equal(k.User, user) {
				return Value{Trailer: k.Trailer, Bytes: g.data.Value(), block: b}, true, nil
			}
			b.Release()
			return Value{}, false, nil
		}
		// If this block's separator has the same user key, the entry may start the next block.
		more := g.data.Err() == nil && bytes.Equal(g.index.userKey(), user)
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
	if r.globalSeqPlusOne != 0 {
		it.SetGlobalSeq(r.globalSeqPlusOne - 1)
	}
	return nil
}
