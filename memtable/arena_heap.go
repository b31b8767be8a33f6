//go:build race || !linux || !(amd64 || arm64 || 386 || arm)

package memtable

import "unsafe"

// chunkShift sets the chunk size to 8 MiB.
const chunkShift = 20

// chunk is pointer-free memory on the Go heap. It replaces the mmap-based chunk on other platforms
// and under the race detector. The race detector ignores memory outside the heap, so it would
// neither find races in a mapping nor recognize atomic operations there as synchronization.
type chunk []uint64

func newChunk(n int, _ bool) (c chunk, dirty bool) { return make(chunk, n/unit), false }

func (c chunk) base() unsafe.Pointer { return unsafe.Pointer(unsafe.SliceData(c)) }

// free does nothing, because the garbage collector reclaims the chunk.
func (chunk) free() {}

func releasePool() {}

// freedBase returns the base address that replaces a freed chunk's, so that a later access faults.
func freedBase() unsafe.Pointer { return nil }
