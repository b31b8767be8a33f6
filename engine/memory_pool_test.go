package engine

import (
	"bytes"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"

	"github.com/cambiumdb/cambium/internal/lsm/memory"
)

// TestMemoryPool writes to databases whose memtables alone would exceed their pool. They have the
// same file numbers and keys, but different values.
func TestMemoryPool(t *testing.T) {
	const budget, keys = 16 << 20, 3000
	pool := NewMemoryPool(budget)
	key := func(i int) []byte { return fmt.Appendf(nil, "%06d", i) }
	value := func(db int) []byte { return bytes.Repeat([]byte{byte(db)}, 1000) }
	dbs := make([]*DB, 8)
	for i := range dbs {
		opts := &Options{MemoryPool: pool, FS: NewMemFS(), Sync: SyncNone}
		opts.FastMaintenance()
		db, err := Open("db", opts)
		require.NoError(t, err)
		dbs[i] = db
	}
	var writers errgroup.Group
	for i, db := range dbs {
		writers.Go(func() error {
			for k := range keys {
				if err := db.Put(key(k), value(i), nil); err != nil {
					return err
				}
				if n := pool.pool.MemtableBytes.Load(); n > budget*7/8 {
					return fmt.Errorf("the memtables hold %d bytes", n)
				}
			}
			return nil
		})
	}
	require.NoError(t, writers.Wait())
	require.Eventually(t, func() bool {
		used := dbs[0].Metrics().Cache.Capacity
		for _, db := range dbs {
			m := db.Metrics().Memtables
			used += m.ActiveBytes + m.SealedBytes
		}
		return used <= budget*7/8 && pool.pool.MemtableBytes.Load() < budget*3/8
	}, time.Minute, time.Millisecond)
	for i, db := range dbs {
		for k := range keys {
			got, err := db.Get(key(k))
			require.NoError(t, err)
			require.Equal(t, value(i), got)
		}
		require.NoError(t, db.Close())
	}
	require.Equal(t, NewMemoryPool(budget), pool)
}

// TestIngestDoesNotRotateForPool checks that the backpressure of an ingest, which does not hold
// stageMu, leaves the active memtable alone even if the pool is full.
func TestIngestDoesNotRotateForPool(t *testing.T) {
	const budget = 64 << 20
	pool := NewMemoryPool(budget)
	var db *DB
	for range 8 {
		opened, err := Open("db", &Options{MemoryPool: pool, FS: NewMemFS(), Sync: SyncNone, MinBlobSize: -1})
		require.NoError(t, err)
		defer func() { require.NoError(t, opened.Close()) }()
		db = opened
	}
	require.NoError(t, db.Put([]byte("k"), make([]byte, 3<<20), nil))
	db.queue.stageMu.Lock() // keeps the maintenance loop away
	defer db.queue.stageMu.Unlock()
	pool.pool.MemtableBytes.Add(budget)
	active := db.mem
	_, _, err := db.stall.allowedRate(0)
	require.NoError(t, err)
	require.Same(t, active, db.mem)
	require.NoError(t, db.flushIfPoolFull())
	require.NotSame(t, active, db.mem)
}

func TestMemoryPoolOptions(t *testing.T) {
	for _, opts := range []*Options{{MemoryPool: NewMemoryPool(0)}, {MemoryPool: NewMemoryPool(64 << 20), MemoryBudget: 32 << 20}} {
		_, err := Open(t.TempDir(), opts)
		require.ErrorIs(t, err, ErrInvalidArgument)
	}
}

// TestPoolKeepsItsCache checks that reservations which hold no data leave the cache its memory.
func TestPoolKeepsItsCache(t *testing.T) {
	const budget = 64 << 20
	fs, pool := NewMemFS(), NewMemoryPool(budget)
	opts := &Options{MemoryPool: pool, FS: fs, Sync: SyncNone}
	opts.tuning.maintenanceInterval = time.Hour // the peaks never expire
	var dbs []*DB
	for i := range 4 {
		db, err := Open(fmt.Sprint("db", i), opts)
		require.NoError(t, err)
		for k := range 12000 {
			require.NoError(t, db.Put(fmt.Appendf(nil, "%06d", k), make([]byte, 1000), nil))
		}
		require.NoError(t, db.Flush())
		dbs = append(dbs, db)
	}
	require.GreaterOrEqual(t, dbs[0].Metrics().Cache.Capacity, memory.CacheBytes(budget, budget/2))
	for _, db := range dbs {
		require.NoError(t, db.Close())
	}
	for i := range dbs {
		db, err := OpenReadOnly(fmt.Sprint("db", i), opts)
		require.NoError(t, err)
		defer func() { require.NoError(t, db.Close()) }()
		require.InDelta(t, memory.CacheBytes(budget, pool.pool.ChargedBytes()), db.Metrics().Cache.Capacity, 4096)
	}
}
