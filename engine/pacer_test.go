package engine

import (
	"fmt"
	"math/rand/v2"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/internal/base/vfs"
	"github.com/cambiumdb/cambium/internal/lsm/pacing"
	"github.com/cambiumdb/cambium/internal/lsm/private"
)

// TestPaceCompactions checks that compactions and Verify are paced only with the option, and only
// while there are reads or writes.
func TestPaceCompactions(t *testing.T) {
	for paced, share := range map[bool]float64{false: 1, true: pacing.MinDutyCycle} {
		synctest.Test(t, func(t *testing.T) {
			db, err := Open("db", &Options{FS: vfs.NewMem(), PaceCompactions: paced})
			require.NoError(t, err)
			defer db.Close()
			require.NoError(t, db.Put([]byte("key"), nil, nil))
			time.Sleep(pacing.SampleInterval)
			db.load.sample()
			require.Equal(t, share, db.load.compactionDutyCycle(pacing.MinDutyCycle))
			require.Equal(t, share, db.load.verifyShare())
			db.disk.NearlyFull.Store(true)
			require.Equal(t, 1.0, db.load.compactionDutyCycle(pacing.MinDutyCycle), "a write may be waiting for space")
			db.disk.NearlyFull.Store(false)
			time.Sleep(pacing.SampleInterval)
			db.load.sample()
			require.Equal(t, 1.0, db.load.compactionDutyCycle(pacing.MinDutyCycle), "an idle database must not pace compactions")
			require.Equal(t, 1.0, db.load.verifyShare())
		})
	}
}

// TestPacedLoadSettles overwrites random keys at a fixed rate, on a disk that takes a millisecond
// for each write to a table.
func TestPacedLoadSettles(t *testing.T) {
	const keys, valueBytes = 1000, 2000
	const light, heavy = 50 * time.Millisecond, 400 * time.Microsecond // between puts
	run := func(paced bool, policy Compaction, interval time.Duration) (m Metrics, peakBytes int64) {
		synctest.Test(t, func(t *testing.T) {
			fs := vfs.NewFault(vfs.NewMem())
			opts := &Options{FS: fs, PaceCompactions: paced, Compaction: policy, Compression: NoCompression, Sync: SyncNone, MemtableSize: 128 << 10}
			opts.tuning = tuning{maxPerFlush: 1, shrinkBits: 4, noSurveys: true}
			db, err := Open("db", opts)
			require.NoError(t, err)
			defer func() { require.NoError(t, db.Close()) }()
			defer fs.Add(vfs.Rule{Ops: vfs.OpWrite, Path: "*.sst", Forever: true, Delay: time.Millisecond}).Remove()
			random := rand.New(rand.NewPCG(1, 2))
			for i := range 4 * keys {
				require.NoError(t, db.Put(fmt.Append(nil, random.IntN(keys)), make([]byte, valueBytes), nil))
				time.Sleep(interval)
				if i%100 == 0 {
					m = db.Metrics()
					peakBytes = max(peakBytes, m.Families[0].TableBytes)
				}
			}
		})
		return m, peakBytes
	}
	for _, policy := range []Compaction{Leveled, Tiered} {
		for _, interval := range []time.Duration{light, heavy} {
			unpaced, unpacedBytes := run(false, policy, interval)
			paced, pacedBytes := run(true, policy, interval)
			require.Zero(t, paced.Stalls.Count, "%v, %v", policy, interval)
			require.Less(t, pacedBytes, unpacedBytes*5/4, "%v, %v", policy, interval)
			if policy == Leveled && interval == light { // in simulated time
				require.Greater(t, paced.Compaction.Duration, 8*unpaced.Compaction.Duration)
			}
		}
	}
}

