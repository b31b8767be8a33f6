package engine

import (
	"context"
	"crypto/rand"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/internal/vfs"
)

func TestWorkShare(t *testing.T) {
	const mib = 1 << 20
	for _, c := range []struct {
		name                 string
		writes, rate, memory float64
		share                float64
	}{
		{"nothing is written", 0, 100 * mib, 0, leastShare},
		{"hardly anything", mib, 100 * mib, 0, leastShare},
		{"a little: twice what keeps up with it", 20 * mib, 100 * mib, 0, 0.4},
		{"the same, and half of the memory is taken", 20 * mib, 100 * mib, 0.5, 0.8},
		{"half of what it achieves", 50 * mib, 100 * mib, 0, 1},
		{"nothing is written any more, and half is taken", 0, 100 * mib, 0.5, 2 * leastShare},
		{"all memory is taken", 0, 100 * mib, 1, 1},
	} {
		t.Run(c.name, func(t *testing.T) { require.InDelta(t, c.share, workShare(c.writes, c.rate, c.memory), 1e-9) })
	}
}

// TestRest: work of 1 ms at a time takes its share, and how fast it gets on is measured without the rests.
func TestRest(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := openLimited(t, 0)
		defer db.Close()
		for _, share := range []float64{0.1, 0.5, 0.9, 1} {
			c := newCourtesy(db, db.paces.beginFlush(1000<<20, 1000))
			begun := time.Now()
			for range 1000 { // of 1 MiB
				time.Sleep(time.Millisecond)
				db.paces.advance(c.task, 1)
				require.NoError(t, c.rest(t.Context(), func() float64 { return share }))
			}
			require.InEpsilon(t, 1/share, time.Since(begun).Seconds(), 0.02, "of %v", share)
			require.InEpsilon(t, 1000<<20, db.paces.flush.rate(time.Now()), 0.25, "of %v", share)
			db.paces.end(c.task, 0, nil)
		}
		ctx, cancel := context.WithCancel(t.Context())
		cancel()
		c := newCourtesy(db, db.paces.beginFlush(1, 1))
		time.Sleep(time.Second)
		require.ErrorIs(t, c.rest(ctx, func() float64 { return 0.1 }), context.Canceled)
	})
}

// TestGentleCompaction: only who asked for it has compactions that rest, and only while somebody reads or writes.
func TestGentleCompaction(t *testing.T) {
	for gentle, share := range map[bool]float64{false: 1, true: leastShare} {
		synctest.Test(t, func(t *testing.T) {
			db, err := Open("db", &Options{FS: vfs.NewMem(), PaceCompactions: gentle})
			require.NoError(t, err)
			defer db.Close()
			require.NoError(t, db.Put([]byte("key"), nil, nil))
			time.Sleep(lookEvery)
			db.lookAtLoad()
			require.Equal(t, share, db.compactionShare())
			time.Sleep(lookEvery)
			db.lookAtLoad()
			require.Equal(t, 1.0, db.compactionShare(), "nobody came meanwhile")
		})
	}
}

// TestGentleFlushCaches: a gentle flush fills the cache where that is of use to somebody, or in nobody's way.
func TestGentleFlushCaches(t *testing.T) {
	for meanwhile, cached := range map[string]bool{"writes": false, "reads too": true, "nothing": true} {
		synctest.Test(t, func(t *testing.T) {
			db, err := Open("db", &Options{FS: vfs.NewMem(), PaceCompactions: true, AdaptiveCachePrepopulation: true})
			require.NoError(t, err)
			defer db.Close()
			blockReads := func(key string) int64 {
				before := db.Metrics().Reads.BlockReads
				_, err := db.Get([]byte(key))
				require.NoError(t, err)
				return db.Metrics().Reads.BlockReads - before
			}
			value := make([]byte, 3000) // two fill a block
			require.NoError(t, db.Put([]byte("old"), value, nil))
			require.NoError(t, db.Flush())
			for _, key := range []string{"a", "b", "c", "d", "e"} {
				require.NoError(t, db.Put([]byte(key), value, nil))
			}
			time.Sleep(lookEvery)
			switch meanwhile {
			case "reads too":
				blockReads("old")
			case "nothing":
				db.lookAtLoad()
				time.Sleep(lookEvery)
			}
			require.NoError(t, db.Flush())
			blockReads("a") // index and filter
			require.Equal(t, cached, blockReads("e") == 0, meanwhile)
		})
	}
}

// TestMemoryHoldsBackSpace: few deletions beside much that lives are no reason to write a table.
func TestMemoryHoldsBackSpace(t *testing.T) {
	db, err := Open("db", &Options{FS: vfs.NewMem(), MemoryBudget: MinMemoryBudget})
	require.NoError(t, err)
	defer db.Close()
	remove := func(from, to int) {
		for i := from; i < to; i++ {
			require.NoError(t, db.Delete([]byte{byte(i >> 8), byte(i)}, nil))
		}
	}
	for i := range 1000 {
		require.NoError(t, db.Put([]byte{byte(i >> 8), byte(i)}, nil, nil))
	}
	require.False(t, db.memoryHoldsBackSpace())
	remove(0, 5)
	require.False(t, db.memoryHoldsBackSpace())
	remove(5, 20)
	require.True(t, db.memoryHoldsBackSpace())
	require.NoError(t, db.Flush())

	large := make([]byte, 10_000)
	for i := range 100 {
		_, _ = rand.Read(large)
		require.NoError(t, db.Put([]byte{'l', 'l', byte(i)}, large, nil))
	}
	require.NoError(t, db.Flush())
	for i := range 10_000 {
		require.NoError(t, db.Put([]byte{'s', 's', byte(i >> 8), byte(i)}, nil, &WriteOptions{Sync: SyncNone}))
	}
	require.False(t, db.memoryHoldsBackSpace())
	for i := range 50 {
		require.NoError(t, db.Delete([]byte{'l', 'l', byte(i)}, nil))
	}
	require.True(t, db.memoryHoldsBackSpace(), "they are few beside small values, and free much")
}
