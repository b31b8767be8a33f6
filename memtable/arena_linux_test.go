//go:build linux && !race && (amd64 || arm64 || 386 || arm)

package memtable

import (
	"bytes"
	"os"
	"testing"
	"unsafe"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"
)

// At vm.max_map_count, both mmap and munmap can fail. The test injects those errors, because the
// real limit crashes the Go runtime whenever that needs a mapping of its own.
func TestChunksAtMappingLimit(t *testing.T) {
	const n = minChunkLen
	old := mapChunk(n, false)
	defer old.unmap()
	old.b[0], old.b[n-1] = 1, 1
	mmap = func(int, int64, int, int, int) ([]byte, error) { return nil, unix.ENOMEM }
	munmap = func([]byte) error { return unix.ENOMEM }
	defer func() { mmap, munmap = unix.Mmap, unix.Munmap }()

	old.free()
	require.Zero(t, residentPages(t, old))

	c, dirty := newChunk(n, false)
	require.False(t, c.mapped || dirty)
	require.Equal(t, make([]byte, n), c.b)
	c.free()
}

// TestChunkEndsUseSmallPages checks that a nearly empty arena does not occupy huge pages.
func TestChunkEndsUseSmallPages(t *testing.T) {
	c := mapChunk(chunkLen, false)
	defer c.unmap()
	c.b[0], c.b[chunkLen-1] = 1, 1
	require.Equal(t, 2, residentPages(t, c))
}

func residentPages(t *testing.T, c chunk) int {
	resident := make([]byte, len(c.b)/os.Getpagesize())
	_, _, errno := unix.Syscall(unix.SYS_MINCORE, uintptr(c.base()), uintptr(len(c.b)), uintptr(unsafe.Pointer(&resident[0])))
	require.Zero(t, errno)
	return bytes.Count(resident, []byte{1})
}
