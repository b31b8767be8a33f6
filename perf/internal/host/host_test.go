package host

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/internal/cli"
)

func TestDoctor(t *testing.T) {
	dir := t.TempDir()
	d := Doctor(filepath.Join(dir, "not", "there"))
	require.NoError(t, d.Err())
	names := map[string]Check{}
	for _, c := range d.Checks {
		require.Contains(t, []string{"ok", "info", "warn", "fail"}, c.Status)
		require.NotEmpty(t, c.Value, c.Name)
		names[c.Name] = c
	}
	for _, want := range []string{"processors", "CPU pauses", "memory", "memory cgroup", "kernel", "program", "clock source", "file system", "RocksDB tools"} {
		require.Contains(t, names, want)
	}
	left, err := os.ReadDir(dir)
	require.NoError(t, err)
	require.Empty(t, left, "Doctor must remove its files")
	require.ErrorContains(t, Diagnosis{Checks: []Check{{Name: "x", Status: "fail", Value: "y"}}}.Err(), "x: y")
}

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
