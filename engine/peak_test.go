package engine

import (
	"fmt"
	"math/rand/v2"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/internal/base/vfs"
	"github.com/cambiumdb/cambium/internal/testing/testenv"
)

// TestPeakOfOverwrites overwrites 199 MiB five times at 160 MiB/s, in a model of the default
// options at an eighth of their size. It omits the reserve, which does not scale.
func TestPeakOfOverwrites(t *testing.T) {
	testenv.Slow(t)
	synctest.Test(t, func(t *testing.T) {
		const capacity, keys = 1 << 40, 25_000
		mem := vfs.NewMem()
		mem.SetCapacity(capacity)
		db, err := Open("db", &Options{FS: mem, Sync: SyncNone, Compression: NoCompression, MemtableSize: DefaultMemtableSize / 8,
			CompactionRate: 40 << 20, tuning: tuning{maxPerFlush: 2}})
		require.NoError(t, err)
		var mu sync.Mutex
		var peak int64
		mem.SetSyncHook(func(_, _ string) {
			mu.Lock()
			defer mu.Unlock()
			names, _ := mem.List("db")
			var used int64
			for _, name := range names {
				if info, err := mem.Stat("db/" + name); err == nil && name != "CAMBIUM-RESERVE" {
					used += info.Size()
				}
			}
			peak = max(peak, used)
		})
		random := rand.New(rand.NewPCG(1, 2))
		value := make([]byte, 1024)
		for range 6 {
			for i, key := range random.Perm(keys) {
				require.NoError(t, db.Put(fmt.Appendf(nil, "%016d", key), value, nil))
				synctest.Wait() // the writer must not race with the work that it has started
				if i%100 == 0 {
					time.Sleep(5 * time.Millisecond)
				}
			}
		}
		require.NoError(t, db.Close())
		ratio := float64(peak) / (199 << 20 / 8)
		t.Logf("peak: %.2f times the data", ratio)
		require.Less(t, ratio, 3.25)
	})
}
