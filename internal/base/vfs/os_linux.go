package vfs

import (
	"errors"
	"fmt"
	"io"
	"os"

	"golang.org/x/sys/unix"
)

const (
	directFlag = unix.O_DIRECT
	// searchFlag opens a directory only to resolve paths from it, which needs no read permission.
	searchFlag = unix.O_PATH
)

// directAlignment returns the direct I/O alignment of f, or an error if f does not support direct
// I/O. Linux 6.1 and later report it through statx. If the kernel or the file system does not,
// directAlignment probes with reads.
func directAlignment(f *os.File) (int, error) {
	var stx unix.Statx_t
	err := unix.Statx(int(f.Fd()), "", unix.AT_EMPTY_PATH, unix.STATX_DIOALIGN, &stx)
	if err == nil && stx.Mask&unix.STATX_DIOALIGN != 0 {
		if stx.Dio_offset_align == 0 {
			return 0, errors.New("the file system does not support direct I/O on this file")
		}
		unit := max(stx.Dio_offset_align, stx.Dio_mem_align, 512)
		if unit&(unit-1) != 0 || unit > 1<<20 || stx.Dio_mem_align > bufferAlign {
			return 0, fmt.Errorf("unsupported direct I/O alignment: %d bytes for offsets, %d bytes for buffers",
				stx.Dio_offset_align, stx.Dio_mem_align)
		}
		return int(unit), nil
	}
	if inMemory(int(f.Fd())) {
		return 0, errors.New("the file is on tmpfs or ramfs")
	}
	return probeAlignment(f)
}

// inMemory reports whether fd is on tmpfs or ramfs. Since Linux 6.6 these accept O_DIRECT, but
// still copy from the page cache.
func inMemory(fd int) bool {
	var st unix.Statfs_t
	if err := unix.Fstatfs(fd, &st); err != nil {
		return false
	}
	return uint32(st.Type) == unix.TMPFS_MAGIC || uint32(st.Type) == unix.RAMFS_MAGIC
}

// probeAlignment finds the direct I/O alignment by trying reads aligned to 512 and then to 4096
// bytes. A read past the end of the file succeeds with any alignment, so a file of at most 512
// bytes is assumed to need 4096.
func probeAlignment(f *os.File) (int, error) {
	info, err := f.Stat()
	if err != nil {
		return 0, err
	}
	buf := GetBuffer(2 * defaultAlignment)
	defer PutBuffer(buf)
	if info.Size() > 512 {
		// The address and the offset are multiples of 512, but not of 1024.
		if _, err := f.ReadAt(buf[512:1024], 512); err == nil || err == io.EOF {
			return 512, nil
		}
	}
	if _, err := f.ReadAt(buf[:defaultAlignment], 0); err != nil && err != io.EOF {
		return 0, err
	}
	return defaultAlignment, nil
}

func allocate(fd int, size int64) error {
	if size <= 0 {
		return nil
	}
	return unix.Fallocate(fd, 0, 0, size)
}

// checkOnlyOpener returns an error if the file is open through any other handle. It briefly takes a
// write lease, which the kernel grants only to the sole opener of a file.
func checkOnlyOpener(fd int) error {
	if _, err := unix.FcntlInt(uintptr(fd), unix.F_SETLEASE, unix.F_WRLCK); err != nil {
		return err
	}
	_, err := unix.FcntlInt(uintptr(fd), unix.F_SETLEASE, unix.F_UNLCK)
	return err
}

// punchHole deallocates a range without changing the file's size. The kernel's EOPNOTSUPP already
// matches errors.ErrUnsupported.
func punchHole(fd int, off, n int64) error {
	err := unix.Fallocate(fd, unix.FALLOC_FL_PUNCH_HOLE|unix.FALLOC_FL_KEEP_SIZE, off, n)
	if err == unix.ENODEV { // not a regular file
		return errors.ErrUnsupported
	}
	return err
}

func dataSync(f *osFile) error { return f.wrapError("fdatasync", control(f.file, unix.Fdatasync)) }

// lockFile takes an open file description lock. Unlike a classic POSIX record lock, it also
// excludes a second lock in the same process. It conflicts with the F_SETLK lock that RocksDB takes
// on the same file. Kernels before 3.15 lack such locks, so there lockFile falls back to flock,
// which does not exclude RocksDB.
func lockFile(fd int) error { return setLock(fd, unix.F_WRLCK, unix.LOCK_EX|unix.LOCK_NB) }

func unlockFile(fd int) error { return setLock(fd, unix.F_UNLCK, unix.LOCK_UN) }

func setLock(fd int, lockType int16, flockHow int) error {
	err := unix.FcntlFlock(uintptr(fd), unix.F_OFD_SETLK, &unix.Flock_t{Type: lockType, Whence: io.SeekStart})
	if err == unix.EINVAL || err == unix.ENOSYS {
		return unix.Flock(fd, flockHow)
	}
	return err
}

func freeBytes(st *unix.Statfs_t) int64 { return int64(st.Bavail) * int64(st.Frsize) }
