package cache

import "math"

// maxCompactCandidates is the number of slabs of a class that compact looks at: pinned blocks make
// some of them unmovable.
const maxCompactCandidates = 8

// slackDivisor is the part 1/slack of its slots that a class may leave free before it is compacted
// rather than another block evicted.
const slackDivisor = 16

// allocSlot gives h a slot for n bytes.
func (c *Cache) allocSlot(h *Handle, n int) {
	a := &c.arena
	cl := &a.classes[classOf(n)]
	for !cl.allocSlot(a, h, n) {
		if a.reserve(cl.slabBytes, c.capacity.Load()) {
			cl.addSlab(a, h, n)
			return
		}
		if !c.reclaim() {
			a.mapped.Add(cl.slabBytes) // everything is pinned: exceed
			cl.addSlab(a, h, n)
			return
		}
	}
}

// allocNoEvict gives h a slot for n bytes if one can be had without an eviction.
func (c *Cache) allocNoEvict(h *Handle, n int) bool {
	a := &c.arena
	cl := &a.classes[classOf(n)]
	if cl.allocSlot(a, h, n) {
		return true
	}
	for !a.reserve(cl.slabBytes, c.capacity.Load()) {
		if !a.dropEmptySlab() {
			return false
		}
	}
	cl.addSlab(a, h, n)
	return true
}

// allocLarge gives h a mapping of its own.
func (c *Cache) allocLarge(h *Handle, n int) {
	a := &c.arena
	h.size = (int64(n) + pageSize - 1) &^ (pageSize - 1)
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
	h.mapping = newRegion(h.size)
	h.buf = h.mapping.b[:n:n]
}

// trim evicts until the memory held fits the capacity or only pinned memory is left.
func (c *Cache) trim() {
	for c.arena.mapped.Load() > c.capacity.Load() && c.reclaim() {
	}
}

// reclaim makes one step towards free memory, the cheapest first: an empty slab, a slab's
// worth of scattered slots, a block. It reports false when all that is left is pinned.
func (c *Cache) reclaim() bool {
	return c.arena.dropEmptySlab() || c.compactFragmented() || c.evict(false) || c.compact(math.MaxInt) || c.evict(true)
}

// evict drops one block, going round the shards.
func (c *Cache) evict(high bool) bool {
	start := int(c.nextShard.Add(1))
	for i := range c.shards {
		s := &c.shards[(start+i)&(len(c.shards)-1)]
		s.mu.Lock()
		h := s.evict(high)
		s.mu.Unlock()
		if h != nil {
			h.free()
			return true
		}
	}
	return false
}

// compactFragmented is compact where it does not cost evictions soon after.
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

// compact empties one slab of the class with the most free bytes by moving its blocks into
// other slabs of the class, and unmaps it. Only classes count that are scattered(share).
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

// takeEmptiest takes the slab with the fewest blocks out of the bins; empty puts it back. A slab
// that could not be emptied goes to the end of its bin, so that the next call gets another.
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

// evacuate moves the blocks of s away and unmaps it; with a pinned block in it, it goes back.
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

// move copies the block of h out of slab s. It reports whether h no longer stands in the way:
// moved, or gone by itself.
func (c *Cache) move(h *Handle, s *slab) bool {
	if !h.cached() {
		return h.state.Load() == 0
	}
	sh := c.shardOf(h.hash)
	sh.mu.Lock()
	defer sh.mu.Unlock()
	if h.state.Load() != cachedBit { // pinned, or evicted and about to be freed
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
