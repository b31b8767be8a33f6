package engine

import (
	"fmt"
	"math/rand/v2"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/internal/base/vfs"
	"github.com/cambiumdb/cambium/internal/testing/testenv"
)

// TestDeepTreeWriteAmplification counts the bytes of flushes and compactions in a model of
// "kvbench writeamp --keys 800000 --value-size 500 --memtable 2MiB --budget 72MiB" at an eighth of
// its size. It waits for compactions after each flush, so the count does not depend on timing.
func TestDeepTreeWriteAmplification(t *testing.T) {
	testenv.Slow(t)
	const shrinkBits, keys = 3, 800_000 >> 3
	const entryBytes = 566 // in a memtable
	for policy, limit := range map[Compaction]float64{Leveled: 6, Tiered: 3.1} {
		o := &Options{FS: vfs.NewMem(), Sync: SyncNone, Compaction: policy, Compression: NoCompression,
			MemoryBudget: 72 << 20, MemtableSize: 2 << 20, CompactionThreads: 1}
		o.tuning.shrinkBits = shrinkBits
		db, err := Open("db", o)
		require.NoError(t, err)
		random, value := rand.New(rand.NewPCG(1, 2)), make([]byte, 500)
		perFlush := int(db.budget.flushBytes()>>shrinkBits) / entryBytes
		order := random.Perm(keys)
		for range keys {
			order = append(order, random.IntN(keys))
		}
		for i, key := range order {
			require.NoError(t, db.Put(fmt.Appendf(nil, "%016d", key), value, nil))
			if (i+1)%perFlush == 0 {
				require.NoError(t, db.Flush())
				require.NoError(t, db.WaitIdle(t.Context()))
			}
		}
		m, written := db.Metrics().WriteStats, 0.0
		for _, row := range m.Rows {
			if row.Cause == "flush" || row.Cause == "compaction" {
				written += float64(row.Bytes)
			}
		}
		t.Logf("%v: %.2f", policy, written/float64(m.UserBytes))
		assert.Less(t, written/float64(m.UserBytes), limit, policy)
		require.NoError(t, db.Close())
	}
}
