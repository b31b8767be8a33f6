package engine_test

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/engine"
	"github.com/cambiumdb/cambium/internal/base/vfs"
)

// The first restart fills L0. Neither it nor the later ones rewrite the large tables, but the next
// flush does.
func TestRestartsDeferL0Compaction(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fs := vfs.NewMem()
		opts := &engine.Options{FS: fs, Sync: engine.SyncNone, Compression: engine.NoCompression}
		db := open(t, "db", opts)
		defer func() { require.NoError(t, db.Close()) }()
		round := 0
		write := func(keys int) {
			round++
			for i := range keys {
				require.NoError(t, db.Put(fmt.Append(nil, i, round), make([]byte, 1000), nil))
			}
		}
		tables := func() []string {
			time.Sleep(time.Minute)
			return matching(t, fs, "db", "*.sst")
		}
		for range 3 {
			write(1200)
			require.NoError(t, db.Flush())
		}
		large := tables()
		write(1000)
		for range 6 {
			require.NoError(t, db.Close())
			db = open(t, "db", opts)
			require.Subset(t, tables(), large)
			require.LessOrEqual(t, len(tables()), 5)
			write(2)
		}
		require.NoError(t, db.Flush())
		require.NotSubset(t, tables(), large)
	})
}
