package engine_test

import (
	"fmt"
	"math/rand/v2"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/engine"
	"github.com/cambiumdb/cambium/internal/testing/testenv"
)

// TestRocksDBReadsOverlappingRangeTombstones writes a table whose tombstones overlap, because
// snapshots separate them. RocksDB must read it correctly, and also compact it correctly.
func TestRocksDBReadsOverlappingRangeTombstones(t *testing.T) {
	testenv.EachRocksDB(t, func(t *testing.T) {
		dir := t.TempDir()
		db := open(t, dir, &engine.Options{Sync: engine.SyncNone})
		r := rand.New(rand.NewPCG(1, 1))
		key := func(i int) []byte { return fmt.Appendf(nil, "key%03d", i) }
		live := map[int]bool{}
		for range 100 {
			for range 10 {
				i := r.IntN(300)
				require.NoError(t, db.Put(key(i), []byte("v"), nil))
				live[i] = true
			}
			lo, n := r.IntN(300), 1+r.IntN(60)
			require.NoError(t, db.DeleteRange(key(lo), key(lo+n), nil))
			for i := range n {
				delete(live, lo+i)
			}
			defer db.NewSnapshot().Close()
		}
		require.NoError(t, db.Flush())
		require.NoError(t, db.Close())
		require.Equal(t, len(live), compareWithRocksDB(t, dir))
		run(t, "ldb", "--db="+dir, "compact")
		require.Equal(t, len(live), compareWithRocksDB(t, dir))
	})
}
