//go:build darwin || freebsd || openbsd

package vfs

import (
	"errors"
	"os"

	"golang.org/x/sys/unix"
)

const searchFlag = os.O_RDONLY // these systems have no O_PATH in common

// allocate is unsupported, so Preallocate only extends the file.
func allocate(int, int64) error { return errors.ErrUnsupported }

func punchHole(int, int64, int64) error { return errors.ErrUnsupported }

func checkOnlyOpener(int) error { return errors.ErrUnsupported }

// dataSync uses os.File.Sync. On Darwin that is F_FULLFSYNC, which unlike fsync also flushes the
// disk's write cache.
func dataSync(f *osFile) error { return osError(f.file.Sync()) }

// lockFile uses flock, which also excludes a second lock in the same process. On these systems it
// conflicts with the F_SETLK lock that RocksDB takes on the same file.
func lockFile(fd int) error { return unix.Flock(fd, unix.LOCK_EX|unix.LOCK_NB) }

func unlockFile(fd int) error { return unix.Flock(fd, unix.LOCK_UN) }
