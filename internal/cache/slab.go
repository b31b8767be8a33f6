package cache

import (
	"math/bits"
	"sync"
	"sync/atomic"

	"github.com/cambiumdb/cambium/internal/hugepages"
)

const (
	pageSize     = 4096
	minClassSize = 128
	maxClassSize = 32 << 10
	classCount   = 8*8 + 1 // eight steps for each doubling from minClassSize to maxClassSize

	minSlab = 16 << 10
	maxSlab = 4 << 20

	extentBytes         = 64 << 20
	minHugePageCapacity = 32 << 20 // of capacity: a huge page of which little is used is a small part of that
)

// classOf returns the smallest class that holds n bytes, n <= maxClassSize.
func classOf(n int) int {
	if n <= minClassSize {
		return 0
	}
	k := bits.Len(uint(n-1)) - 1 // n is in (2^k, 2^(k+1)]
	return (k-7)*8 + (n-1)>>(k-3) - 7
}

// classSize is the slot size of class i in bytes.
func classSize(i int) int { return (8 + i%8) << (i/8 + 4) }

// arena is all memory of a cache.
type arena struct {
	mapped     atomic.Int64 // bytes mapped or about to be
	emptySlabs atomic.Int64 // empty slabs that wait for use
	fragmented atomic.Bool  // some class may be worth compacting
	onHeap     bool         // slots are of the Go heap; slabs only keep the books
	classes    [classCount]class

	useExtents atomic.Bool // slabs lie side by side in tracts

	mu     sync.Mutex // guards rest
	extent []byte     // of the last tract: nobody has written to it, so that it has no memory
}

func (a *arena) init(capacity int64, onHeap bool) {
	a.onHeap = onHeap
	target := min(max(capacity/1024, minSlab), maxSlab)
	for i := range a.classes {
		cl := &a.classes[i]
		cl.size = classSize(i)
		cl.slabBytes = (int64(max(int(target)/cl.size, 4))*int64(cl.size) + pageSize - 1) &^ (pageSize - 1)
		cl.slots = int(cl.slabBytes) / cl.size
	}
}

// reserve takes n bytes when they fit into limit.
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

// fullBins is the number of bins for slabs with free slots, by how full they are: bin 0 holds
// the empty ones, bin fullBins the full ones.
const fullBins = 8

// class is the slabs of one slot size.
type class struct {
	size, slots int
	slabBytes   int64

	mu          sync.Mutex          // guards bins, free, total and all slabs of the class
	bins        [fullBins + 1]*slab // lists through slab.next
	free, total int                 // slots, without those of a slab that is being emptied
}

// slab is one mapping cut into slots.
type slab struct {
	class      *class
	mem        region
	freeSlots  []uint16  // free slots
	owners     []*Handle // who has each slot
	bin        int
	prev, next *slab
	evacuating bool // takes no new owners, is in no bin
}

// region is memory from the operating system, or from the heap where that refused.
type region struct {
	b      []byte
	mapped bool
}

func newRegion(n int64) region {
	if b, err := mapMemory(int(n)); err == nil {
		return region{b, true}
	}
	return region{b: make([]byte, n)}
}

// newSlab returns n bytes for a slab.
func (a *arena) newSlab(n int64) region {
	if b := a.allocFromExtent(n); b != nil {
		return region{b, true}
	}
	return newRegion(n)
}

// allocFromExtent returns n bytes next to those of the slab before, so that the system can put them into the same huge page; nil: slabs
// lie anywhere.
func (a *arena) allocFromExtent(n int64) []byte {
	a.mu.Lock()
	defer a.mu.Unlock()
	if !a.useExtents.Load() {
		return nil
	}
	if int64(len(a.extent)) < n {
		extent, err := mapMemory(extentBytes)
		if err != nil {
			return nil
		}
		hugepages.Prefer(extent)
		a.unmapExtent()
		a.extent = extent
	}
	slab := a.extent[:n:n]
	a.extent = a.extent[n:]
	return slab
}

// releaseExtent gives back what no slab has taken. Slabs lie anywhere from now on.
func (a *arena) releaseExtent() {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.unmapExtent()
	a.useExtents.Store(false)
}

func (a *arena) unmapExtent() {
	if len(a.extent) > 0 {
		unmapMemory(a.extent)
	}
	a.extent = nil
}

func (r region) unmap() {
	if r.mapped {
		unmapMemory(r.b)
	}
}

func (s *slab) live() int { return len(s.owners) - len(s.freeSlots) }

// wantBin is the bin that the slab belongs into.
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

// allocSlot gives h a slot for n bytes from a slab that has one, the fullest first.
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

// addSlab makes a slab, whose bytes are reserved, and gives h a slot of it.
func (cl *class) addSlab(a *arena, h *Handle, n int) {
	s := &slab{class: cl, owners: make([]*Handle, cl.slots), freeSlots: make([]uint16, cl.slots)}
	if !a.onHeap {
		s.mem = a.newSlab(cl.slabBytes)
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

// assignSlot gives h a vacant slot of s.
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

// freeSlot takes the slot of h back. The first empty slab of a class stays for the next
// allocation, further ones go to the operating system. Those of tracts stay until their room is needed: a compaction
// empties hundreds, which the next flushes fill again, and to give one back splits a huge page.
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

// freeSlotLocked frees a slot and returns its slab when that is to be dropped.
func (cl *class) freeSlotLocked(a *arena, s *slab, slot int) (toDrop *slab) {
	s.owners[slot] = nil
	s.freeSlots = append(s.freeSlots, uint16(slot))
	if s.evacuating {
		return nil
	}
	cl.free++
	if s.live() == 0 && cl.bins[0] != nil && !a.useExtents.Load() {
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

// isFragmented reports whether the class can lose a slab and keep total/share slots free.
func (cl *class) isFragmented(divisor int) bool {
	return cl.free >= cl.slots+cl.total/divisor
}

// removeSlab takes s out of the class.
func (cl *class) removeSlab(s *slab) {
	cl.unlink(s)
	cl.free -= len(s.freeSlots)
	cl.total -= len(s.owners)
}

// drop unmaps a slab that its class forgot.
func (a *arena) drop(s *slab) {
	if s == nil {
		return
	}
	s.mem.unmap()
	a.mapped.Add(-s.class.slabBytes)
}

// dropEmptySlab unmaps one empty slab and reports whether there was one.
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
