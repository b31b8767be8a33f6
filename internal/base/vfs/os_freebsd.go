package vfs

import (
	"os"

	"golang.org/x/sys/unix"
)

const directFlag = unix.O_DIRECT

// directAlignment assumes page alignment, because FreeBSD does not report the requirement.
func directAlignment(*os.File) (int, error) { return defaultAlignment, nil }

func freeBytes(st *unix.Statfs_t) int64 { return st.Bavail * int64(st.Bsize) }
