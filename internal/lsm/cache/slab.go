package cache

import (
	"math/bits"
	"sync"
	"sync/atomic"
)

const (
	minClassSize = 128
	maxClassSize = 32 << 10
	classCount   = 8*8 + 1 // eight classes per doubling from minClassSize to maxClassSize

	minSlab = 16 << 10
	maxSlab = 4 << 20
)

// classOf returns the index of the smallest class that holds n bytes. n must not exceed
// maxClassSize.
func classOf(n int) int {
	if n <= minClassSize {
		return 0
	}
	k := bits.Len(uint(n-1)) - 1 // n is in (2^k, 2^(k+1)]
	return (k-7)*8 + (n-1)>>(k-3) - 7
}

// classSize returns the slot size of class i in bytes.
func classSize(i int) int { return (8 + i%8) << (i/8 + 4) }

// arena manages the memory of a cache.
type arena struct {
	mapped     atomic.Int64 // bytes in slabs and large buffers, or reserved for them
	emptySlabs atomic.Int64 // number of empty slabs kept for reuse
	fragmented atomic.Bool  // some class may be worth compacting
	onHeap     bool         // buffers come from the Go heap, and slabs only do the accounting
	classes    [classCount]class

	// Large buffers have their own pool, so that slabs do not fragment their free runs.
	slabPages, largePages pagePool
}

func (a *arena) init(capacity int64, onHeap bool) {
	a.onHeap = onHeap
	a.slabPages.init(capacity)
	a.largePages.init(capacity)
	target := min(max(capacity/1024, minSlab), maxSlab)
	for i := range a.classes {
		cl := &a.classes[i]
		cl.size = classSize(i)
		cl.slabBytes = roundToPages(int64(max(int(target)/cl.size, 4) * cl.size))
		cl.slots = int(cl.slabBytes) / cl.size
	}
}

// reserve adds n to the mapped bytes and returns true, unless the total would exceed limit.
func (a *arena) reserve(n, limit int64) bool {
	for {
		held := a.mapped.Load()
		if held+n > limit {
			return false
		}
		if a.mapped.CompareAndSwap(held, held+n) {
			return true
		}
	}
}

// Slabs are grouped into bins by occupancy. Bin 0 holds the empty slabs, bin fullBins holds the
// full ones, and the bins in between hold the partly used ones.
const fullBins = 8

// class holds the slabs of one slot size.
type class struct {
	size, slots int
	slabBytes   int64

	mu          sync.Mutex          // guards bins, free, total and all slabs of the class
	bins        [fullBins + 1]*slab // lists of slabs, linked through slab.next
	free, total int                 // slot counts, excluding slabs that are being evacuated
}

// slab is a memory region divided into equal slots.
type slab struct {
	class      *class
	mem        region
	freeSlots  []uint16  // indexes of the free slots
	owners     []*Handle // the handle that occupies each slot, or nil
	bin        int
	prev, next *slab
	evacuating bool // the slab is being compacted, so it is in no bin and gets no new blocks
}

func (s *slab) live() int { return len(s.owners) - len(s.freeSlots) }

// wantBin returns the bin that matches the slab's current occupancy.
func (s *slab) wantBin() int {
	live := s.live()
	switch {
	case live == 0:
		return 0
	case live == len(s.owners):
		return fullBins
	}
	return 1 + live*(fullBins-1)/len(s.owners)
}

func (cl *class) link(s *slab) {
	s.bin = s.wantBin()
	s.prev, s.next = nil, cl.bins[s.bin]
	if s.next != nil {
		s.next.prev = s
	}
	cl.bins[s.bin] = s
}

func (cl *class) unlink(s *slab) {
	if s.prev != nil {
		s.prev.next = s.next
	} else {
		cl.bins[s.bin] = s.next
	}
	if s.next != nil {
		s.next.prev = s.prev
	}
	s.prev, s.next = nil, nil
}

func (cl *class) rebin(s *slab) {
	if s.wantBin() != s.bin {
		cl.unlink(s)
		cl.link(s)
	}
}

