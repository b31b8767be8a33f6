package engine

import (
	"context"
	"math/rand/v2"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/compaction"
	"github.com/cambiumdb/cambium/internal/base/vfs"
)

// TestLimiterOrder checks that L0 compactions are served first and that the total rate is
// respected.
func TestLimiterOrder(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := openLimited(t, 1<<20)
		defer db.Close()
		started := time.Now()
		var took [2]time.Duration
		var wg sync.WaitGroup
		for level := range took {
			wg.Go(func() {
				plan := &compaction.Plan{Inputs: []compaction.Input{{Level: level}}}
				limiter := db.load.newCompactionLimiter(plan, db.throughput.BeginCompaction(plan))
				for range 40 {
					if err := limiter.Wait(t.Context(), 64<<10); err != nil {
						t.Error(err)
					}
				}
				took[level] = time.Since(started)
			})
		}
		wg.Wait()
		require.InDelta(t, 5, took[1].Seconds(), 0.2, "5 MiB at 1 MiB/s")
		require.InDelta(t, 2.5, took[0].Seconds(), 0.2, "the L0 compaction must not wait for the other one")
	})
}

func openLimited(t *testing.T, rate int64) *DB {
	db, err := Open("db", &Options{FS: vfs.NewMem(), MemoryBudget: MinMemoryBudget, MemtableSize: 64 << 10,
		Compression: NoCompression, CompactionRate: rate, CompactionThreads: 1})
	require.NoError(t, err)
	return db
}

// TestCompactionRate checks that compactions run at the configured rate, and that Close interrupts
// a wait for tokens.
func TestCompactionRate(t *testing.T) {
	fill := func(db *DB) {
		rng := rand.New(rand.NewPCG(1, 1))
		value := make([]byte, 1000)
		for range 5000 {
			for i := range value {
				value[i] = byte(rng.Uint32())
			}
			require.NoError(t, db.Put(value[:8], value, nil))
		}
		require.NoError(t, db.Flush())
	}
	synctest.Test(t, func(t *testing.T) {
		const rate = 1 << 20
		db := openLimited(t, rate)
		started := time.Now()
		fill(db)
		require.NoError(t, db.Compact(nil, nil))
		require.NoError(t, db.WaitIdle(context.Background()))
		_, compacted := db.writeStats.compactionCost()
		require.Greater(t, compacted, int64(5000*1000))
		require.InDelta(t, float64(compacted)/rate, time.Since(started).Seconds(), 1)
		require.NoError(t, db.Close())
	})
	synctest.Test(t, func(t *testing.T) {
		db := openLimited(t, 1)
		fill(db)
		done := make(chan error)
		go func() { done <- db.Compact(nil, nil) }()
		time.Sleep(time.Minute)
		started := time.Now()
		require.NoError(t, db.Close())
		require.ErrorIs(t, <-done, ErrClosed)
		require.Zero(t, time.Since(started))
	})
}
