package vfs

import (
	"os"

	"golang.org/x/sys/unix"
)

// DirtyBytes returns the size of the pages in [off, off+n) of f that wait for writeback. It returns
// 0 if Map has not mapped f or cachestat(2) fails, as before Linux 6.5.
func DirtyBytes(f File, off, n int64) int64 {
	var stat unix.Cachestat_t
	if m, ok := f.(*mappedFile); ok {
		_ = control(m.file, func(fd int) error { // an error leaves stat zero
			return unix.Cachestat(uint(fd), &unix.CachestatRange{Off: uint64(off), Len: uint64(n)}, &stat, 0)
		})
	}
	return int64(stat.Dirty) * int64(os.Getpagesize())
}
