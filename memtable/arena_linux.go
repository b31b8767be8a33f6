//go:build linux && !race && (amd64 || arm64 || 386 || arm)

package memtable

import (
	"math/bits"
	"sync"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/cambiumdb/cambium/internal/base/hugepages"
)

// chunkShift sets the chunk size to 32 MiB of address space, or to 8 MiB on a 32-bit system. A page
// becomes resident on first use.
const chunkShift = 20 + 2*(bits.UintSize/64)

// hugePageLen is the usual size of a huge page.
const hugePageLen = 2 << 20

// Tests replace these system calls to make them fail.
var mmap, munmap = unix.Mmap, unix.Munmap

// chunk is a private mapping outside the Go heap, or part of the heap if mmap failed.
type chunk struct {
	b          []byte
	mapped     bool
	smallPages bool
}

// chunkPool holds freed chunks of chunkLen bytes for later memtables. Reusing a resident page is
// worthwhile because faulting in and zeroing a new page costs more than filling it. Pooled chunks
// are marked MADV_FREE, so the kernel can reclaim their pages under memory pressure, and they count
// toward no memory budget.
var chunkPool struct {
	sync.Mutex
	chunks []chunk
}

// maxPooledChunks limits the size of the process-wide pool. It is enough for two memtables of the
// default size, which the engine flushes to one table and frees together while their successors
// fill.
const maxPooledChunks = 4

// newChunk returns a chunk of n bytes. The bytes are zero unless dirty is true.
func newChunk(n int, smallPages bool) (c chunk, dirty bool) {
	if n == chunkLen && !smallPages {
		if c := takePooledChunk(); c.mapped {
			return c, true
		}
	}
	return mapChunk(n, smallPages), false
}

func takePooledChunk() chunk {
	chunkPool.Lock()
	defer chunkPool.Unlock()
	n := len(chunkPool.chunks)
	if n == 0 {
		return chunk{}
	}
	c := chunkPool.chunks[n-1]
	chunkPool.chunks = chunkPool.chunks[:n-1]
	return c
}

// poolChunk adds c to the pool and reports whether it did. It rejects c if the pool is full, if c
// is not a standard chunk, or if madvise fails.
func poolChunk(c chunk) bool {
	if len(c.b) != chunkLen || c.smallPages || unix.Madvise(c.b, unix.MADV_FREE) != nil {
		return false
	}
	chunkPool.Lock()
	defer chunkPool.Unlock()
	if len(chunkPool.chunks) == maxPooledChunks {
		return false
	}
	chunkPool.chunks = append(chunkPool.chunks, c)
	return true
}

// mapChunk maps n zeroed bytes. If that fails, as it does at vm.max_map_count, it uses the Go heap.
func mapChunk(n int, smallPages bool) chunk {
	b, err := mmap(-1, 0, n, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_ANON|unix.MAP_PRIVATE|unix.MAP_NORESERVE)
	if err != nil {
		return chunk{b: make([]byte, n)}
	}
	// The arena fills a chunk from both ends. Small pages there keep a nearly empty memtable small.
	hugepages.Avoid(b)
	if n > 2*hugePageLen && !smallPages {
		hugepages.Prefer(b[hugePageLen : n-hugePageLen])
	}
	return chunk{b: b, mapped: true, smallPages: smallPages}
}

func (c chunk) base() unsafe.Pointer { return unsafe.Pointer(unsafe.SliceData(c.b)) }

func (c chunk) free() {
	if c.mapped && !poolChunk(c) {
		c.unmap()
	}
}

// releasePool unmaps the pooled chunks.
func releasePool() {
	for c := takePooledChunk(); c.mapped; c = takePooledChunk() {
		c.unmap()
	}
}

func (c chunk) unmap() {
	// The kernel merges adjacent mappings, so munmap may have to split one, which fails at
	// vm.max_map_count. The pages can still be freed, and only address space is lost.
	if munmap(c.b) != nil {
		_ = unix.Madvise(c.b, unix.MADV_DONTNEED)
	}
}

// freedBase returns the base address that replaces a freed chunk's. It points to an inaccessible
// mapping, so that a later access faults.
var freedBase = sync.OnceValue(func() unsafe.Pointer {
	b, err := unix.Mmap(-1, 0, chunkLen, unix.PROT_NONE, unix.MAP_ANON|unix.MAP_PRIVATE|unix.MAP_NORESERVE)
	if err != nil {
		return nil // most offsets from nil fault too
	}
	return unsafe.Pointer(unsafe.SliceData(b))
})