// allocSlot assigns h a slot for n bytes from an existing slab, preferring fuller slabs. It returns
// false if no slot is free.
func (cl *class) allocSlot(a *arena, h *Handle, n int) bool {
	cl.mu.Lock()
	defer cl.mu.Unlock()
	for b := fullBins - 1; b >= 0; b-- {
		if s := cl.bins[b]; s != nil {
			if b == 0 {
				a.emptySlabs.Add(-1)
			}
			cl.assignSlot(a, s, h, n)
			return true
		}
	}
	return false
}

// addSlab creates a slab and assigns h one of its slots. The caller must have reserved the slab's
// bytes.
func (cl *class) addSlab(a *arena, h *Handle, n int) {
	s := &slab{class: cl, owners: make([]*Handle, cl.slots), freeSlots: make([]uint16, cl.slots)}
	if !a.onHeap {
		s.mem = a.slabPages.alloc(int(cl.slabBytes))
	}
	for i := range s.freeSlots {
		s.freeSlots[i] = uint16(cl.slots - 1 - i)
	}
	cl.mu.Lock()
	defer cl.mu.Unlock()
	cl.free += cl.slots
	cl.total += cl.slots
	cl.link(s)
	cl.assignSlot(a, s, h, n)
}

// assignSlot assigns h a free slot of s. The caller must hold cl.mu.
func (cl *class) assignSlot(a *arena, s *slab, h *Handle, n int) {
	slot := int(s.freeSlots[len(s.freeSlots)-1])
	s.freeSlots = s.freeSlots[:len(s.freeSlots)-1]
	s.owners[slot] = h
	cl.free--
	cl.rebin(s)
	h.slab, h.slot, h.size = s, slot, int64(cl.size)
	if a.onHeap {
		h.buf = make([]byte, n)
	} else {
		h.buf = s.mem.b[slot*cl.size : slot*cl.size+n : slot*cl.size+n]
	}
}

// freeSlot frees the slot of h. A class keeps one empty slab for the next allocation and frees any
// others.
func (cl *class) freeSlot(a *arena, h *Handle) {
	buf := h.buf
	if a.onHeap {
		poison(buf)
	}
	cl.mu.Lock()
	h.buf = nil
	toDrop := cl.freeSlotLocked(a, h.slab, h.slot)
	cl.mu.Unlock()
	a.drop(toDrop)
}

// freeSlotLocked frees a slot and returns its slab if the caller must drop it. The caller must hold
// cl.mu.
func (cl *class) freeSlotLocked(a *arena, s *slab, slot int) (toDrop *slab) {
	s.owners[slot] = nil
	s.freeSlots = append(s.freeSlots, uint16(slot))
	if s.evacuating {
		return nil
	}
	cl.free++
	if s.live() == 0 && cl.bins[0] != nil {
		cl.removeSlab(s)
		return s
	}
	if s.live() == 0 {
		a.emptySlabs.Add(1)
	}
	cl.rebin(s)
	if cl.isFragmented(slackDivisor) && !a.fragmented.Load() {
		a.fragmented.Store(true)
	}
	return nil
}

// isFragmented reports whether the class would still have total/divisor free slots after losing one
// slab's worth.
func (cl *class) isFragmented(divisor int) bool {
	return cl.free >= cl.slots+cl.total/divisor
}

// removeSlab removes s from its bin and from the slot counts.
func (cl *class) removeSlab(s *slab) {
	cl.unlink(s)
	cl.free -= len(s.freeSlots)
	cl.total -= len(s.owners)
}

// drop frees a slab that has been removed from its class. s may be nil.
func (a *arena) drop(s *slab) {
	if s == nil {
		return
	}
	s.mem.free()
	a.mapped.Add(-s.class.slabBytes)
}

// dropEmptySlab frees one empty slab and reports whether there was one.
func (a *arena) dropEmptySlab() bool {
	if a.emptySlabs.Load() == 0 {
		return false
	}
	for i := range a.classes {
		cl := &a.classes[i]
		cl.mu.Lock()
		s := cl.bins[0]
		if s != nil {
			cl.removeSlab(s)
			a.emptySlabs.Add(-1)
		}
		cl.mu.Unlock()
		if s != nil {
			a.drop(s)
			return true
		}
	}
	return false
}
