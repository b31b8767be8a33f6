package engine_test

import (
	"fmt"
	"math/rand/v2"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/engine"
	"github.com/cambiumdb/cambium/internal/base/vfs"
	"github.com/cambiumdb/cambium/internal/lsm/manifest"
)

// TestManifestAheadOfLogs opens a database whose manifest has a higher last sequence number than
// its unflushed WAL segments. Edits other than flushes, including RocksDB's, can cause that.
func TestManifestAheadOfLogs(t *testing.T) {
	fs := vfs.NewMem()
	db := open(t, "db", small(fs))
	value := make([]byte, 40_000) // each value gets its own memtable and WAL segment
	const values = 4              // one active and three immutable memtables, too few for a flush
	for i := range values {
		require.NoError(t, db.Put(fmt.Appendf(nil, "k%d", i), value, nil))
	}
	require.Greater(t, db.Metrics().WAL.Segments, 2, "the test needs several WAL segments to replay")
	crashed := fs.CrashLoseUnsynced()
	require.NoError(t, db.Close())

	const ahead = 1000
	set, err := manifest.Recover(crashed, "db", manifest.Options{})
	require.NoError(t, err)
	set.SetLastSeq(ahead)
	require.NoError(t, set.Apply(&manifest.Edit{}))
	require.NoError(t, set.Close())

	db, err = engine.OpenReadOnly("db", small(crashed))
	require.NoError(t, err)
	require.NoError(t, db.Close())
	db = open(t, "db", small(crashed))
	for i := range values {
		v, err := db.Get(fmt.Appendf(nil, "k%d", i))
		require.NoError(t, err)
		require.Equal(t, value, v)
	}
	require.EqualValues(t, ahead, db.Metrics().VisibleSeq)
	require.NoError(t, db.Put([]byte("k0"), []byte("after"), nil))
	require.EqualValues(t, ahead+1, db.Metrics().VisibleSeq)
	require.NoError(t, db.Close())
}

// A replay that needs several flushes meets the column families in any order.
func TestReplayFlushesFamiliesInAnyOrder(t *testing.T) {
	for seed := range uint64(10) {
		rng := rand.New(rand.NewPCG(seed, 0))
		fs := vfs.NewMem()
		db := open(t, "db", &engine.Options{FS: fs, MemtableSize: 8 << 20})
		for i := range 5 {
			require.NoError(t, second(db.CreateFamily(fmt.Sprint("f", i), nil)))
		}
		for i := range 20 { // four of these values fill a flush of the next Open
			f := existingFamily(db, db.Families()[rng.IntN(6)])
			require.NoError(t, f.Put(fmt.Append(nil, i), make([]byte, 70_000), nil))
		}
		want, err := scanContents(db)
		require.NoError(t, err)
		crashed := fs.CrashLoseUnsynced()
		require.NoError(t, db.Close())

		db, err = engine.Open("db", small(crashed))
		require.NoError(t, err, "seed %d", seed)
		got, err := scanContents(db)
		require.NoError(t, err)
		require.Equal(t, want, got, "seed %d", seed)
		require.NoError(t, db.Close())
	}
}
