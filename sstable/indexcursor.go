package sstable

import (
	"github.com/cambiumdb/cambium/internal/cache"
	"github.com/cambiumdb/cambium/internal/ikey"
	"github.com/cambiumdb/cambium/sstable/block"
)

// indexCursor iterates over the handles of a table's data blocks, in a single-level or a
// partitioned index. Call init before using it.
type indexCursor struct {
	r        *Reader
	top      block.IndexIter
	part     block.IndexIter // current partition, if twoLevel is set
	partRef  *cache.Handle   // pins the block that part reads
	twoLevel bool
	loadErr  error
}

func (c *indexCursor) init(r *Reader) error {
	c.reset()
	c.r, c.twoLevel = r, r.props.IndexType == indexPartitioned
	return c.top.Init(r.index.Bytes(), r.topFormat(), r.indexOrigin)
}

// reset unpins the current partition and detaches the cursor from its Reader.
func (c *indexCursor) reset() {
	c.unload()
	c.top.Reset()
	c.loadErr, c.r = nil, nil
}

func (c *indexCursor) unload() {
	c.part.Reset()
	if c.partRef != nil {
		c.partRef.Release()
		c.partRef = nil
	}
}

// load opens the partition at which top is positioned.
func (c *indexCursor) load() bool {
	c.unload()
	if !c.top.Valid() {
		return false
	}
	h := c.top.Handle()
	b, err := c.r.src.Read(h, block.ReadOptions{Priority: cache.High})
	if err != nil {
		c.loadErr = err
		return false
	}
	c.partRef = b
	if err := c.part.Init(b.Bytes(), c.r.format, c.r.src.Origin(h)); err != nil {
		c.loadErr = err
		return false
	}
	return true
}

func (c *indexCursor) err() error {
	switch {
	case c.loadErr != nil:
		return c.loadErr
	case c.top.Err() != nil:
		return c.top.Err()
	}
	return c.part.Err()
}

// leaf returns the iterator whose handles refer to data blocks.
func (c *indexCursor) leaf() *block.IndexIter {
	if c.twoLevel {
		return &c.part
	}
	return &c.top
}

func (c *indexCursor) handle() block.Handle { return c.leaf().Handle() }
func (c *indexCursor) userKey() []byte      { return c.leaf().UserKey() }

// seekGE moves to the first block whose separator is at or after the key (user, t).
func (c *indexCursor) seekGE(user []byte, t ikey.Trailer) bool {
	c.loadErr = nil
	ok := c.top.SeekGE(user, t)
	if !c.twoLevel {
		return ok
	}
	if !ok {
		c.unload()
		return false
	}
	if !c.load() {
		return false
	}
	if c.part.SeekGE(user, t) {
		return true
	}
	return c.part.Err() == nil && c.nextPart()
}

func (c *indexCursor) first() bool {
	c.loadErr = nil
	ok := c.top.First()
	if !c.twoLevel {
		return ok
	}
	return c.forward(ok)
}

func (c *indexCursor) last() bool {
	c.loadErr = nil
	ok := c.top.Last()
	if !c.twoLevel {
		return ok
	}
	return c.backward(ok)
}

func (c *indexCursor) next() bool {
	if !c.twoLevel {
		return c.top.Next()
	}
	if c.part.Next() {
		return true
	}
	return c.err() == nil && c.nextPart()
}

func (c *indexCursor) prev() bool {
	if !c.twoLevel {
		return c.top.Prev()
	}
	if c.part.Prev() {
		return true
	}
	return c.err() == nil && c.backward(c.top.Prev())
}

func (c *indexCursor) nextPart() bool { return c.forward(c.top.Next()) }

// forward moves to the first entry of the first nonempty partition at or after top. ok indicates
// whether top is valid.
func (c *indexCursor) forward(ok bool) bool {
	for ; ok; ok = c.top.Next() {
		if !c.load() {
			return false
		}
		if c.part.First() {
			return true
		}
		if c.part.Err() != nil {
			return false
		}
	}
	c.unload()
	return false
}

// backward moves to the last entry of the last nonempty partition at or before top. ok indicates
// whether top is valid.
func (c *indexCursor) backward(ok bool) bool {
	for ; ok; ok = c.top.Prev() {
		if !c.load() {
			return false
		}
		if c.part.Last() {
			return true
		}
		if c.part.Err() != nil {
			return false
		}
	}
	c.unload()
	return false
}
