package engine_test

import (
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/engine"
	"github.com/cambiumdb/cambium/internal/base/vfs"
	"github.com/cambiumdb/cambium/internal/lsm/filename"
)

// requireReopens opens a crash image and checks that it matches one of contents.
func requireReopens(t *testing.T, mem *vfs.Mem, desc string, contents ...string) {
	t.Helper()
	db, err := engine.Open("db", small(mem))
	require.NoError(t, err, desc)
	require.Contains(t, contents, content(t, db, nil), desc)
	require.NoError(t, db.Close())
}

// requireOnlyTreeFiles checks that the table files in the directory are exactly those of the
// current version.
func requireOnlyTreeFiles(t *testing.T, fs vfs.FS, db *engine.DB, desc string) {
	t.Helper()
	var want []string
	for _, table := range db.TablesOfAllFamilies() {
		want = append(want, filename.Base(filename.Table, table.Num))
	}
	slices.Sort(want)
	require.Equal(t, want, tableFiles(t, fs), desc)
}

// TestWaitIdleRemovesOutputOfFailedEdit fails the manifest write of a compaction that no
// worker retries.
func TestWaitIdleRemovesOutputOfFailedEdit(t *testing.T) {
	fault := vfs.NewFault(vfs.NewMem())
	db, err := engine.Open("db", &engine.Options{FS: fault})
	require.NoError(t, err)
	defer db.Close()
	for range 2 {
		require.NoError(t, db.Put([]byte("k"), []byte("v"), nil))
		require.NoError(t, db.Flush())
	}
	require.NoError(t, db.WaitIdle(t.Context()))
	fault.Add(vfs.Rule{Ops: vfs.OpWrite, Path: "MANIFEST-*", Short: true})
	require.ErrorIs(t, db.Compact(nil, nil), vfs.ErrInjected)
	require.NoError(t, db.WaitIdle(t.Context()))
	requireOnlyTreeFiles(t, fault, db, "")
}

// TestManifestLostIngest truncates an ingest's edit from the manifest. Open must detect the loss
// from the ingest marker in the WAL.
func TestManifestLostIngest(t *testing.T) {
	mem := vfs.NewMem()
	table := makeTable(t, mem, "t.sst", "x=2")
	db := open(t, "db", small(mem))
	put(t, db, "a=1")
	before := manifestBytes(t, mem)
	require.NoError(t, db.Ingest(table))
	put(t, db, "b=1")
	crashed := mem.CrashLoseUnsynced()
	require.NoError(t, db.Close())

	name := manifestName(t, crashed)
	require.Greater(t, len(readFile(t, crashed, name)), len(before))
	writeFile(t, crashed, name, before)
	_, err := engine.Open("db", small(crashed))
	require.ErrorIs(t, err, engine.ErrCorruption)
	require.ErrorContains(t, err, "tables were ingested up to sequence number 2")
}

func manifestName(t *testing.T, fs vfs.FS) string {
	t.Helper()
	num, err := filename.ReadCurrent(fs, "db")
	require.NoError(t, err)
	return filename.Path("db", filename.Manifest, num)
}

func manifestBytes(t *testing.T, fs vfs.FS) []byte { return readFile(t, fs, manifestName(t, fs)) }

// TestIngestSyncsTheTable ingests an unsynced table file and then simulates a power failure.
func TestIngestSyncsTheTable(t *testing.T) {
	mem := vfs.NewMem()
	bytes := readFile(t, mem, makeTable(t, mem, "synced.sst", "a=1"))
	writeFile(t, mem, "t.sst", bytes)
	db := open(t, "db", small(mem))
	require.NoError(t, db.Ingest("t.sst"))
	crashed := mem.CrashLoseUnsynced()
	require.NoError(t, db.Close())
	requireReopens(t, crashed, "unsynced table", "a=1")
}

// TestIngestBetweenLogs rotates the WAL right after an ingest. The last sequence number in the next
// segment's header must be consistent with the ingest marker.
func TestIngestBetweenLogs(t *testing.T) {
	mem := vfs.NewMem()
	db := open(t, "db", small(mem))
	value := make([]byte, 40_000)
	require.NoError(t, db.Put([]byte("a"), value, nil))
	require.NoError(t, db.Put([]byte("b"), value, nil)) // fills the memtable
	require.NoError(t, db.Ingest(makeTable(t, mem, "t.sst", "x=1")))
	put(t, db, "c=1") // starts a new WAL segment
	require.Equal(t, 2, db.Metrics().WAL.Segments)
	crashed := mem.CrashLoseUnsynced()
	require.NoError(t, db.Close())
	db = open(t, "db", small(crashed))
	require.EqualValues(t, 4, db.Metrics().VisibleSeq)
	put(t, db, "a=1 b=1")
	require.Equal(t, "a=1 b=1 c=1 x=1", content(t, db, nil))
	require.NoError(t, db.Close())
}

// TestCloseRollsBackFailedIngest closes the database while the edit of a failed ingest is still in
// the manifest. A successful Close must not leave it there.
func TestCloseRollsBackFailedIngest(t *testing.T) {
	mem := vfs.NewMem()
	fault := vfs.NewFault(mem)
	db := open(t, "db", small(fault))
	syncs := fault.Add(vfs.Rule{Ops: vfs.OpSync, Path: "MANIFEST-*", Forever: true, Err: vfs.ErrInjected})
	require.ErrorIs(t, db.Ingest(makeTable(t, mem, "one.sst", "a=1")), vfs.ErrInjected)
	// The ingest, its rollback and the first retry have failed.
	require.Eventually(t, func() bool { return syncs.Hits() >= 3 }, time.Minute, time.Millisecond)
	syncs.Remove()
	require.NoError(t, db.Close())
	requireReopens(t, mem, "after Close", "")
}
