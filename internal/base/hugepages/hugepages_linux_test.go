package hugepages

import (
	"fmt"
	"os"
	"strings"
	"testing"
	"unsafe"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"
)

// pageFlags returns the VmFlags of the mapping that contains an address. See proc(5).
func pageFlags(t *testing.T, at uintptr) []string {
	maps, err := os.ReadFile("/proc/self/smaps")
	require.NoError(t, err)
	within := false
	for line := range strings.Lines(string(maps)) {
		var from, to uintptr
		if n, _ := fmt.Sscanf(line, "%x-%x ", &from, &to); n == 2 {
			within = from <= at && at < to
		} else if flags, ok := strings.CutPrefix(line, "VmFlags:"); ok && within {
			return strings.Fields(flags)
		}
	}
	require.Fail(t, "address is not mapped", "%x", at)
	return nil
}

func TestPrefer(t *testing.T) {
	if _, err := os.Stat("/sys/kernel/mm/transparent_hugepage"); err != nil {
		t.Logf("nothing to check: this kernel has no transparent huge pages: %v", err)
		return
	}
	b, err := unix.Mmap(-1, 0, 4<<20, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_ANON|unix.MAP_PRIVATE)
	require.NoError(t, err)
	defer func() { require.NoError(t, unix.Munmap(b)) }()
	at := uintptr(unsafe.Pointer(&b[len(b)/2]))
	require.NotContains(t, pageFlags(t, at), "hg")
	Prefer(b)
	require.Contains(t, pageFlags(t, at), "hg")
}
