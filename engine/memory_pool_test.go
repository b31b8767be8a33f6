package engine

import (
	"bytes"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"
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
				if n := pool.memtableBytes.Load(); n > budget*7/8 {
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
		return used <= budget*7/8 && pool.memtableBytes.Load() < budget*3/8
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

func TestMemoryPoolOptions(t *testing.T) {
	for _, opts := range []*Options{{MemoryPool: NewMemoryPool(0)}, {MemoryPool: NewMemoryPool(64 << 20), MemoryBudget: 32 << 20}} {
		_, err := Open(t.TempDir(), opts)
		require.ErrorIs(t, err, ErrInvalidArgument)
	}
}
