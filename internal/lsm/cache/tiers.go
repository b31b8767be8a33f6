package cache

import (
	"math/rand/v2"
	"sync/atomic"
)

const (
	// shareScale is the value of store.uncompressedShare that stands for the whole capacity.
	// minShare is its lowest value.
	shareScale = 8192
	minShare   = shareScale / 32
	// deviceReadCost is the cost of reading a block from the device, in decompressions.
	deviceReadCost = 32
	// A miss shifts the share only if the tier would have had a hit with 1/marginDivisor of the
	// capacity as additional memory.
	marginDivisor = 16
	// A full cache keeps the result of one in admitEvery decompressions. A hot block is soon
	// admitted, and most reads of cold blocks evict nothing.
	admitEvery = 8

	// minTieredCapacity is the least capacity with a compressed tier. In a smaller cache, the
	// partly filled segments would waste more than compression saves.
	minTieredCapacity = 2 << 20

	minSegment, maxSegment = 64 << 10, 1 << 20
	// indexEntryBytes is the Go heap memory that the index needs per block, including garbage.
	indexEntryBytes = 80
)

// segmentPool allocates the segments of the compressed tier.
type segmentPool struct {
	size  int
	bytes atomic.Int64  // charged for the segments that the shards hold
	free  chan *segment // unused, but resident and charged, to avoid page faults on reuse
}

func (p *segmentPool) init(capacity int64) {
	p.size = int(roundToPages(min(max(capacity/2048, minSegment), maxSegment)))
	p.free = make(chan *segment, 1+capacity/4/int64(p.size))
}

// InsertCompressed caches a copy of the compressed block b. It does nothing if b is larger than
// MaxCompressedBytes or the cache is too small.
func (c *Cache) InsertCompressed(k Key, b []byte, p Priority) {
	if !c.tiered() {
		return
	}
	k.owner = c.owner
	if c.compressedShardOf(k).evictedRecently(k, c.ghostWindow(len(b))) {
		c.shiftShare(-deviceReadCost)
	}
	c.insertCompressed(k, b, p, c.reclaim)
}

// tiered reports whether the cache is large enough to use its compressed tier.
func (c *Cache) tiered() bool { return c != nil && c.capacity.Load() >= minTieredCapacity }

// insertCompressed implements InsertCompressed. It calls reclaim to free memory, and gives up if
// that returns false.
func (c *Cache) insertCompressed(k Key, b []byte, p Priority, reclaim func() bool) bool {
	if len(b) > MaxCompressedBytes || c.closed.Load() {
		return false
	}
	var spare *segment
	for s := c.compressedShardOf(k); !s.insert(k, b, p, &spare); {
		if spare = c.allocSegment(int64(c.segments.size/(len(b)+entryHeaderLen)), reclaim); spare == nil {
			return false
		}
	}
	c.freeSegment(spare)
	if c.arena.mapped.Load() > c.capacity.Load() { // the capacity was lowered, or a charge raised
		c.trim()
	}
	return true
}

func (c *Cache) compressedShardOf(k Key) *compressedShard {
	return &c.compressed[k.hash()&uint64(len(c.compressed)-1)]
}

// allocSegment returns a segment that is expected to hold the given number of blocks, or nil if
// reclaim cannot make room for one.
func (c *Cache) allocSegment(blocks int64, reclaim func() bool) *segment {
	p := &c.segments
	charge := int64(p.size) + blocks*indexEntryBytes
	for {
		select {
		case seg := <-p.free:
			c.arena.mapped.Add(charge - seg.charge) // its earlier blocks may have had another size
			seg.charge = charge
			p.bytes.Add(charge)
			return seg
		default:
		}
		if c.arena.reserve(charge, c.capacity.Load()) {
			p.bytes.Add(charge)
			if c.arena.onHeap {
				return &segment{mem: region{b: make([]byte, p.size)}, charge: charge}
			}
			return &segment{mem: c.arena.slabPages.alloc(p.size), charge: charge}
		}
		if !reclaim() {
			return nil
		}
	}
}

// freeSegment keeps seg for reuse, or returns its memory to the system. seg may be nil.
func (c *Cache) freeSegment(seg *segment) {
	if seg == nil {
		return
	}
	c.segments.bytes.Add(-seg.charge)
	select {
	case c.segments.free <- seg:
	default:
		c.dropSegment(seg)
	}
}

func (c *Cache) dropSegment(seg *segment) {
	seg.mem.free()
	c.arena.mapped.Add(-seg.charge)
}

// dropFreeSegment returns the memory of an unused segment, and reports whether there was one.
func (c *Cache) dropFreeSegment() bool {
	select {
	case seg := <-c.segments.free:
		c.dropSegment(seg)
		return true
	default:
		return false
	}
}

// evictSegment evicts one segment of the compressed tier, visiting the shards round-robin.
func (c *Cache) evictSegment() bool {
	if c.segments.bytes.Load() == 0 {
		return false
	}
	start := int(c.nextCompressedShard.Add(1))
	for i := range c.compressed {
		if seg := c.compressed[(start+i)&(len(c.compressed)-1)].evict(); seg != nil {
			c.freeSegment(seg)
			return true
		}
	}
	return false
}

// AllocDecompressed is like Alloc, for the decompressed copy of a block in the compressed tier. If
// the cache is full, it usually returns a temporary buffer, which Insert ignores.
func (c *Cache) AllocDecompressed(n int) *Handle {
	if c.tiered() && n <= maxClassSize && c.freeBytes() < c.capacity.Load()/64 && rand.IntN(admitEvery) != 0 {
		return newScratch(n)
	}
	h := c.Alloc(n)
	h.isCopy = true
	return h
}

// HasSpace reports whether the cache has room for prefetched blocks. It counts free memory, and the
// memory by which the uncompressed tier exceeds its share. The total must exceed both 1/32 of the
// capacity and four segments.
func (c *Cache) HasSpace() bool {
	return c != nil && c.freeBytes()+max(0, c.surplus()) > max(c.capacity.Load()/32, int64(4*c.segments.size))
}

// freeBytes estimates the part of the capacity that holds no blocks.
func (c *Cache) freeBytes() int64 { return c.capacity.Load() - c.arena.mapped.Load() + c.idleBytes() }

// idleBytes estimates the size of the unused segments and slabs that the cache keeps.
func (c *Cache) idleBytes() int64 {
	return int64(len(c.segments.free)*c.segments.size) + c.arena.emptySlabs.Load()*c.arena.classes[0].slabBytes
}

// surplus returns the bytes by which the unpinned part of the uncompressed tier exceeds its share.
func (c *Cache) surplus() int64 {
	held := c.arena.mapped.Load() - c.idleBytes() - c.segments.bytes.Load() - c.PinnedBytes()
	return held - c.capacity.Load()/shareScale*c.uncompressedShare.Load()
}

// ghostWindow returns the number of a shard's most recent evictions for which a miss shifts the
// share, if blocks have n bytes. See marginDivisor.
func (c *Cache) ghostWindow(n int) int {
	return int(c.capacity.Load() / int64(marginDivisor*len(c.shards)) / int64(max(n, minClassSize)))
}

// shiftShare adds delta to the share of the uncompressed tier. Concurrent updates may be lost.
func (c *Cache) shiftShare(delta int64) {
	c.uncompressedShare.Store(min(max(c.uncompressedShare.Load()+delta, minShare), shareScale))
}
