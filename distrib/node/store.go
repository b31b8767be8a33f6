package node

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/semaphore"

	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/node/internal/server"
	"github.com/cambiumdb/cambium/engine"
	"github.com/cambiumdb/cambium/internal/lsm/private"
)

// store holds all of a node's local data. It is an engineStore except in tests.
type store interface {
	server.Store
	io.Closer
	// Stats returns the engine's metrics, and the latest failed write or nil.
	Stats() (engine.Metrics, *writeFailure)
	// WriteDelay is like server.Options.WriteDelay, for the synced writes.
	WriteDelay() time.Duration
}

// engineOptions returns the options of the node's storage engine.
func (c *Config) engineOptions() engine.Options {
	opts := engine.Options{
		MemoryBudget:               c.Memory,
		DisableWALAndL0Compression: !c.CompressWALAndL0,
		PaceCompactions:            !c.DisableCompactionPacing,
		VerifyRate:                 c.ScrubRate,
		// Stored records are larger than the user's keys and values.
		MaxKeyBytes:   core.MaxStoreKeyBytes,
		MaxValueBytes: core.MaxStoreValueBytes,
	}
	private.Of(&opts).AdaptiveCachePrepopulation = true
	return opts
}

// engineStore implements store, damage.Salvager and recovery.TailReporter with an engine.DB.
type engineStore struct {
	dir     string
	opts    engine.Options
	current atomic.Pointer[openDB] // replaced by Salvage
	writes  writeMonitor
	timer   writeTimer          // measures the synced writes
	copying *semaphore.Weighted // bytes in large batches, up to maxLargeBatchBytes

	damagedFiles atomic.Int64 // the files that the engine has reported since the last salvage
	corrupt      atomic.Bool  // the database has met corruption that only an offline repair removes
	reported     atomic.Bool  // the directory has repair reports that were not acknowledged
	longCall     sync.RWMutex // read-locked by the calls that may overlap with Salvage
}

// openDB is a database with its pool of *engine.Batch.
type openDB struct {
	*engine.DB
	batches sync.Pool
}

// openEngineStore opens the database in dir. If the database is too damaged for that, it calls
// onSalvage and repairs it first, and Damaged then returns true. ctx cancels only the repair.
func openEngineStore(ctx context.Context, dir string, opts engine.Options, onSalvage func()) (store, error) {
	s := &engineStore{dir: dir, opts: opts, copying: semaphore.NewWeighted(maxLargeBatchBytes)}
	if s.opts.Logger == nil {
		s.opts.Logger = slog.New(slog.DiscardHandler)
	}
	s.opts.Events = &engine.Events{Corruption: s.noteDamagedFile}
	private.Of(&s.opts).RepairGrace = repairGrace
	private.Of(&s.opts).ListL0Keys = true
	s.opts.DisableCatchUp = true // a node must stop promptly
	err := s.open()
	if errors.Is(err, engine.ErrCorruption) {
		s.opts.Logger.Error("the store is too corrupt to open; salvaging it", "error", err)
		onSalvage()
		if err = s.repair(ctx); err == nil {
			err = s.open()
		}
	}
	if err != nil {
		return nil, err
	}
	reports, err := engine.RepairReports(dir, &s.opts)
	if err != nil {
		return nil, errors.Join(err, s.Close())
	}
	s.reported.Store(len(reports) > 0)
	return s, nil
}

func (s *engineStore) open() error {
	db, err := engine.Open(s.dir, &s.opts)
	if err == nil {
		s.current.Store(&openDB{DB: db})
	}
	return err
}

// Close implements store.
func (s *engineStore) Close() error {
	if err := s.current.Load().Close(); !errors.Is(err, engine.ErrClosed) { // as after a failed salvage
		return err
	}
	return nil
}

// DiskBytes implements store.
func (s *engineStore) DiskBytes() int64 { return s.current.Load().Metrics().Space.Disk }

// Stats implements store.
func (s *engineStore) Stats() (engine.Metrics, *writeFailure) {
	return s.current.Load().Metrics(), s.writes.last.Load()
}

// WriteDelay implements store.
func (s *engineStore) WriteDelay() time.Duration { return s.timer.delay() }

const (
	// maxPooledBatchBytes is the size of the largest batch that is reused.
	maxPooledBatchBytes = 1 << 20
	// maxLargeBatchBytes limits the total size of all larger batches. A batch is a copy of its
	// values, so writes that have to wait for the engine should wait before they make it.
	maxLargeBatchBytes = 24 << 20
)

var writeOptions = map[core.Sync]*engine.WriteOptions{
	core.SyncNow:   {Sync: engine.SyncPerWrite},
	core.SyncSoon:  {Sync: engine.SyncPerSecond},
	core.SyncLater: {Sync: engine.SyncNone},
}

