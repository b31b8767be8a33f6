package sstable

import (
	"github.com/cambiumdb/cambium/internal/lsm/cache"
	"github.com/cambiumdb/cambium/internal/lsm/ikey"
	"github.com/cambiumdb/cambium/sstable/block"
)

// indexCursor iterates over the handles of a table's data blocks, in a single-level or a
// partitioned index. Call init or initSequential before using it.
//
// Index blocks that the Reader does not pin are cached with the same priority as data blocks. A
// miss on either costs one read, so the cache should keep whichever is used more often.
type indexCursor struct {
	r         *Reader
	src       *block.Source
	read      block.ReadOptions
	readahead block.Readahead
	top       block.IndexIter
	topRef    *cache.Handle // pins the block that top reads, unless the Reader does
	topLoaded bool
	part      block.IndexIter // current partition, if twoLevel is set
	partRef   *cache.Handle   // pins the block that part reads
	twoLevel  bool
	loadErr   error
}

// partitionReadahead is the size in bytes of a sequential cursor's reads.
const partitionReadahead = 64 << 10

func (c *indexCursor) init(r *Reader) {
	c.reset()
	c.r, c.src, c.twoLevel = r, r.src, r.props.Partitioned()
}

// initSequential is like init, for one pass over the index. The cursor reads from src, several
// partitions at a time, and does not add blocks to the cache.
func (c *indexCursor) initSequential(r *Reader, src *block.Source) {
	c.init(r)
	c.src, c.read.NoFill = src, true
	if c.twoLevel {
		c.readahead.SetSize(partitionReadahead)
		c.read.Readahead = &c.readahead
	}
}

// reset unpins the cursor's blocks and detaches it from its Reader.
func (c *indexCursor) reset() {
	if c.r == nil {
		return
	}
	c.unload()
	c.top.Reset()
	if c.topRef != nil {
		c.topRef.Release()
	}
	if c.read.Readahead != nil {
		c.readahead.Close()
	}
	c.r, c.src, c.read, c.topRef, c.topLoaded, c.loadErr = nil, nil, block.ReadOptions{}, nil, false, nil
}

// start prepares the cursor for first, last or seekGE. It clears the error of an earlier read, and
// loads the top level if necessary.
func (c *indexCursor) start() bool {
	c.loadErr = nil
	if c.topLoaded {
		return c.top.Err() == nil
	}
	b := c.r.index
	if b == nil {
		if b, c.loadErr = c.src.Read(c.r.footer.index, block.ReadOptions{NoFill: c.read.NoFill}); c.loadErr != nil {
			return false
		}
		c.topRef = b
	}
	c.topLoaded = true
	return c.top.Init(b.Bytes(), c.r.topFormat(), c.r.indexOrigin) == nil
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
	b, err := c.src.Read(h, c.read)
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
	if !c.start() {
		return false
	}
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
	if !c.start() {
		return false
	}
	ok := c.top.First()
	if !c.twoLevel {
		return ok
	}
	return c.forward(ok)
}

func (c *indexCursor) last() bool {
	if !c.start() {
		return false
	}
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
