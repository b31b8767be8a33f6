package vfs

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/ncw/directio"
	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"
)

// TestLockExcludesRecordLocks checks that Lock conflicts with the F_SETLK lock that RocksDB uses.
func TestLockExcludesRecordLocks(t *testing.T) {
	name := filepath.Join(t.TempDir(), "LOCK")
	lock, err := OS(nil).Lock(name)
	require.NoError(t, err)
	f, err := os.OpenFile(name, os.O_RDWR, 0)
	require.NoError(t, err)
	try := func() error {
		return unix.FcntlFlock(f.Fd(), unix.F_SETLK, &unix.Flock_t{Type: unix.F_WRLCK, Whence: io.SeekStart})
	}
	require.ErrorIs(t, try(), syscall.EAGAIN)
	require.NoError(t, lock.Close())
	require.NoError(t, try())
	_, err = OS(nil).Lock(name)
	require.ErrorIs(t, err, ErrLocked)
	require.NoError(t, f.Close())
}

// TestProbeAlignment compares the probed alignment with the one that the kernel reports.
func TestProbeAlignment(t *testing.T) {
	for _, size := range []int{0, 100, 10000} {
		name := filepath.Join(t.TempDir(), "f")
		require.NoError(t, os.WriteFile(name, make([]byte, size), 0o600))
		f, err := directio.OpenFile(name, os.O_RDONLY, 0)
		if err != nil {
			t.Skip("direct I/O is not available: ", err)
		}
		reported, err := directAlignment(f)
		if err != nil {
			t.Skip("direct I/O is not available: ", err)
		}
		probed, err := probeAlignment(f)
		require.NoError(t, err)
		require.Contains(t, []int{512, 4096}, probed)
		require.GreaterOrEqual(t, probed, min(reported, 4096))
		require.NoError(t, f.Close())
	}
}

func TestOSError(t *testing.T) {
	for _, errno := range []syscall.Errno{syscall.ENOSPC, syscall.EDQUOT} {
		err := osError(&fs.PathError{Op: "write", Path: "f", Err: errno})
		require.ErrorIs(t, err, ErrNoSpace)
		require.ErrorIs(t, err, errno)
		require.ErrorIs(t, fmt.Errorf("flush 7: %w", err), ErrNoSpace)
		require.Equal(t, "write f: "+errno.Error(), err.Error())
	}
	require.NoError(t, osError(nil))
	require.False(t, errors.Is(osError(syscall.EIO), ErrNoSpace))
}

// TestLockIsFreeAfterClose duplicates the lock's descriptor, as a fork does, and keeps the copy.
func TestLockIsFreeAfterClose(t *testing.T) {
	name := filepath.Join(t.TempDir(), "LOCK")
	lock, err := OS(nil).Lock(name)
	require.NoError(t, err)
	fd := lock.(osLock).file.Fd()
	flags, err := unix.FcntlInt(fd, unix.F_GETFD, 0)
	require.NoError(t, err)
	require.Equal(t, unix.FD_CLOEXEC, flags, "a started program must not inherit the descriptor")
	inChild, err := unix.Dup(int(fd))
	require.NoError(t, err)
	defer unix.Close(inChild)
	require.NoError(t, lock.Close())

	next, err := OS(nil).Lock(name)
	require.NoError(t, err)
	require.Error(t, lock.Close())
	_, err = OS(nil).Lock(name)
	require.ErrorIs(t, err, ErrLocked, "a second Close must not release the next holder's lock")
	require.NoError(t, next.Close())
}

// TestDirReleasesItsDescriptor closes a Dir during a call.
func TestDirReleasesItsDescriptor(t *testing.T) {
	fsys, dir := OS(nil).(*osFS), t.TempDir()
	d, err := Bind(fsys, dir)
	require.NoError(t, err)
	name, err := d.enter(dir)
	require.NoError(t, err)
	pinned, _ := fsys.pins.lookup(name)
	d.Close()
	_, err = d.Stat(dir)
	require.ErrorIs(t, err, fs.ErrClosed)
	_, err = pinned.Stat()
	require.NoError(t, err, "the call in flight still needs the descriptor")
	d.leave()
	require.ErrorIs(t, pinned.Close(), fs.ErrClosed)
	require.Empty(t, fsys.pins.dirs)
}
