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

// TestBacklogDoesNotHideDroppedTail cuts off a record that holds an unsynced and a synced write.
// The backlog file restores only the first.
func TestBacklogDoesNotHideDroppedTail(t *testing.T) {
	mem := vfs.NewMem()
	opts := small(mem)
	opts.DisableWALAndL0Compression, opts.MemtableSize = true, 1<<20
	db := open(t, "db", opts)
	require.NoError(t, db.Put([]byte("unsynced"), nil, &engine.WriteOptions{Sync: engine.SyncNone}))
	require.NoError(t, db.Put([]byte("synced"), append(make([]byte, 10_000), "end"...), nil))
	killed := mem.CrashKeepAll()
	require.NoError(t, db.Close())
	log := filesLike(t, killed, "db", "*.log")[0]
	end := int64(bytes.Index(contentsOf(t, killed, log), []byte("end")))
	fileDamage{log, end - end%4096, 0}.apply(t, killed)

	opened := killed.CrashKeepAll()
	require.NoError(t, open(t, "db", small(opened)).Close())
	require.Len(t, filesLike(t, opened, "db", droppedTailMark), 1)

	// Without a manifest, a repair replaces the WAL.
	for _, name := range append(filesLike(t, killed, "db", "MANIFEST-*"), filesLike(t, killed, "db", "CAMBIUM-MIRROR")...) {
		fileDamage{name, -1, 0}.apply(t, killed)
	}
	_, err := engine.Repair("db", small(killed))
	require.NoError(t, err)
	require.Len(t, filesLike(t, killed, "db", droppedTailMark), 1)
}