// Get implements core.Store.
func (s *engineStore) Get(key []byte) ([]byte, error) {
	f, err := s.current.Load().familyOf(key)
	if err != nil {
		return nil, core.ErrNotFound
	}
	v, err := f.Get(key)
	if errors.Is(err, engine.ErrNotFound) {
		return nil, core.ErrNotFound
	}
	return v, s.readError(err)
}

// Apply implements core.Store.
func (s *engineStore) Apply(ops []core.Op, when core.Sync) error {
	if bytes := opBytes(ops); bytes > maxPooledBatchBytes {
		n := int64(min(bytes, maxLargeBatchBytes))
		ctx, cancel := context.WithTimeout(context.Background(), cmp.Or(s.opts.MaxStall, engine.DefaultMaxStall))
		defer cancel()
		if s.copying.Acquire(ctx, n) != nil {
			return s.writes.observe(fmt.Errorf("write %d bytes: earlier large writes have not finished: %w", bytes, engine.ErrStalled))
		}
		defer s.copying.Release(n)
	}
	db := s.current.Load()
	b, _ := db.batches.Get().(*engine.Batch)
	if b == nil {
		b = db.NewBatch()
	}
	defer func() {
		if b.Size() <= maxPooledBatchBytes {
			b.Reset()
			db.batches.Put(b)
		}
	}()
	if err := db.addOps(b, ops); err != nil {
		return s.writes.observe(err)
	}
	if when != core.SyncNow { // such a write finishes even if the disk hangs
		return s.writes.observe(db.Apply(b, writeOptions[when]))
	}
	return s.writes.observe(s.timer.measure(func() error { return db.Apply(b, writeOptions[when]) }))
}

func opBytes(ops []core.Op) (n int) {
	for _, op := range ops {
		n += len(op.Key) + len(op.Value)
	}
	return n
}

// addOps adds each operation to b, in the column family of its key.
func (db *openDB) addOps(b *engine.Batch, ops []core.Op) error {
	b.Grow(len(ops), opBytes(ops))
	for _, op := range ops {
		switch f, err := db.familyForWrite(op.Key); {
		case err != nil:
			return err
		case op.Delete:
			b.In(f).Delete(op.Key)
		default:
			b.In(f).Put(op.Key, op.Value)
		}
	}
	return nil
}

// Backfill implements core.Store.
func (s *engineStore) Backfill(ctx context.Context, prepare func() ([]core.Op, error)) error {
	db := s.current.Load()
	prepared := false
	err := db.Backfill(ctx, func(b *engine.Batch) error {
		ops, err := prepare()
		if err != nil {
			return err
		}
		prepared = true
		return db.addOps(b, ops)
	})
	if err != nil && prepared && ctx.Err() == nil {
		s.opts.Logger.Info("could not backfill copied records; storing them as ordinary writes", "error", err)
	}
	return s.readError(err)
}

// Scan implements core.Store.
func (s *engineStore) Scan(lower, upper []byte, visit func(key, value []byte) error) error {
	return s.scan(lower, upper, false, visit)
}

// ScanReverse implements core.Store.
func (s *engineStore) ScanReverse(lower, upper []byte, visit func(key, value []byte) error) error {
	return s.scan(lower, upper, true, visit)
}

func (s *engineStore) scan(lower, upper []byte, reverse bool, visit func(key, value []byte) error) (err error) {
	db := s.current.Load()
	bounds := &engine.IterOptions{Lower: lower, Upper: upper}
	families := db.familiesIn(lower, upper)
	if len(families) == 1 {
		return s.visitAll(families[0].NewIterator(bounds), reverse, visit)
	}
	if reverse {
		slices.Reverse(families)
	}
	snapshot := db.NewSnapshot()
	for _, f := range families {
		if err == nil {
			err = s.visitAll(snapshot.In(f).NewIterator(bounds), reverse, visit)
		}
	}
	return cmp.Or(err, snapshot.Close())
}

// visitAll passes each entry to visit, and closes the iterator.
func (s *engineStore) visitAll(it *engine.Iterator, reverse bool, visit func(key, value []byte) error) error {
	first, next := it.First, it.Next
	if reverse {
		first, next = it.Last, it.Prev
	}
	for ok := first(); ok; ok = next() {
		value := it.Value()
		if it.Err() != nil {
			break
		}
		if err := visit(it.Key(), value); err != nil {
			_ = it.Close() // the error from visit takes precedence
			return err
		}
	}
	return s.readError(cmp.Or(it.Err(), it.Close()))
}

// DeleteRange implements core.Store.
func (s *engineStore) DeleteRange(lower, upper []byte, when core.Sync) error {
	db := s.current.Load()
	b := db.NewBatch()
	for _, f := range db.familiesIn(lower, upper) {
		b.In(f).DeleteRange(lower, upper)
	}
	return s.writes.observe(db.Apply(b, writeOptions[when]))
}
