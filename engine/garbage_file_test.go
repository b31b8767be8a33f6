package engine_test

import (
	"bytes"
	"log/slog"
	"os"
	"path"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/internal/filename"
	"github.com/cambiumdb/cambium/internal/vfs"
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
