package engine_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/engine"
	"github.com/cambiumdb/cambium/internal/filename"
	"github.com/cambiumdb/cambium/internal/manifest"
	"github.com/cambiumdb/cambium/internal/vfs"
)

// ingestFixture returns a database with keys in a table and in the memtable, and two table files
// that overlap some of those keys.
func ingestFixture(t *testing.T) (mem *vfs.Mem, fault *vfs.Fault, db *engine.DB, paths []string) {
	mem = vfs.NewMem()
	fault = vfs.NewFault(mem)
	paths = []string{makeTable(t, mem, "one.sst", "b=2 m=2"), makeTable(t, mem, "two.sst", "-c..e m=3")}
	opts := small(fault)
	opts.CompactionThreads = 2 // imports the two tables concurrently
	db = open(t, "db", opts)
	put(t, db, "a=1 b=1 c=1")
	require.NoError(t, db.Flush())
	put(t, db, "d=1 z=1")
	return mem, fault, db, paths
}

const (
	beforeIngest = "a=1 b=1 c=1 d=1 z=1"
	afterIngest  = "a=1 b=2 m=3 z=1"
)

// TestIngestErrorAtEachCall fails each file operation of an ingest in turn, either once or
// permanently. After an error, none of the tables may be visible, either immediately or after a
// later write and a crash. Their files must be removed, and a retry must succeed.
func TestIngestErrorAtEachCall(t *testing.T) {
	for _, forever := range []bool{false, true} {
		failed := 0
		for n := 0; ; n++ {
			mem, fault, db, paths := ingestFixture(t)
			rule := vfs.Fail(vfs.OpChange|vfs.OpOpen|vfs.OpRead|vfs.OpStat, n)
			rule.Forever = forever
			// A failed removal does not fail the ingest.
			rule.Match = func(op vfs.Op, _ string) bool { return op != vfs.OpRemove }
			injection := fault.Add(rule)
			err := db.Ingest(paths...)
			hit := injection.Hits() > 0
			desc := fmt.Sprintf("call %d, forever %v: %v", n, forever, err)
			want := afterIngest
			if err != nil {
				require.ErrorIs(t, err, vfs.ErrInjected, desc)
				require.ErrorContains(t, err, "ingest into db: ", desc)
				want = beforeIngest
				failed++
			}
			injection.Remove()
			require.Equal(t, want, content(t, db, nil), desc)
			crashed := mem.CrashLoseUnsynced()

			require.Eventually(t, func() bool { return db.Put([]byte("y"), []byte("1"), nil) == nil }, time.Minute, time.Millisecond, desc)
			wantLater := strings.Replace(want, "z=1", "y=1 z=1", 1)
			require.Equal(t, wantLater, content(t, db, nil), desc)
			require.Eventually(t, func() bool { return db.WaitIdle(t.Context()) == nil }, time.Minute, time.Millisecond, desc)
			requireOnlyTreeFiles(t, mem, db, desc)
			later := mem.CrashLoseUnsynced()
			if err != nil {
				require.NoError(t, db.Ingest(paths...), desc)
				require.Equal(t, "a=1 b=2 m=3 y=1 z=1", content(t, db, nil), desc)
			}
			require.NoError(t, db.Close(), desc)

			// Until the next write succeeds, a crash may bring back the failed ingest, but only in
			// full.
			requireReopens(t, crashed, desc, want, afterIngest)
			requireReopens(t, later, desc, wantLater)
			if !hit {
				break
			}
		}
		require.Greater(t, failed, 15)
		t.Logf("%d failed ingests, forever %v", failed, forever)
	}
}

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
	db.CurrentVersion(func(v *manifest.Version) {
		for _, tables := range v.Levels {
			for _, table := range tables {
				want = append(want, filename.Base(filename.Table, table.Num))
			}
		}
	})
	slices.Sort(want)
	require.Equal(t, want, tableFiles(t, fs), desc)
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
