package engine_test

import (
	"bytes"
	"log/slog"
	"os"
	"path"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/engine"
	"github.com/cambiumdb/cambium/internal/base/vfs"
	"github.com/cambiumdb/cambium/internal/lsm/filename"
)

// watchRebuilds returns a logger, and a function that reports whether the garbage map has been
// rebuilt since the function was last called.
func watchRebuilds() (*slog.Logger, func() bool) {
	var mu sync.Mutex
	var logged bytes.Buffer
	write := func(b []byte) (int, error) {
		mu.Lock()
		defer mu.Unlock()
		return logged.Write(b)
	}
	return slog.New(slog.NewTextHandler(writerFunc(write), nil)), func() bool {
		mu.Lock()
		defer mu.Unlock()
		defer logged.Reset()
		return bytes.Contains(logged.Bytes(), []byte("rebuilt the map of dead blob records"))
	}
}

type writerFunc func([]byte) (int, error)

func (f writerFunc) Write(b []byte) (int, error) { return f(b) }

// TestGarbageMapAcrossOpens checks that the garbage map is loaded from its file after a clean
// Close, and is rebuilt from the tables if the file is missing, damaged or stale.
func TestGarbageMapAcrossOpens(t *testing.T) {
	fs := vfs.NewMem()
	o := blobOptions(fs)
	logger, rebuilt := watchRebuilds()
	o.Logger = logger
	file := filename.Path("db", filename.GarbageMap, 0)
	w := newOverwriter(open(t, "db", o), 80, 17_000)
	w.all(t)
	write := func(b []byte) { require.NoError(t, filename.Publish(fs, "db", path.Base(file), 99999, b)) }
	var older []byte
	for _, c := range []struct {
		name     string
		tamper   func(b []byte)
		rebuilds bool
	}{
		{"unchanged", func([]byte) {}, false},
		{"missing", func([]byte) { require.NoError(t, fs.Remove(file)) }, true},
		{"damaged", func(b []byte) {
			b[len(b)/2] ^= 1
			write(b)
		}, true},
		{"older", func([]byte) { write(older) }, true},
		{"empty", func([]byte) { write(nil) }, true},
		{"unchanged again", func([]byte) {}, false},
	} {
		w.some(t, 20)
		compactAndWait(t, w.db)
		requireHoles(t, "db", fs, w.db)
		require.NoError(t, w.db.Close())
		b := contents(t, fs, file)
		c.tamper(bytes.Clone(b))
		older = b
		w.db = open(t, "db", o)
		_, err := fs.Stat(file)
		require.ErrorIs(t, err, os.ErrNotExist, "%s: Open must remove the file after reading it", c.name)
		waitIdle(t, w.db)
		requireHoles(t, "db", fs, w.db)
		require.Equal(t, c.rebuilds, rebuilt(), c.name)
		w.check(t, w.db)
	}
	require.NoError(t, w.db.Close())
	requireClean(t, "db", o)
}

func contents(t require.TestingT, fs vfs.FS, name string) []byte {
	f, err := fs.Open(name, vfs.Buffered)
	require.NoError(t, err)
	defer f.Close()
	n, err := f.Size()
	require.NoError(t, err)
	b := make([]byte, n)
	require.NoError(t, vfs.ReadFullAt(f, b, 0))
	return b
}

// tableReadCounter counts the bytes that are read from tables.
type tableReadCounter struct {
	vfs.FS
	bytes atomic.Int64
}

func (c *tableReadCounter) Open(name string, mode vfs.Mode) (vfs.File, error) {
	f, err := c.FS.Open(name, mode)
	if err != nil || path.Ext(name) != ".sst" {
		return f, err
	}
	return countedTable{f, &c.bytes}, nil
}

type countedTable struct {
	vfs.File
	bytes *atomic.Int64
}

func (f countedTable) ReadAt(b []byte, off int64) (int, error) {
	f.bytes.Add(int64(len(b)))
	return f.File.ReadAt(b, off)
}

// After a crash, the survey of garbage only samples a table, and a few large values cause no scan.
func TestCrashRestartReadsLittle(t *testing.T) {
	const keys, valueBytes = 30_000, 1000
	mem := vfs.NewMem()
	db := open(t, "db", &engine.Options{FS: mem, Compression: engine.NoCompression, Sync: engine.SyncNone})
	for i := range keys {
		require.NoError(t, db.Put(fixtureKey(i), make([]byte, valueBytes), nil))
	}
	require.NoError(t, db.Put([]byte("large"), make([]byte, 100_000), nil))
	flushAndWait(t, db)
	counter := &tableReadCounter{FS: mem.CrashLoseUnsynced()}
	require.NoError(t, db.Close())

	db = open(t, "db", &engine.Options{FS: counter, Compression: engine.NoCompression})
	require.NoError(t, db.Put(fixtureKey(keys/2), nil, nil)) // the table may now have garbage
	waitIdle(t, db)
	t.Logf("read %d bytes", counter.bytes.Load())
	require.Less(t, counter.bytes.Load(), int64(keys*valueBytes/25))
	require.NoError(t, db.Close())
}
