//go:build unix && !linux

package vfs

import (
	"errors"
	"os"

	"golang.org/x/sys/unix"
)

// directAlignment assumes page alignment, because these systems do not report the requirement.
func directAlignment(*os.File) (int, error) { return defaultAlignment, nil }

// allocate is unsupported, so Preallocate only extends the file.
func allocate(int, int64) error { return errors.ErrUnsupported }

func punchHole(int, int64, int64) error { return errors.ErrUnsupported }

func checkOnlyOpener(int) error { return errors.ErrUnsupported }

// dataSync uses os.File.Sync, which on Darwin also flushes the disk's write cache.
func dataSync(f *osFile) error { return osError(f.file.Sync()) }

// lockFile uses flock, which also excludes a second lock in the same process.
func lockFile(f *os.File) error {
	return unix.Flock(int(f.Fd()), unix.LOCK_EX|unix.LOCK_NB)
}

func freeBytes(dir string) (int64, error) {
	var st unix.Statfs_t
	if err := unix.Statfs(dir, &st); err != nil {
		return 0, err
	}
	return int64(st.Bavail) * int64(st.Bsize), nil
}
