package vfs

import (
	"errors"
	"os"

	"golang.org/x/sys/unix"
)

// directFlag is empty, because OpenBSD has no direct I/O.
const directFlag = 0

func directAlignment(*os.File) (int, error) { return 0, errors.ErrUnsupported }

func freeBytes(st *unix.Statfs_t) int64 { return st.F_bavail * int64(st.F_bsize) }
