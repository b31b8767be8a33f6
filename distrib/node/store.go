package node

import (
	"errors"
	"io"
	"sync"

	"github.com/cambiumdb/cambium/distrib/internal/core"
	"github.com/cambiumdb/cambium/distrib/internal/server"
	"github.com/cambiumdb/cambium/engine"
)

// store holds all of a node's local data. It is an engineStore except in tests.
type store interface {
	server.Store
	io.Closer
	// Stats returns the engine's metrics, and the latest failed write or nil.
	Stats() (engine.Metrics, *writeFailure)
}

// engineOptions returns the options of the node's storage engine.
func (c *Config) engineOptions() engine.Options {
	return engine.Options{
		MemoryBudget:               c.Memory,
		HugePages:                  c.HugePages,
		DisableWALAndL0Compression: !c.CompressWALAndL0,
		PaceCompactions:            !c.DisableCompactionPacing,
		AdaptiveCachePrepopulation: !c.AlwaysPrepopulateCache,
		// Stored records are larger than the user's keys and values.
		MaxKeyBytes:   core.MaxStoreKeyBytes,
		MaxValueBytes: core.MaxStoreValueBytes,
	}
}

// engineStore implements store with an engine.DB.
type engineStore struct {
	db      *engine.DB
	batches sync.Pool // of *engine.Batch
	writes  writeMonitor
}

func openEngineStore(dir string, opts engine.Options) (store, error) {
	db, err := engine.Open(dir, &opts)
	if err != nil {
		return nil, err
	}
	return &engineStore{db: db}, nil
}

// Close implements store.
func (s *engineStore) Close() error { return s.db.Close() }

// DiskBytes implements store.
func (s *engineStore) DiskBytes() int64 { return s.db.Metrics().Space.Disk }

// Stats implements store.
func (s *engineStore) Stats() (engine.Metrics, *writeFailure) {
	return s.db.Metrics(), s.writes.last.Load()
}

// maxPooledBatchBytes is the size of the largest batch that is reused.
const maxPooledBatchBytes = 1 << 20

var writeOptions = map[core.Sync]*engine.WriteOptions{
	core.SyncNow:   {Sync: engine.SyncPerWrite},
	core.SyncSoon:  {Sync: engine.SyncPerSecond},
	core.SyncLater: {Sync: engine.SyncNone},
}

// Get implements core.Store.
func (s *engineStore) Get(key []byte) ([]byte, error) {
	v, err := s.db.Get(key)
	if errors.Is(err, engine.ErrNotFound) {
		return nil, core.ErrNotFound
	}
	return v, err
}

// Apply implements core.Store.
func (s *engineStore) Apply(ops []core.Op, when core.Sync) error {
	b, _ := s.batches.Get().(*engine.Batch)
	if b == nil {
		b = s.db.NewBatch()
	}
	defer func() {
		if b.Size() <= maxPooledBatchBytes {
			b.Reset()
			s.batches.Put(b)
		}
	}()
	bytes := 0
	for _, op := range ops {
		bytes += len(op.Key) + len(op.Value)
	}
	b.Grow(len(ops), bytes)
	for _, op := range ops {
		if op.Delete {
			b.Delete(op.Key)
		} else {
			b.Put(op.Key, op.Value)
		}
	}
	return s.writes.observe(s.db.Apply(b, writeOptions[when]))
}

// Scan implements core.Store.
func (s *engineStore) Scan(lower, upper []byte, visit func(key, value []byte) error) error {
	it := s.db.NewIterator(&engine.IterOptions{Lower: lower, Upper: upper})
	for ok := it.First(); ok; ok = it.Next() {
		value := it.Value()
		if it.Err() != nil {
			break
		}
		if err := visit(it.Key(), value); err != nil {
			_ = it.Close() // the error from visit takes precedence
			return err
		}
	}
	return errors.Join(it.Err(), it.Close())
}

// DeleteRange implements core.Store.
func (s *engineStore) DeleteRange(lower, upper []byte, when core.Sync) error {
	return s.writes.observe(s.db.DeleteRange(lower, upper, writeOptions[when]))
}
