//go:build linux && !race && (amd64 || arm64)

package memtable

import (
	"fmt"
	"sync"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/cambiumdb/cambium/internal/hugepages"
)

// chunkShift sets the chunk size to 32 MiB of address space. A page becomes resident on first use.
const chunkShift = 22

// chunk is a private mapping outside the Go heap.
type chunk []byte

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

// newChunk returns a chunk of n bytes. The bytes are zero unless dirty is true. Like the Go
// runtime, newChunk panics if the process runs out of address space.
func newChunk(n int) (c chunk, dirty bool) {
	if n == chunkLen {
		if c := takePooledChunk(); c != nil {
			return c, true
		}
	}
	return mapChunk(n), false
}

func takePooledChunk() chunk {
	chunkPool.Lock()
	defer chunkPool.Unlock()
	n := len(chunkPool.chunks)
	if n == 0 {
		return nil
	}
	c := chunkPool.chunks[n-1]
	chunkPool.chunks = chunkPool.chunks[:n-1]
	return c
}

// poolChunk adds c to the pool and reports whether it did. It rejects c if the pool is full, if c
// is not of the standard size, or if madvise fails.
func poolChunk(c chunk) bool {
	if len(c) != chunkLen || unix.Madvise(c, unix.MADV_FREE) != nil {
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

// mapChunk maps n zeroed bytes.
func mapChunk(n int) chunk {
	b, err := unix.Mmap(-1, 0, n, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_ANON|unix.MAP_PRIVATE|unix.MAP_NORESERVE)
	if err != nil {
		panic(fmt.Sprintf("memtable: mmap of %d bytes failed: %v", n, err))
	}
	hugepages.Prefer(b)
	return b
}

func (c chunk) base() unsafe.Pointer { return unsafe.Pointer(unsafe.SliceData(c)) }

func (c chunk) free() {
	if poolChunk(c) {
		return
	}
	if err := unix.Munmap(c); err != nil {
		panic(fmt.Sprintf("memtable: munmap of %d bytes failed: %v", len(c), err))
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
