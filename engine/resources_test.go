package engine_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"math/rand"
	"os"
	"path/filepath"
	"sync"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/engine"
	"github.com/cambiumdb/cambium/internal/base/vfs"
)

// descriptorFS counts the files that are open for reading, and fails with EMFILE above a limit.
type descriptorFS struct {
	vfs.FS
	mu                sync.Mutex // guards the fields below
	open, most, limit int
}

type countedFile struct {
	vfs.File
	release func()
}

func (f countedFile) Close() error {
	defer f.release()
	return f.File.Close()
}

func (d *descriptorFS) Open(name string, mode vfs.Mode) (vfs.File, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.limit > 0 && d.open >= d.limit {
		return nil, &fs.PathError{Op: "open", Path: name, Err: syscall.EMFILE}
	}
	f, err := d.FS.Open(name, mode)
	if err != nil {
		return nil, err
	}
	d.open++
	d.most = max(d.most, d.open)
	return countedFile{f, sync.OnceFunc(func() {
		d.mu.Lock()
		defer d.mu.Unlock()
		d.open--
	})}, nil
}

// ingestOverlapping ingests n tables that all contain the first and the last key, in one call.
func ingestOverlapping(t *testing.T, db *engine.DB, opts *engine.Options, n int) {
	var paths []string
	for i := range n {
		paths = append(paths, fmt.Sprintf("in%d.sst", i))
		w, err := engine.NewTableWriter(paths[i], opts)
		require.NoError(t, err)
		require.NoError(t, errors.Join(w.Put([]byte("a"), nil), w.Put(fixtureKey(i), nil), w.Put([]byte("z"), nil)))
		require.NoError(t, w.Close())
	}
	require.NoError(t, db.Ingest(paths...))
}

// TestDescriptorsAreBounded uses many more files than MaxOpenFiles allows, or than the process may
// open, in every way.
func TestDescriptorsAreBounded(t *testing.T) {
	const files = 40
	for _, c := range []struct{ option, limit int }{{3, 0}, {1000, 6}} {
		counted := &descriptorFS{FS: vfs.NewMem(), limit: c.limit}
		opts := small(counted)
		opts.MaxOpenFiles, opts.CompactionThreads, opts.Compression = c.option, 1, engine.NoCompression
		db := open(t, "db", opts)
		value := bytes.Repeat([]byte("v"), 17_000)
		for i := range files / 2 {
			require.NoError(t, db.Put(fixtureKey(files+i), value, nil))
			require.NoError(t, db.Flush())
		}
		ingestOverlapping(t, db, opts, files)
		read := func(db *engine.DB) {
			var wg sync.WaitGroup
			for range 3 {
				wg.Go(func() {
					n, err := 0, error(nil)
					for key := range db.All(&engine.IterOptions{Err: &err}) {
						if _, err := db.Get(key); err == nil {
							n++
						}
					}
					if err != nil || n != files+files/2+2 {
						t.Errorf("read %d keys: %v", n, err)
					}
				})
			}
			wg.Wait()
			require.LessOrEqual(t, db.Metrics().OpenFiles, c.option)
		}
		read(db)
		require.NoError(t, db.Checkpoint("copy"))
		require.NoError(t, db.Compact(nil, nil))
		require.NoError(t, db.Verify(context.Background()))
		require.NoError(t, db.Close())
		report, err := engine.CheckWith(context.Background(), "copy", opts, nil)
		require.NoError(t, err)
		require.Empty(t, report.Problems)
		for _, open := range []func(string, *engine.Options) (*engine.DB, error){engine.OpenReadOnly, engine.Open} {
			db, err := open("copy", opts)
			require.NoError(t, err)
			read(db)
			require.NoError(t, db.Close())
		}
		require.LessOrEqual(t, counted.most, 6, "Ingest reads up to three files of its own")
		require.Zero(t, counted.open)
	}
}

