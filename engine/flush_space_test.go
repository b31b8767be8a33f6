package engine

import (
	"errors"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/compaction"
	"github.com/cambiumdb/cambium/internal/base/vfs"
	"github.com/cambiumdb/cambium/internal/lsm/manifest"
)

// TestPurgeDuringIngest starts a purge between an ingest's manifest edit and its publication. An
// unsynced write must not make it drop the ingested entry, because a power failure would lose both.
func TestPurgeDuringIngest(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		opts := &Options{FS: vfs.NewMem(), Sync: SyncNone}
		db, err := Open("db", opts)
		require.NoError(t, err)
		defer db.Close()
		key := []byte("key")
		w, err := NewTableWriter("table", opts)
		require.NoError(t, err)
		require.NoError(t, errors.Join(w.Put(key, nil), w.Close()))
		synctest.Wait()

		f := db.defaultFamily
		f.spanCache.mu.Lock() // stops the ingest before its publication
		ingested := make(chan error)
		go func() { ingested <- db.Ingest("table") }()
		db.mu.Lock()
		for db.ingestedSeq == 0 {
			db.changed.Wait()
		}
		db.mu.Unlock()
		v := f.version()
		defer v.Unref()
		during := f.compactionEnv(v)
		f.spanCache.mu.Unlock()
		require.NoError(t, <-ingested)
		synctest.Wait()

		db.scheduler.FlushDone(errFlushTooLarge)
		defer f.consultMemtables(during)()
		require.NoError(t, db.Delete(key, nil))
		garbage := func(env *compaction.Env) float64 {
			const bottom = manifest.NumLevels - 1
			ratio, err := compaction.GarbageRatio(t.Context(), env, compaction.Purge(v, bottom, v.Levels[bottom][0]))
			require.NoError(t, err)
			return ratio
		}
		require.Zero(t, garbage(during))

		later := f.compactionEnv(v)
		defer f.consultMemtables(later)()
		require.Equal(t, 1.0, garbage(later), "the next purge syncs the delete, and may rely on it")
	})
}