// TestAdaptiveCachePrepopulation checks that, with the option, a flush fills the cache only if gets
// are running or the database is idle.
func TestAdaptiveCachePrepopulation(t *testing.T) {
	for load, cached := range map[string]bool{"writes": false, "writes and reads": true, "reads of the memtable": true, "nothing": true} {
		synctest.Test(t, func(t *testing.T) {
			opts := &Options{FS: vfs.NewMem(), PaceCompactions: true}
			private.Of(opts).AdaptiveCachePrepopulation = true
			db, err := Open("db", opts)
			require.NoError(t, err)
			defer db.Close()
			blockReads := func(key string) int64 {
				before := db.Metrics().Reads.BlockReads
				_, err := db.Get([]byte(key))
				require.NoError(t, err)
				return db.Metrics().Reads.BlockReads - before
			}
			value := make([]byte, 3000) // two values fill a block
			require.NoError(t, db.Put([]byte("old"), value, nil))
			require.NoError(t, db.Flush())
			for _, key := range []string{"a", "b", "c", "d", "e"} {
				require.NoError(t, db.Put([]byte(key), value, nil))
			}
			time.Sleep(pacing.SampleInterval)
			switch load {
			case "writes and reads":
				blockReads("old")
			case "reads of the memtable":
				blockReads("a")
			case "nothing":
				db.load.sample()
				time.Sleep(pacing.SampleInterval)
			}
			require.NoError(t, db.Flush())
			blockReads("e") // loads the index and the filter, and no earlier block
			require.Equal(t, cached, blockReads("a") == 0, load)
		})
	}
}

// A small family stays cached across flushes and compactions, while a large one fills the cache.
func TestSmallFamilyStaysCached(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const keys = 20_000
		key := func(i int) []byte { return fmt.Appendf(nil, "key%06d", i) }
		opts := &Options{FS: vfs.NewMem(), Sync: SyncNone, tuning: tuning{cacheBytes: 4 << 20}}
		private.Of(opts).AdaptiveCachePrepopulation = true
		db, err := Open("db", opts)
		require.NoError(t, err)
		defer db.Close()
		index, err := db.CreateFamily("index", nil)
		require.NoError(t, err)
		random := rand.NewChaCha8([32]byte{})
		fill := func(put func(key, value []byte, o *WriteOptions) error, valueBytes int) {
			value := make([]byte, valueBytes)
			for i := range keys {
				_, _ = random.Read(value[:valueBytes/2])
				require.NoError(t, put(key(i), value, nil))
			}
			for range 2 { // until the database counts as idle
				time.Sleep(pacing.SampleInterval)
				db.load.sample()
			}
			require.NoError(t, db.Flush())
		}
		blockReads := func(get func(key []byte) ([]byte, error), round int) int64 {
			before := db.Metrics().Reads.BlockReads
			for i := 5 * round; i < keys; i += 25 { // no two rounds share a block of large values
				_, err := get(key(i))
				require.NoError(t, err)
			}
			return db.Metrics().Reads.BlockReads - before
		}
		fill(db.Put, 1000)
		for round := range 5 { // enough for a compaction
			fill(index.Put, 40)
			synctest.Wait()
			require.Greater(t, blockReads(db.Get, round), int64(400))
			require.Less(t, blockReads(index.Get, round), int64(10), "only indexes and filters")
		}
	})
}

// TestWarmUpIsPaced reads distant keys into an empty cache. Each disk read takes a millisecond.
func TestWarmUpIsPaced(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const gets, stride = 100, 80
		key := func(i int) []byte { return fmt.Appendf(nil, "key%06d", i) }
		fs := vfs.NewFault(vfs.NewMem())
		opts := &Options{FS: fs, PaceCompactions: true, Compression: NoCompression, Sync: SyncNone}
		db, err := Open("db", opts)
		require.NoError(t, err)
		for i := range gets * stride {
			require.NoError(t, db.Put(key(i), make([]byte, 1000), nil))
		}
		require.NoError(t, db.Compact(nil, nil))
		require.NoError(t, db.Close())
		db, err = Open("db", opts)
		require.NoError(t, err)
		defer func() { require.NoError(t, db.Close()) }()
		_, err = db.Get(key(0))
		require.NoError(t, err)
		synctest.Wait()

		defer fs.Add(vfs.Rule{Ops: vfs.OpRead, Forever: true, Delay: time.Millisecond}).Remove()
		large := 0
		for i := 1; i < gets; i++ {
			db.tables.Counters.DeviceBytes.Store(0)
			_, err := db.Get(key(i * stride))
			require.NoError(t, err)
			if db.tables.Counters.DeviceBytes.Load() >= 64<<10 {
				large++
			}
		}
		require.Equal(t, 2, large)
	})
}