// TestReadersAreBounded checks that the readers that exceed their memory unpin their metadata,
// and that a read-only database fails cleanly if it has to reopen a deleted file.
func TestReadersAreBounded(t *testing.T) {
	opts := small(vfs.NewMem())
	opts.MaxOpenFiles, opts.MinBlobSize, opts.Compression = 2, -1, engine.NoCompression
	opts.LimitReaders()
	db := open(t, "db", opts)
	defer db.Close()
	const tables = 12
	var pinned []int64
	for i := range tables {
		require.NoError(t, db.Put(fixtureKey(i), make([]byte, 20_000), nil))
		require.NoError(t, errors.Join(db.Flush(), db.WaitIdle(context.Background())))
		_, err := db.Get(fixtureKey(i))
		require.NoError(t, err)
		pinned = append(pinned, db.Metrics().Cache.PinnedBytes)
	}
	require.Equal(t, 2*pinned[0], pinned[tables-1])

	reader, err := engine.OpenReadOnly("db", opts)
	require.NoError(t, err)
	defer reader.Close()
	require.NoError(t, errors.Join(db.DeleteRange(nil, nil, nil), db.Compact(nil, nil), db.WaitIdle(context.Background())))
	failed := 0
	for i := range tables {
		if value, err := reader.Get(fixtureKey(i)); len(value) != 20_000 {
			require.ErrorContains(t, err, "reopen the database")
			require.NotErrorIs(t, err, engine.ErrCorruption)
			failed++
		}
	}
	require.GreaterOrEqual(t, failed, tables-2)
	require.NoError(t, reader.Verify(context.Background()))
	require.Empty(t, reader.Metrics().Corruptions)
}

// TestSmallFilesAreMerged appends one key at a time, in each way that creates a file for it.
func TestSmallFilesAreMerged(t *testing.T) {
	const runs = 70
	for i, way := range []string{"reopen", "flush", "ingest"} {
		for p, policy := range allPolicies {
			if testing.Short() && p != i%len(allPolicies) {
				continue
			}
			t.Run(way+"/"+policy.String(), func(t *testing.T) {
				mem := vfs.NewMem()
				opts := small(mem)
				opts.Compaction, opts.Compression = policy, engine.NoCompression
				db := open(t, "db", opts)
				value := func(i int) []byte { return bytes.Repeat(fixtureKey(i), 70) } // goes to a blob file
				for i := range runs {
					if way == "ingest" {
						w, err := engine.NewTableWriter(fmt.Sprint(i), opts)
						require.NoError(t, err)
						require.NoError(t, w.Put(fixtureKey(i), value(i)))
						require.NoError(t, errors.Join(w.Close(), db.Ingest(fmt.Sprint(i))))
						continue
					}
					require.NoError(t, db.Put(fixtureKey(i), value(i), nil))
					if way == "flush" {
						require.NoError(t, db.Flush())
						continue
					}
					require.NoError(t, db.Close())
					db = open(t, "db", opts)
				}
				if way != "reopen" {
					require.NoError(t, db.WaitIdle(context.Background()))
				}
				for i := range runs {
					got, err := db.Get(fixtureKey(i))
					require.NoError(t, err)
					require.Equal(t, value(i), got)
				}
				require.NoError(t, db.Verify(context.Background()))
				require.NoError(t, db.Close())
				require.LessOrEqual(t, countFiles(t, mem, "*.sst"), 25)
				require.LessOrEqual(t, countFiles(t, mem, "*.blob"), 32)
			})
		}
	}
}

// TestShortRunsOverLargeData checks that L0 stays small although every compaction into the next
// level is too slow to finish before Close.
func TestShortRunsOverLargeData(t *testing.T) {
	opts := small(vfs.NewMem())
	opts.Sync, opts.MinBlobSize, opts.Compression = engine.SyncNone, -1, engine.NoCompression
	db := open(t, "db", opts)
	for i := range 40 {
		require.NoError(t, db.Put(fixtureKey(i), make([]byte, 30_000), nil))
	}
	require.NoError(t, db.Compact(nil, nil))
	opts.CompactionRate = 1
	for i := range 30 {
		require.NoError(t, errors.Join(db.Put([]byte("a"), fixtureKey(i), nil), db.Put([]byte("z"), nil, nil), db.Close()))
		db = open(t, "db", opts)
		require.LessOrEqual(t, db.Metrics().Levels[0].Tables, 8)
		got, err := db.Get([]byte("a"))
		require.NoError(t, err)
		require.Equal(t, fixtureKey(i), got)
	}
	require.NoError(t, db.Close())
}

