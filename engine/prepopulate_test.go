package engine

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/internal/base/vfs"
)

// TestCompactionOutputReplacesInputsInCache compacts two versions of 5 MiB, which overfill the
// cache. The output fits, so nearly all of it must be cached afterwards.
func TestCompactionOutputReplacesInputsInCache(t *testing.T) {
	const keys = 5000
	o := &Options{FS: vfs.NewMem(), Sync: SyncNone, Compression: NoCompression}
	o.tuning.cacheBytes = 8 << 20
	o.tuning.noSurveys = true // a survey could drop the first version before Compact
	db, err := Open("db", o)
	require.NoError(t, err)
	defer db.Close()
	for range 2 {
		for i := range keys {
			require.NoError(t, db.Put(fmt.Append(nil, i), make([]byte, 1000), nil))
		}
		require.NoError(t, db.Flush())
	}
	require.NoError(t, db.Compact(nil, nil))
	before := db.tables.Counters.DeviceBytes.Load()
	for i := range keys {
		_, err := db.Get(fmt.Append(nil, i))
		require.NoError(t, err)
	}
	require.Less(t, db.tables.Counters.DeviceBytes.Load()-before, uint64(512<<10))
}
