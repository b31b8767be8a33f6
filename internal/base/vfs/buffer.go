package vfs

import (
	"math/bits"
	"sync"
	"unsafe"
)

// The buffer pool has one size class for each power of two from 4 KiB to 4 MiB. Small classes use a
// sync.Pool, which the garbage collector drains. Large classes use free lists limited to
// largeIdleBytes each, so that the memory of a burst of large reads does not stay resident.
const (
	minClassBits    = 12
	firstLargeClass = 17
	maxClassBits    = 22
	largeIdleBytes  = 4 << 20
)

var (
	smallPools [firstLargeClass - minClassBits]sync.Pool
	largeLists = makeLargeLists()
)

func makeLargeLists() [maxClassBits - firstLargeClass + 1]chan *byte {
	var lists [maxClassBits - firstLargeClass + 1]chan *byte
	for i := range lists {
		lists[i] = make(chan *byte, largeIdleBytes>>(firstLargeClass+i))
	}
	return lists
}

// AlignedBuffer allocates a zeroed buffer of n bytes that is aligned for direct I/O. The buffer
// does not come from the pool.
func AlignedBuffer(n int) []byte {
	if n == 0 {
		return nil
	}
	return alignedBlock(n)[:n:n] // PutBuffer finds the size class from the capacity
}

// GetBuffer returns a pooled buffer of n bytes that is aligned for direct I/O. Its contents are
// undefined. The caller may pass it to PutBuffer once, after its last use.
func GetBuffer(n int) []byte {
	class, ok := classOf(n)
	if !ok {
		return AlignedBuffer(n)
	}
	size := 1 << class
	if class < firstLargeClass {
		if p, _ := smallPools[class-minClassBits].Get().(*byte); p != nil {
			return unsafe.Slice(p, size)[:n]
		}
		return AlignedBuffer(size)[:n]
	}
	select {
	case p := <-largeLists[class-firstLargeClass]:
		return unsafe.Slice(p, size)[:n]
	default:
		return AlignedBuffer(size)[:n]
	}
}

// PutBuffer returns a buffer from GetBuffer to the pool. The caller may have changed its length,
// but not its start or capacity. If the buffer has the wrong capacity or alignment, or the pool is
// full, PutBuffer leaves it to the garbage collector.
func PutBuffer(b []byte) {
	class, ok := classOf(cap(b))
	if !ok || cap(b) != 1<<class {
		return
	}
	p := unsafe.SliceData(b[:cap(b)])
	if uintptr(unsafe.Pointer(p))&(bufferAlign-1) != 0 {
		return
	}
	if class < firstLargeClass {
		smallPools[class-minClassBits].Put(p)
		return
	}
	select {
	case largeLists[class-firstLargeClass] <- p:
	default:
	}
}

// classOf returns log2 of the smallest size class that holds n bytes. It returns false if n is not
// positive or exceeds the largest class.
func classOf(n int) (class int, ok bool) {
	if n <= 0 || n > 1<<maxClassBits {
		return 0, false
	}
	return max(bits.Len(uint(n-1)), minClassBits), true
}

// addressOf returns the address of b's first byte. b must have a nonzero capacity.
func addressOf(b []byte) uintptr {
	return uintptr(unsafe.Pointer(unsafe.SliceData(b)))
}

// isAligned reports whether p and off satisfy the given direct I/O alignment.
func isAligned(alignment int, p []byte, off int64) bool {
	unit := uint64(alignment)
	return (uint64(off)|uint64(len(p)))&(unit-1) == 0 &&
		uint64(addressOf(p))&(min(unit, bufferAlign)-1) == 0
}

func roundDown(n, unit int64) int64 { return n &^ (unit - 1) }

func roundUp(n, unit int64) int64 { return (n + unit - 1) &^ (unit - 1) }
