package host

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/internal/testing/testenv"
	"github.com/cambiumdb/cambium/internal/tool/cli"
)

func TestWorkDir(t *testing.T) {
	t.Setenv("TMPDIR", t.TempDir())
	dir, done, err := WorkDir("")
	require.NoError(t, err)
	require.DirExists(t, dir)
	require.NoError(t, done())
	require.NoDirExists(t, dir)
	given := filepath.Join(t.TempDir(), "a", "b")
	dir, done, err = WorkDir(given)
	require.NoError(t, err)
	require.Equal(t, given, dir)
	require.NoError(t, done())
	require.DirExists(t, given)
	require.NoError(t, CheckSpace(given, 1))
	testenv.Linux(t, "the free space of a file system")
	require.ErrorContains(t, CheckSpace(given, 1<<60), "use fewer --keys")
}

func TestWorkDirRejectsForeignDirectories(t *testing.T) {
	dir := t.TempDir()
	for range 2 { // first empty, then marked as kvbench's
		_, done, err := WorkDir(dir)
		require.NoError(t, err)
		require.NoError(t, os.WriteFile(filepath.Join(dir, "table"), nil, 0o666))
		require.NoError(t, done())
	}
	require.Zero(t, DiskUsage(dir), "the marker file must not add to the measured disk usage")
	foreign := t.TempDir()
	require.NoError(t, os.WriteFile(filepath.Join(foreign, "notes"), nil, 0o666))
	_, _, err := WorkDir(foreign)
	var usage *cli.UsageError
	require.ErrorAs(t, err, &usage)
	require.ErrorContains(t, err, "contains notes and was not created by kvbench")
	left, err := os.ReadDir(foreign)
	require.NoError(t, err)
	require.Len(t, left, 1, "a rejected directory must stay unchanged")
}

func TestShareOfDeviceReads(t *testing.T) {
	before, after := DeviceReads{Requests: 5, Bytes: 4096}, DeviceReads{Requests: 105, Bytes: 101 * 4096}
	require.EqualValues(t, 100, after.Share(before, 100*4096))
	require.EqualValues(t, 25, after.Share(before, 25*4096), "another process read the rest")
	require.EqualValues(t, 100, after.Share(before, 200*4096), "the process also read another device")
	require.Zero(t, after.Share(before, 0))
	require.Zero(t, DeviceReads{}.Share(DeviceReads{}, 4096), "no device")
}
