package vfs

import (
	"os"

	"golang.org/x/sys/unix"
)

// directFlag is empty, because Darwin has no O_DIRECT.
const directFlag = 0

// directAlignment turns off caching for f. Only page-aligned transfers bypass the cache.
func directAlignment(f *os.File) (int, error) {
	return defaultAlignment, control(f, func(fd int) error {
		_, err := unix.FcntlInt(uintptr(fd), unix.F_NOCACHE, 1)
		return err
	})
}

func freeBytes(st *unix.Statfs_t) int64 { return int64(st.Bavail) * int64(st.Bsize) }
