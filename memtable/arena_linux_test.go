//go:build linux && !race && (amd64 || arm64 || 386 || arm)

package memtable

import (
	"bytes"
	"os"
	"os/exec"
	"runtime"
	"testing"
	"unsafe"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/cambiumdb/cambium/internal/testing/testenv"
)

// TestChunksAtMappingLimit uses up the mappings of a child process. It then frees a chunk whose
// mapping would have to be split, and allocates another.
func TestChunksAtMappingLimit(t *testing.T) {
	testenv.Slow(t)
	const inChild = "CAMBIUM_TEST_MAPPING_LIMIT"
	if os.Getenv(inChild) == "" {
		child := exec.Command(os.Args[0], "-test.run=^"+t.Name()+"$")
		child.Env = append(os.Environ(), inChild+"=1")
		out, err := child.CombinedOutput()
		require.NoError(t, err, "%s", out)
		return
	}
	const n = minChunkLen
	chunks := []chunk{mapChunk(n, false), mapChunk(n, false), mapChunk(n, false)}
	// The runtime needs mappings to grow the heap, so leave it some free space.
	runtime.KeepAlive(make([]byte, 16<<20))
	runtime.GC()
	var spare [64]unsafe.Pointer
	for i := 0; ; i++ {
		// Mappings with different protections cannot be merged.
		p, err := unix.MmapPtr(-1, 0, nil, 1, i%2*unix.PROT_READ, unix.MAP_ANON|unix.MAP_PRIVATE)
		if err != nil {
			break
		}
		spare[i%len(spare)] = p
		if i > 1<<21 {
			t.Skip("vm.max_map_count is too high for this test")
		}
	}
	chunks[1].free()
	c, _ := newChunk(n, false)
	for _, p := range spare {
		_ = unix.MunmapPtr(p, 1)
	}
	require.False(t, c.mapped)
	require.Equal(t, make([]byte, n), c.b)
	c.free()
}

// TestChunkEndsUseSmallPages checks that a nearly empty arena does not occupy huge pages.
func TestChunkEndsUseSmallPages(t *testing.T) {
	c := mapChunk(chunkLen, false)
	defer c.unmap()
	c.b[0], c.b[chunkLen-1] = 1, 1
	resident := make([]byte, chunkLen/os.Getpagesize())
	_, _, errno := unix.Syscall(unix.SYS_MINCORE, uintptr(c.base()), chunkLen, uintptr(unsafe.Pointer(&resident[0])))
	require.Zero(t, errno)
	require.Equal(t, 2, bytes.Count(resident, []byte{1}))
}
