package cache

import "math"

// maxCompactCandidates is the number of slabs that one compaction tries to evacuate. It may need
// several attempts, because a pinned block cannot be moved.
const maxCompactCandidates = 8

// slackDivisor sets the fragmentation that a class may have before compaction is preferred to
// eviction. The threshold is one slab plus 1/slackDivisor of the class's slots.
const slackDivisor = 16

// allocSlot assigns h a slot for n bytes, reclaiming memory if necessary.
func (c *Cache) allocSlot(h *Handle, n int) {
	a := &c.arena
	cl := &a.classes[classOf(n)]
	for !cl.allocSlot(a, h, n) {
		if a.reserve(cl.slabBytes, c.capacity.Load()) {
			cl.addSlab(a, h, n)
			return
		}
		if !c.reclaim() {
			a.mapped.Add(cl.slabBytes) // everything is pinned, so exceed the capacity
			cl.addSlab(a, h, n)
			return
		}
	}
}

// allocNoEvict assigns h a slot for n bytes, or returns false if that would require an eviction.
func (c *Cache) allocNoEvict(h *Handle, n int) bool {
	a := &c.arena
	cl := &a.classes[classOf(n)]
	if cl.allocSlot(a, h, n) {
		return true
	}
	for !a.reserve(cl.slabBytes, c.capacity.Load()) {
		if !c.dropUnused() {
			return false
		}
	}
	cl.addSlab(a, h, n)
	return true
}

// allocLarge assigns h its own run of pages with at least n bytes.
func (c *Cache) allocLarge(h *Handle, n int) {
	a := &c.arena
	h.size = roundToPages(int64(n))
	for !a.reserve(h.size, c.capacity.Load()) {
		if !c.reclaim() {
			a.mapped.Add(h.size)
			break
		}
	}
	if a.onHeap {
		h.buf = make([]byte, n)
		return
	}
	h.pages = a.largePages.alloc(int(h.size))
	h.buf = h.pages.b[:n:n]
}

// trim reclaims memory until the cache is within its capacity or only pinned memory remains.
func (c *Cache) trim() {
	for c.arena.mapped.Load() > c.capacity.Load() && c.reclaim() {
	}
}

// reclaim takes one step toward freeing memory, and returns false if everything left is pinned. It
// uses the first of these that works:
//
//  1. Free an unused slab or segment.
//  2. Compact a heavily fragmented class.
//  3. If the uncompressed tier exceeds its share, evict a block that does not have High priority.
//  4. Evict a segment of the compressed tier.
//  5. Evict an uncompressed block that does not have High priority.
//  6. Compact any class with a slab's worth of free slots.
//  7. Evict a block with High priority.
func (c *Cache) reclaim() bool {
	return c.reclaimSurplus() || c.evictSegment() || c.evict(false) || c.compact(math.MaxInt) || c.evict(true)
}

// reclaimSurplus is like reclaim, but takes only the first three steps.
func (c *Cache) reclaimSurplus() bool {
	return c.dropUnused() || c.compactFragmented() || (c.surplus() > 0 && c.evict(false))
}

func (c *Cache) dropUnused() bool { return c.arena.dropEmptySlab() || c.dropFreeSegment() }

// evict evicts one block, visiting the shards round-robin. It considers High blocks only if high is
// set.
func (c *Cache) evict(high bool) bool {
	start := int(c.nextShard.Add(1))
	for i := range c.shards {
		s := &c.shards[(start+i)&(len(c.shards)-1)]
		s.mu.Lock()
		h := s.evict(high)
		s.mu.Unlock()
		if h != nil {
			if h.isCopy && h.queue == mainQueue { // the compressed tier did not see the hits on this copy
				c.compressedShardOf(h.key).markRead(h.key)
			}
			h.free()
			return true
		}
	}
	return false
}

// compactFragmented compacts a class only if enough slots stay free that the next allocations will
// not have to evict.
func (c *Cache) compactFragmented() bool {
	if !c.arena.fragmented.Load() {
		return false
	}
	c.arena.fragmented.Store(false)
	if !c.compact(slackDivisor) {
		return false
	}
	c.arena.fragmented.Store(true)
	return true
}

// compact frees one slab by moving its blocks to other slabs of the same class. Among the classes
// for which isFragmented(divisor) is true, it picks the one with the most free bytes. It reports
// whether it freed a slab.
func (c *Cache) compact(divisor int) bool {
	var best *class
	var bestFree int64
	for i := range c.arena.classes {
		cl := &c.arena.classes[i]
		cl.mu.Lock()
		free := int64(cl.free) * int64(cl.size)
		if free > bestFree && cl.isFragmented(divisor) {
			best, bestFree = cl, free
		}
		cl.mu.Unlock()
	}
	if best == nil {
		return false
	}
	for range maxCompactCandidates {
		s := best.takeEmptiest()
		if s == nil {
			return false
		}
		if c.evacuate(s) {
			return true
		}
	}
	return false
}

// takeEmptiest removes a slab from the emptiest bin of partly used slabs and marks it as
// evacuating. It returns nil if there is none. The caller must pass the slab to evacuate.
func (cl *class) takeEmptiest() *slab {
	cl.mu.Lock()
	defer cl.mu.Unlock()
	for b := 1; b < fullBins; b++ {
		if s := cl.bins[b]; s != nil {
			cl.unlink(s)
			s.evacuating = true
			cl.free -= len(s.freeSlots)
			cl.total -= len(s.owners)
			return s
		}
	}
	return nil
}

// evacuate moves all blocks out of s, frees it and returns true. If a block cannot be moved,
// evacuate puts s at the end of its bin, so that the next attempt picks another slab, and returns
// false.
func (c *Cache) evacuate(s *slab) bool {
	cl := s.class
	cl.mu.Lock()
	owners := make([]*Handle, 0, len(s.owners))
	for _, h := range s.owners {
		if h != nil {
			owners = append(owners, h)
		}
	}
	cl.mu.Unlock()
	for _, h := range owners {
		if !c.move(h, s) {
			break
		}
	}
	cl.mu.Lock()
	s.evacuating = false
	done := s.live() == 0
	if !done {
		cl.free += len(s.freeSlots)
		cl.total += len(s.owners)
		cl.link(s)
		cl.moveLast(s)
	}
	cl.mu.Unlock()
	if done {
		c.arena.drop(s)
	}
	return done
}

// moveLast moves s to the end of its bin.
func (cl *class) moveLast(s *slab) {
	last := s
	for last.next != nil {
		last = last.next
	}
	if last == s {
		return
	}
	cl.unlink(s)
	last.next, s.prev = s, last
}

// move relocates the block h from s to another slab of the same class. It returns true if it moved
// the block or the block has already been released for freeing. It returns false if the block is
// pinned or no slot is free.
func (c *Cache) move(h *Handle, s *slab) bool {
	if !h.cached() {
		return h.state.Load() == 0
	}
	sh := c.shardOf(h.hash)
	sh.mu.Lock()
	defer sh.mu.Unlock()
	if h.state.Load() != cachedBit { // pinned, or just evicted
		return h.state.Load() == 0
	}
	buf, slot := h.buf, h.slot
	if !s.class.allocSlot(&c.arena, h, len(buf)) {
		return false
	}
	copy(h.buf, buf)
	if c.arena.onHeap {
		poison(buf)
	}
	s.class.mu.Lock()
	s.class.freeSlotLocked(&c.arena, s, slot)
	s.class.mu.Unlock()
	return true
}
