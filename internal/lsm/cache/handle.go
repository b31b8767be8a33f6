package cache

import (
	"slices"
	"sync"
	"sync/atomic"

	"github.com/cambiumdb/cambium/internal/base/invariants"
)

// cachedBit is set in Handle.state while the block is in the cache. The lower bits count pins.
const cachedBit = int64(1) << 32

// Handle is a reference to a buffer. Get and Alloc return a pinned handle, and the buffer stays
// valid until the matching Release. The caller must not use the handle after that.
type Handle struct {
	buf   []byte
	state atomic.Int64 // cachedBit plus the pin count; the buffer is freed at zero
	pins  *atomic.Int64
	cache *Cache // nil if the buffer came from newScratch

	// The buffer's location. Slab compaction changes it, but only while it holds the shard's mutex
	// and the block is not pinned.
	slab  *slab // nil if the buffer has its own pages
	slot  int
	pages region
	size  int64 // bytes charged against the capacity

	// Insert sets these fields. The shard's mutex guards them afterwards.
	key          Key
	hash         uint64
	chain        *Handle // next handle in the hash bucket
	newer, older *Handle // neighbors in the eviction queue
	fileNext     *Handle
	filePrev     *Handle
	queue        queueID
	freq         uint8

	successor successor

	compressed bool // the buffer is a private copy of a block in the compressed tier
	isCopy     bool // the buffer is a decompressed copy of a block for the compressed tier
}

var scratchHandles = sync.Pool{New: func() any { return new(Handle) }}

// newScratch returns a pinned buffer of n bytes on the Go heap, which belongs to no cache.
func newScratch(n int) *Handle {
	h := scratchHandles.Get().(*Handle)
	if cap(h.buf) < n {
		h.buf = slices.Grow([]byte(nil), n)
	}
	h.buf, h.compressed = h.buf[:n], false
	h.state.Store(1)
	return h
}

// Compressed reports whether the block came from the compressed tier, so that the caller must
// decompress it.
func (h *Handle) Compressed() bool { return h.compressed }

// Bytes returns the buffer. The caller may modify it only between Alloc and Insert.
func (h *Handle) Bytes() []byte {
	if invariants.Enabled {
		invariants.Check(h.state.Load()&(cachedBit-1) > 0, "cache: Bytes called on the released block %v", h.key)
	}
	return h.buf
}

func (h *Handle) pin() {
	if h.state.Add(1)&(cachedBit-1) == 1 && h.pins != nil {
		h.pins.Add(h.size)
	}
}

// Release unpins the buffer. It panics if the buffer is not pinned, because the memory may already
// have been reused.
func (h *Handle) Release() {
	size := h.size // read it first, because compaction may write it once the pin is dropped
	state := h.state.Add(-1)
	if state < 0 || state&(cachedBit-1) == cachedBit-1 {
		panic("cache: block released more often than it was pinned")
	}
	if state&(cachedBit-1) != 0 {
		return
	}
	c := h.cache
	if c == nil {
		poison(h.buf)
		if cap(h.buf) <= maxClassSize && !invariants.Enabled {
			scratchHandles.Put(h)
		}
		return
	}
	h.pins.Add(-size)
	if state == 0 {
		h.free()
	}
	if c.arena.mapped.Load() > c.capacity.Load() {
		c.trim()
	}
}

func (h *Handle) cached() bool { return h.state.Load()&cachedBit != 0 }

// pinned reports whether any caller holds a reference to the buffer.
func (h *Handle) pinned() bool { return h.state.Load()&(cachedBit-1) != 0 }

// free returns the buffer's memory to the arena. The goroutine that lowered state to zero must call
// it.
func (h *Handle) free() {
	a := &h.cache.arena
	if h.slab == nil {
		buf, own := h.buf, h.pages
		h.buf, h.pages = nil, region{}
		if a.onHeap {
			poison(buf)
		}
		own.free()
		a.mapped.Add(-h.size)
		return
	}
	h.slab.class.freeSlot(a, h)
}

// poison overwrites a freed buffer in builds with invariants.
func poison(b []byte) {
	if !invariants.Enabled || len(b) == 0 {
		return
	}
	// The race detector checks a copy much faster than the same number of single writes.
	b[0] = 0xdb
	for filled := 1; filled < len(b); filled *= 2 {
		copy(b[filled:], b[:filled])
	}
}
