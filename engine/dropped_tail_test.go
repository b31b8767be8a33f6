package engine_test

import (
	"bytes"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/engine"
	"github.com/cambiumdb/cambium/internal/vfs"
)

const droppedTailMark = "CAMBIUM-DROPPED-TAIL"

// TestDroppedTailMarkIsDurable cuts the power at every sync of an Open that drops a damaged write.
// The mark must exist after the next Open, even if the tail is gone by then.
func TestDroppedTailMarkIsDurable(t *testing.T) {
	mem := vfs.NewMem()
	db := open(t, "db", small(mem))
	put(t, db, "a=1 b=damaged")
	crashed := mem.CrashLoseUnsynced()
	require.NoError(t, db.Close())
	for _, undamaged := range []*vfs.Mem{mem, crashed.CrashKeepAll()} {
		require.NoError(t, open(t, "db", small(undamaged)).Close())
		require.Empty(t, filesLike(t, undamaged, "db", droppedTailMark))
	}

	log := filesLike(t, crashed, "db", "*.log")[0]
	fileDamage{log, int64(bytes.Index(contentsOf(t, crashed, log), []byte("damaged"))), 1}.apply(t, crashed)
	images := make(chan *vfs.Mem, 1000)
	crashed.SetSyncHook(func(string, string) { images <- crashed.CrashLoseUnsynced() })
	require.NoError(t, open(t, "db", small(crashed)).Close())
	close(images)
	discarded := 0
	for image := range images {
		db := open(t, "db", small(image))
		require.Equal(t, "a=1", content(t, db, nil))
		if len(db.Metrics().DroppedTails) == 0 {
			discarded++
		}
		require.NoError(t, db.Close())
		require.Len(t, filesLike(t, image, "db", droppedTailMark), 1)
	}
	require.Positive(t, discarded)
}

// TestBacklogCompletesCutOffRecord kills a process whose WAL ends within an unsynced record.
func TestBacklogCompletesCutOffRecord(t *testing.T) {
	mem := vfs.NewMem()
	opts := small(mem)
	opts.Sync, opts.DisableWALAndL0Compression, opts.MemtableSize = engine.SyncNone, true, 1<<20
	db := open(t, "db", opts)
	value := append(make([]byte, 10_000), "end"...)
	require.NoError(t, db.Put([]byte("k"), value, nil))
	require.NoError(t, db.Sync())
	killed := mem.CrashKeepAll()
	require.NoError(t, db.Close())
	log := filesLike(t, killed, "db", "*.log")[0]
	end := int64(bytes.Index(contentsOf(t, killed, log), []byte("end")))
	fileDamage{log, end - end%4096, 0}.apply(t, killed)
	withoutBacklog := killed.CrashKeepAll()

	db = open(t, "db", small(killed))
	got, err := db.Get([]byte("k"))
	require.NoError(t, err)
	require.Equal(t, value, got)
	require.NoError(t, db.Close())
	require.Empty(t, filesLike(t, killed, "db", droppedTailMark))

	fileDamage{"db/CAMBIUM-BACKLOG", -1, 0}.apply(t, withoutBacklog)
	require.NoError(t, open(t, "db", small(withoutBacklog)).Close())
	require.Len(t, filesLike(t, withoutBacklog, "db", droppedTailMark), 1)
}
