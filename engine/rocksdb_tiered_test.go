package engine_test

import (
	"fmt"
	"math/rand/v2"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/engine"
	"github.com/cambiumdb/cambium/internal/testing/testenv"
)

// TestRocksDBOpensEveryStage writes under the tiered policy and takes checkpoints while
// compactions run. ldb must be able to open and scan each one. To save time, RocksDB 11.8 reads
// only every fourth.
func TestRocksDBOpensEveryStage(t *testing.T) {
	testenv.Tool(t, "ldb")
	dir := t.TempDir()
	db := open(t, filepath.Join(dir, "db"), &engine.Options{
		Compaction: engine.Tiered, MemtableSize: 64 << 10, MemoryBudget: 8 << 20, Sync: engine.SyncNone,
	})
	rng := rand.New(rand.NewPCG(7, 1))
	written := map[int]bool{}
	deepest := 0
	for stage := range 12 {
		for i := range 4000 {
			k := rng.IntN(20_000)
			written[k] = true
			value := make([]byte, 100+rng.IntN(100))
			for i := range value {
				value[i] = byte(rng.Uint32())
			}
			require.NoError(t, db.Put(fmt.Appendf(nil, "key%06d", k), value, nil))
			if i%500 == 499 {
				require.NoError(t, db.Flush()) // small tables produce a deep tree
				deepest = max(deepest, oldRuns(t, db))
			}
		}
		at := filepath.Join(dir, fmt.Sprintf("stage%d", stage))
		require.NoError(t, db.Checkpoint(at))
		compare := func(t *testing.T) { require.Equal(t, len(written), compareWithRocksDB(t, at), "stage %d", stage) }
		if stage%4 == 3 {
			testenv.EachRocksDB(t, compare)
		} else {
			compare(t)
		}
	}
	require.GreaterOrEqual(t, deepest, 2, "the tree never had several runs below L0")
	require.NoError(t, db.Close())
}

// oldRuns returns the number of sorted runs below L0, and checks that the tree has the shape that
// RocksDB requires.
func oldRuns(t *testing.T, db *engine.DB) (runs int) {
	for _, l := range db.Metrics().Levels {
		if l.Level == 0 {
			require.Equal(t, l.Tables, l.Runs, "each L0 run must be one table")
			continue
		}
		require.LessOrEqual(t, l.Runs, 1, "a level below L0 must hold at most one run")
		runs += l.Runs
	}
	return runs
}
