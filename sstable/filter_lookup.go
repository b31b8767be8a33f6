package sstable

import (
	"sync/atomic"

	"github.com/cambiumdb/cambium/internal/lsm/cache"
	"github.com/cambiumdb/cambium/internal/lsm/ikey"
	"github.com/cambiumdb/cambium/sstable/block"
)

// MayContain checks the table's filter. It returns false only if the table has no point entry for
// user. The check is not included in Counters.
func (r *Reader) MayContain(user []byte) (bool, error) {
	key, ok := r.filterKey(user)
	if !ok {
		return true, nil
	}
	c := filterCursor{r: r}
	defer c.close()
	return c.mayContain(user, ikey.MakeTrailer(ikey.MaxSeq, ikey.KindSeek), key)
}

// filterIsPinned reports whether the whole filter stays in memory until Close.
func (r *Reader) filterIsPinned() bool { return r.filterBlock != nil && !r.partitionedFilter }

// mayContain looks up key in the part of the filter that covers the position (user, seq).
func (r *Reader) mayContain(user []byte, seq uint64, key []byte) (may bool, err error) {
	r.counters.FilterChecks.Add(1)
	if r.filterIsPinned() {
		may = r.filter.mayContain(key)
	} else {
		c := filterCursor{r: r}
		may, err = c.mayContain(user, ikey.MakeTrailer(seq, ikey.KindSeek), key)
		c.close()
	}
	if !may && err == nil {
		r.counters.FilterNegatives.Add(1)
	}
	return may, err
}

// filterCursor reads a table's filter through the cache. It pins the blocks of its last lookup
// until close, so lookups in key order read each partition once.
type filterCursor struct {
	r      *Reader
	top    *cache.Handle // the index of partitions, if the Reader does not pin it
	block  *cache.Handle // the block that filter refers to, if the Reader does not pin it
	handle block.Handle  // the location of that block
	filter filter
}

// mayContain looks up key in the part of the filter that covers the position (user, t).
func (c *filterCursor) mayContain(user []byte, t ikey.Trailer, key []byte) (bool, error) {
	if err := c.seek(user, t); err != nil {
		return false, err
	}
	return c.filter.mayContain(key), nil
}

// seek loads the filter, or the partition of it that covers the key (user, t).
func (c *filterCursor) seek(user []byte, t ikey.Trailer) (err error) {
	r := c.r
	if r.filterIsPinned() {
		c.handle, c.filter = r.filterHandle, r.filter
		return nil
	}
	if !r.partitionedFilter {
		return c.load(r.filterHandle)
	}
	top := r.filterBlock
	if top == nil {
		if c.top == nil {
			if c.top, err = r.src.Read(r.filterHandle, block.ReadOptions{}); err != nil {
				return err
			}
		}
		top = c.top
	}
	g := getStates.Get().(*getState)
	defer getStates.Put(g)
	it := &g.index.top
	defer it.Reset()
	if err := it.Init(top.Bytes(), r.filterFormat(), r.src.Origin(r.filterHandle)); err != nil {
		return err
	}
	if !it.SeekGE(user, t) && it.Err() == nil {
		it.Last() // as in RocksDB, the last partition covers all larger keys
	}
	if !it.Valid() {
		c.unload()
		return it.Err()
	}
	return c.load(it.Handle())
}

func (c *filterCursor) load(h block.Handle) error {
	if c.block != nil && c.handle == h {
		return nil
	}
	c.unload()
	b, err := c.r.src.Read(h, block.ReadOptions{})
	if err != nil {
		return err
	}
	c.block, c.handle, c.filter = b, h, parseFilter(b.Bytes())
	return nil
}

// unload leaves the cursor with a filter that matches every key.
func (c *filterCursor) unload() {
	if c.block != nil {
		c.block.Release()
		c.block, c.filter = nil, filter{}
	}
}

func (c *filterCursor) close() {
	c.unload()
	if c.top != nil {
		c.top.Release()
		c.top = nil
	}
}

// filterBenefit decides whether Get uses a filter that is not pinned. Such a filter takes cache
// space and may cost a read, but it saves reads only if the key is absent. Get therefore skips it
// while more than three in four lookups in the table find their key, as is typical for the last
// level.
type filterBenefit struct {
	score atomic.Int32 // rises for absent keys and falls for present ones
}

const (
	absentKeyScore  = 3
	presentKeyScore = -1
	maxFilterScore  = 32 // bounds the number of lookups that it takes to adapt to a new workload
)

func (b *filterBenefit) worthReading() bool { return b.score.Load() >= 0 }

// record notes whether a lookup found its key. Concurrent calls may lose updates, which is
// harmless.
func (b *filterBenefit) record(found bool) {
	old, step := b.score.Load(), int32(absentKeyScore)
	if found {
		step = presentKeyScore
	}
	if score := min(max(old+step, -maxFilterScore), maxFilterScore); score != old {
		b.score.Store(score)
	}
}
