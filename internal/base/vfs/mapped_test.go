package vfs

import (
	"bytes"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

// A closed descriptor stands for a frozen file system, because it stops only system calls.
func TestMappingNeedsLease(t *testing.T) {
	path := filepath.Join(t.TempDir(), "mapped")
	synctest.Test(t, func(t *testing.T) {
		f, err := OS(nil).Create(path, Buffered)
		require.NoError(t, err)
		want := bytes.Repeat([]byte("0123456789"), 20_000)
		require.NoError(t, f.Preallocate(int64(len(want))))
		m := Map(f, len(want))
		defer m.Close()
		_, err = m.WriteAt(want[:10], 0)
		require.NoError(t, err)
		require.NoError(t, f.Close())

		n, err := m.WriteAt(want[10:], 10)
		require.NoError(t, err)
		require.Equal(t, len(want)-10, n)
		time.Sleep(time.Millisecond)
		for range 2 {
			_, err = m.WriteAt([]byte("late"), 0)
			require.ErrorIs(t, err, os.ErrClosed)
		}
		got, err := os.ReadFile(path)
		require.NoError(t, err)
		require.True(t, bytes.Equal(want, got))
	})
}
