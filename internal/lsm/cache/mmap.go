package cache

import (
	"runtime"
	"unsafe"

	"golang.org/x/sys/unix"
)

func mapMemory(n int) ([]byte, error) {
	p, err := unix.MmapPtr(-1, 0, nil, uintptr(n), unix.PROT_READ|unix.PROT_WRITE, unix.MAP_ANON|unix.MAP_PRIVATE)
	if err != nil {
		return nil, err
	}
	return unsafe.Slice((*byte)(p), n), nil
}

// unmapMemory unmaps a result of mapMemory. The kernel merges adjacent mappings, so this may have
// to split one, which fails at vm.max_map_count. Only address space is lost then, provided that the
// caller has discarded the pages.
func unmapMemory(b []byte) {
	_ = unix.MunmapPtr(unsafe.Pointer(unsafe.SliceData(b)), uintptr(len(b)))
}

// discardMemory returns the pages of b to the system, but keeps them mapped. b must consist of
// whole pages. If the call fails, as it does for locked memory, the pages stay resident.
func discardMemory(b []byte) {
	advice := unix.MADV_FREE
	if runtime.GOOS == "linux" {
		advice = unix.MADV_DONTNEED // unlike MADV_FREE, it lowers the resident size immediately
	}
	_ = unix.Madvise(b, advice)
}
