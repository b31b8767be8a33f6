package power

import (
	"context"
	"errors"
	"log/slog"
	"os"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/engine"
	"github.com/cambiumdb/cambium/internal/base/vfs"
)

// database is a system that consists of an engine in this process.
type database struct {
	host *host
	sync engine.Sync
	fs   vfs.FS
	db   *engine.DB
}

// bufferedFS writes new files through the page cache. With direct I/O, any later commit of the
// journal makes a file durable, which would hide a missing fsync.
type bufferedFS struct{ vfs.FS }

func (b bufferedFS) Create(name string, _ vfs.Mode) (vfs.File, error) {
	return b.FS.Create(name, vfs.Buffered)
}

func (d *database) start(_ context.Context, t *testing.T) error {
	log, err := os.OpenFile(d.host.log, os.O_WRONLY|os.O_APPEND, 0)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, log.Close()) })
	logger := slog.New(slog.NewTextHandler(log, &slog.HandlerOptions{Level: slog.LevelDebug}))
	d.db, err = engine.Open(d.host.storeDir(), &engine.Options{FS: d.fs, Sync: d.sync, MemtableSize: 128 << 10, Logger: logger})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, d.db.Close()) })
	return nil
}

func (*database) connect(context.Context, *testing.T) {}

// halt need not stop the engine, because the writers ignore late acknowledgments.
func (*database) halt() {}

func (*database) maxBatch() int { return 4 }

func (d *database) write(_ context.Context, changes []change) error {
	batch := d.db.NewBatch()
	for _, c := range changes {
		if c.value == nil {
			batch.Delete([]byte(c.key))
		} else {
			batch.Put([]byte(c.key), c.value)
		}
	}
	return d.db.Apply(batch, nil)
}

func (d *database) read(key string) ([]byte, error) { return d.storeReader(d.db)(key) }

func (*database) storeReader(db *engine.DB) reader {
	return func(key string) ([]byte, error) {
		value, err := db.Get([]byte(key))
		if errors.Is(err, engine.ErrNotFound) {
			return nil, nil
		}
		return value, err
	}
}