// TestSequentialLoadIsNotRewritten checks that full flushes do not count as small.
func TestSequentialLoadIsNotRewritten(t *testing.T) {
	opts := small(vfs.NewMem())
	opts.Sync, opts.MinBlobSize = engine.SyncNone, -1
	db := open(t, "db", opts)
	defer db.Close()
	rng, value := rand.New(rand.NewSource(1)), make([]byte, 4000)
	for i := range 1600 {
		rng.Read(value[:1000])
		require.NoError(t, db.Put(fixtureKey(i), value, nil))
	}
	require.NoError(t, db.WaitIdle(context.Background()))
	m := db.Metrics()
	require.Greater(t, m.Levels[6].Tables, 8)
	require.Zero(t, m.Compaction.Compactions)
}

func TestDiskMetricCountsEveryFile(t *testing.T) {
	dir := t.TempDir()
	db := open(t, dir, &engine.Options{Sync: engine.SyncNone})
	defer db.Close()
	require.NoError(t, second(db.CreateFamily("other", nil)))
	put(t, db, "a=1")
	flushAndWait(t, db)
	entries, err := os.ReadDir(dir)
	require.NoError(t, err)
	space := db.Metrics().Space
	want := space.Tables + space.Logs // the WAL may still be preparing a segment
	for _, e := range entries {
		if ext := filepath.Ext(e.Name()); ext != ".sst" && ext != ".log" {
			info, err := e.Info()
			require.NoError(t, err)
			want += min(info.Size(), vfs.Allocated(info))
		}
	}
	require.Equal(t, want, space.Disk)
}

// TestPinnedMetrics holds an iterator and a snapshot across a compaction.
func TestPinnedMetrics(t *testing.T) {
	f := newDamageFixture(t, engine.Leveled)
	f.flush(0, 2, 100)
	f.flush(1, 8, 400)
	require.NoError(t, f.Put([]byte("k"), nil, nil))
	before := f.Metrics()
	it := f.NewIterator(nil)
	require.Zero(t, f.Metrics().Pinned, "the iterator holds nothing obsolete yet")
	require.NoError(t, errors.Join(f.DeleteRange(nil, nil, nil), f.Compact(nil, nil)))
	f.idle()
	m := f.Metrics()
	require.Zero(t, m.Space.Tables)
	require.Equal(t, before.Space.Tables, m.Space.OtherTables)
	require.Greater(t, m.Space.Disk, before.Space.Tables+m.Space.Blobs+m.Space.Logs)
	require.InDelta(t, before.Space.Tables+before.Space.Blobs, m.Pinned.FileBytes, vfs.HoleUnit)
	require.GreaterOrEqual(t, m.Pinned.MemtableBytes, before.Memtables.ActiveBytes)
	require.Positive(t, m.Pinned.Age)
	require.NoError(t, it.Close())

	f.flush(0, 2, 100)
	require.Zero(t, f.Metrics().Pinned)
	require.Zero(t, f.Metrics().Space.OtherTables)
	snap := f.NewSnapshot()
	f.flush(0, 2, 100)
	require.NoError(t, f.Compact(nil, nil))
	m = f.Metrics()
	require.InDelta(t, m.Space.Tables/2, m.Pinned.SnapshotBytes, 1)
	require.Positive(t, m.Pinned.SnapshotAge)
	require.NoError(t, snap.Close())
	f.idle()
	require.Zero(t, f.Metrics().Pinned)
}
