package vfs

import (
	"io/fs"
	"os"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestParentsOf(t *testing.T) {
	t.Chdir(t.TempDir())
	require.NoError(t, MakePrivateDir("a/b"))
	require.NoError(t, os.Symlink("a/b", "link"))
	for dir, want := range map[string][]string{"a/b": {"a"}, ".": {".", "./.."}, "link": {".", "link/.."}} {
		require.Equal(t, want, parentsOf(OS(nil), dir))
		require.NoError(t, SyncParent(OS(nil), dir))
	}
}

func TestMakeDirInUnreadableParent(t *testing.T) {
	fault := NewFault(NewMem())
	fault.Add(Rule{Ops: OpSyncDir, Err: fs.ErrPermission})
	require.NoError(t, MakeDir(fault, "db"))
}
