package vfs_test

import (
	"bytes"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/internal/base/vfs"
	"github.com/cambiumdb/cambium/internal/testing/testenv"
)

// TestOSFallsBackOnce requests direct I/O on tmpfs. The files must fall back to buffered I/O with a
// single warning.
func TestOSFallsBackOnce(t *testing.T) {
	testenv.Linux(t, "/dev/shm")
	if _, err := os.Stat("/dev/shm"); err != nil {
		t.Skip("this test needs tmpfs at /dev/shm")
	}
	dir, err := os.MkdirTemp("/dev/shm", "vfs")
	require.NoError(t, err)
	defer func() { require.NoError(t, os.RemoveAll(dir)) }()
	var log bytes.Buffer
	f := vfs.OS(slog.New(slog.NewTextHandler(&log, nil)))
	for _, name := range []string{"a", "b"} {
		file, err := f.Create(filepath.Join(dir, name), vfs.Direct)
		require.NoError(t, err)
		require.False(t, file.Direct())
		require.Equal(t, 4096, file.Alignment())
		_, err = file.WriteAt([]byte("any length"), 3)
		require.NoError(t, err)
		require.NoError(t, file.Close())
	}
	require.Equal(t, 1, strings.Count(log.String(), "direct I/O is not available"), log.String())
}

// TestOSNoSpace checks that ENOSPC from /dev/full matches ErrNoSpace.
func TestOSNoSpace(t *testing.T) {
	testenv.Linux(t, "/dev/full")
	f, err := vfs.OS(nil).OpenReadWrite("/dev/full", vfs.Buffered)
	if err != nil {
		t.Skip("no /dev/full: ", err)
	}
	_, err = f.WriteAt([]byte("x"), 0)
	require.ErrorIs(t, err, vfs.ErrNoSpace)
	require.ErrorContains(t, err, "write /dev/full")
	require.NoError(t, f.Close())
}

// TestOSPreallocateReserves checks a preallocated file's disk usage before and after Finish.
func TestOSPreallocateReserves(t *testing.T) {
	testenv.Linux(t, "fallocate")
	name := filepath.Join(t.TempDir(), "f")
	file, err := vfs.OS(nil).Create(name, vfs.Direct)
	require.NoError(t, err)
	w := vfs.NewSequentialWriter(file, vfs.WriterOptions{BufferBytes: 4096, Preallocate: 8 << 20})
	_, err = w.Write(pattern(10000))
	require.NoError(t, err)
	require.NoError(t, w.Flush())
	require.GreaterOrEqual(t, blocks(t, name), int64(10000))
	require.NoError(t, w.Finish())
	require.Less(t, blocks(t, name), int64(1<<20), "Finish must free the unused preallocated space")
}
