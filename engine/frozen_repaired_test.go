package engine

import (
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/internal/base/vfs"
)

// TestFrozenRepairedBlobs reads the list as release 0.3.0 stores it.
func TestFrozenRepairedBlobs(t *testing.T) {
	fsys, dir := vfs.OS(nil), t.TempDir()
	require.NoError(t, os.WriteFile(filepath.Join(dir, "CAMBIUM-REPAIRED"), []byte("cambium-repaired 1 0dfd9da7\n[7,12]\n"), 0o600))
	nums, err := repairedBlobs(fsys, dir)
	require.NoError(t, err)
	require.Equal(t, []uint64{7, 12}, nums)

	fault := vfs.NewFault(fsys)
	fault.Add(vfs.Rule{Ops: vfs.OpOpen, Err: vfs.ErrInjected})
	_, err = repairedBlobs(fault, dir)
	require.ErrorIs(t, err, vfs.ErrInjected, "a list that cannot be read is not empty")

	fault.Clear()
	fault.Add(vfs.Rule{Ops: vfs.OpRead, Err: syscall.EIO})
	nums, err = repairedBlobs(fault, dir)
	require.NoError(t, err)
	require.NotEmpty(t, nums, "a single EIO is retried")

	fault.Add(vfs.Rule{Ops: vfs.OpRead, Err: syscall.EIO, Forever: true})
	nums, err = repairedBlobs(fault, dir)
	require.NoError(t, err, "a bad sector must not prevent backups and repairs forever")
	require.Empty(t, nums)
}
