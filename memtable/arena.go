package memtable

import (
	"fmt"
	"sync/atomic"
	"unsafe"
)

// arena allocates memory that is addressed by 31-bit offsets in units of 8 bytes. It grows one
// chunk at a time and frees all chunks at once. Converting an offset to an address takes one table
// lookup:
//
//	offset = chunk number << chunkShift | position within the chunk
//
// A single large reserved mapping would avoid the lookup. But the lookup is negligible compared
// with the cache misses of a tree descent, and a large reservation can fail.
//
// Only one goroutine may allocate. Any goroutine may call at with an offset that has been published
// to it.
type arena struct {
	chunks   [maxChunks]unsafe.Pointer
	mappings []chunk // every chunk, so that free can release it
	next     uint32  // start of the free space in the current chunk
	end      uint32  // end of the free space in the current chunk
	dirty    bool    // the current chunk came from the pool and is not zeroed
	used     atomic.Int64

	smallPages bool // see Options.SmallPages
}

const (
	unit      = 8
	chunkLen  = unit << chunkShift
	maxChunks = 1 << (31 - chunkShift)
	chunkMask = 1<<chunkShift - 1
	// minChunkLen is the size of a small memtable's first chunk, in bytes.
	minChunkLen = 64 << 10
)

// init allocates the first chunk. The chunk is shorter than chunkLen if sizeBytes is small.
func (a *arena) init(sizeBytes int64) {
	a.addChunk(0, int((max(1, min(sizeBytes, chunkLen))+minChunkLen-1)/minChunkLen*minChunkLen))
}

func (a *arena) addChunk(i uint32, n int) {
	if i >= maxChunks {
		panic(fmt.Sprintf("memtable: arena is full: it has reached its limit of %d bytes", uint64(maxChunks)*chunkLen))
	}
	c, dirty := newChunk(n, a.smallPages)
	a.dirty = dirty
	a.mappings = append(a.mappings, c)
	a.chunks[i] = c.base()
	a.next = i << chunkShift
	a.end = a.next + uint32(n/unit)
}

// alloc allocates n bytes, aligned to 8, and returns their offset. n must be much smaller than
// chunkLen. Only the leading zeroPrefix bytes are guaranteed to be zero.
func (a *arena) alloc(n, zeroPrefix uintptr) uint32 {
	units := a.reserve(n)
	a.next += units
	return a.zeroed(a.next-units, zeroPrefix)
}

// allocBack allocates n zeroed bytes from the end of the current chunk. Successive allocBack
// allocations are adjacent, regardless of calls to alloc between them.
func (a *arena) allocBack(n uintptr) uint32 {
	units := a.reserve(n)
	a.end -= units
	return a.zeroed(a.end, n)
}

// reserve ensures that the current chunk has n free bytes, adding a chunk if necessary, and returns
// n in units. It always leaves one unit free. An empty value is addressed just past its entry, and
// that address must be inside the chunk.
func (a *arena) reserve(n uintptr) (units uint32) {
	units = uint32((n + unit - 1) / unit)
	if a.end-a.next <= units {
		a.addChunk((a.end-1)>>chunkShift+1, chunkLen)
	}
	a.used.Add(int64(units) * unit)
	return units
}

func (a *arena) zeroed(off uint32, n uintptr) uint32 {
	if a.dirty {
		clear(unsafe.Slice((*byte)(a.at(off)), n))
	}
	return off
}

// at returns the address of offset off. It skips bounds checks, so off must have been allocated
// from this arena.
func (a *arena) at(off uint32) unsafe.Pointer {
	base := *(*unsafe.Pointer)(unsafe.Add(unsafe.Pointer(&a.chunks), uintptr(off>>chunkShift)*unsafe.Sizeof(uintptr(0))))
	return unsafe.Add(base, uintptr(off&chunkMask)*unit)
}

// free releases all chunks. Using an offset afterwards causes a memory fault.
func (a *arena) free() {
	for i := range a.mappings {
		a.chunks[i] = freedBase()
	}
	for _, c := range a.mappings {
		c.free()
	}
	a.mappings, a.next, a.end = nil, 0, 0
}
