package engine_test

import (
	"context"
	"fmt"
	"io/fs"
	"path"
	"runtime"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/engine"
)

// foreignFS stands for an FS that a user wrote from scratch. It hides the FS behind it.
type foreignFS struct{ engine.FS }

func (f foreignFS) Stat(name string) (fs.FileInfo, error) {
	info, err := f.FS.Stat(name)
	if err != nil {
		return nil, err
	}
	return foreignInfo{info}, nil
}

func (foreignFS) Link(_, _ string) error { return fs.ErrPermission }

type foreignInfo struct{ fs.FileInfo }

func (foreignInfo) Sys() any { return nil }

// TestEverythingUsesOptionsFS runs the operations that take a path, none of which may reach the
// disk.
func TestEverythingUsesOptionsFS(t *testing.T) {
	disk := t.TempDir()
	t.Chdir(disk)
	for _, root := range []string{".", "x/../y", disk} {
		for _, fsys := range []engine.FS{engine.NewMemFS(), foreignFS{engine.NewMemFS()}} {
			dir, backup := root+"/db", root+"/backups/1"
			db := open(t, dir, small(fsys))
			put(t, db, "a=1")
			require.NoError(t, db.Ingest(makeTable(t, fsys, path.Join(root, "in.sst"), "b=2")))
			require.ErrorIs(t, db.Ingest(dir+"/CURRENT"), engine.ErrInvalidArgument)
			require.NoError(t, db.Checkpoint(backup))
			put(t, db, "c=3")
			requireStored(t, dir, fsys, "a=1 b=2 c=3")
			_, err := engine.Open(dir, small(fsys))
			require.ErrorIs(t, err, engine.ErrLocked)
			require.NoError(t, db.Compact(nil, nil))
			require.NoError(t, db.Close())

			requireStored(t, backup, fsys, "a=1 b=2")
			report, err := engine.CheckWith(context.Background(), dir, small(fsys), nil)
			require.NoError(t, err)
			require.Empty(t, report.Problems)
			require.EqualValues(t, 3, report.Entries)
		}
	}
	names, err := engine.NewOSFS(nil).List(disk)
	require.NoError(t, err)
	require.Empty(t, names)
}

// TestMemFSHoldsOnlyTheData checks that the WAL's preallocation and padding take no memory, and
// that removed files are freed. Every synced write pads the WAL to 4 KiB.
func TestMemFSHoldsOnlyTheData(t *testing.T) {
	heap := func() int64 {
		var m runtime.MemStats
		runtime.GC()
		runtime.GC() // empties the sync.Pools
		runtime.ReadMemStats(&m)
		return int64(m.HeapAlloc)
	}
	const writes = 2000
	fsys := engine.NewMemFS()
	db := open(t, "db", &engine.Options{FS: fsys})
	for i := range writes {
		put(t, db, fmt.Sprintf("%06d=value", i))
	}
	require.NoError(t, db.Close())
	f, err := fsys.Create("removed", engine.BufferedIO)
	require.NoError(t, err)
	_, err = f.WriteAt(fmt.Appendf(nil, "%1000000d", 0), 0)
	require.NoError(t, err)
	require.NoError(t, f.Close())
	require.NoError(t, fsys.Remove("removed"))

	with := heap()
	runtime.KeepAlive(fsys)
	held := with - heap()
	require.Greater(t, held, int64(writes*5), "the measurement must see the files")
	require.Less(t, held, int64(writes*300))
}
