package engine_test

import (
	"bytes"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/engine"
	"github.com/cambiumdb/cambium/internal/base/vfs"
)

// TestRepairBadSector checks that an unreadable sector costs only the keys in its page.
func TestRepairBadSector(t *testing.T) {
	for _, valueBytes := range []int{280, 400} { // in a table, and in a blob file
		f := newDamageFixture(t, engine.Leveled)
		f.flush(0, 1, valueBytes)
		require.NoError(t, f.Compact(nil, nil))
		name, blob := f.newest()
		if blob != "" {
			name = blob
		}
		require.NoError(t, f.Close())
		f.opts.FS = badSectorFS{f.fs, name, 10_000, 10_001}
		report, err := engine.Repair("db", f.opts)
		require.NoError(t, err)
		require.Equal(t, []string{name}, report.Moved)
		got := allPairs(t, "db", f.opts)
		require.InDelta(t, fixtureKeys-20, len(got), 19)
		for key, want := range f.model {
			reported := slices.ContainsFunc(report.Ranges, func(l engine.LostRange) bool { return l.Contains([]byte(key)) })
			require.True(t, got[key] == string(want) || reported, key)
		}
	}
}

// TestRepairRestoredMetadata puts back all files of an older copy except for its data.
func TestRepairRestoredMetadata(t *testing.T) {
	dir := t.TempDir()
	opts := small(nil)
	db := open(t, dir, opts)
	put(t, db, "a=1 b=1")
	require.NoError(t, db.Close())
	old := fileContents(t, dir)
	db = open(t, dir, opts)
	put(t, db, "a=2 c=2")
	require.NoError(t, db.Close())
	for name, content := range old {
		if !strings.HasSuffix(name, ".log") {
			require.NoError(t, os.WriteFile(filepath.Join(dir, name), []byte(content), 0o666))
		}
	}
	require.ErrorIs(t, engine.Check(dir), engine.ErrCorruption)
	report, err := engine.Repair(dir, opts)
	require.NoError(t, err)
	require.Empty(t, report.Ranges)
	require.Equal(t, map[string]string{"a": "2", "b": "1", "c": "2"}, allPairs(t, dir, opts))
}

// TestRepairOnlyTableMissing loses the only table of a directory that both engines have used.
func TestRepairOnlyTableMissing(t *testing.T) {
	root, _ := unpackRocksDB11(t, "uncompressed")
	dir := root + "/db"
	require.NoError(t, os.WriteFile(dir+"/CAMBIUM-MIRROR", nil, 0o666))
	require.NoError(t, os.Remove(filepath.Join(dir, matching(t, vfs.OS(nil), dir, "*.sst")[0])))
	require.ErrorIs(t, engine.Check(dir), engine.ErrCorruption)
	report, err := engine.Repair(dir, nil)
	require.NoError(t, err)
	require.Len(t, report.Ranges, 1)
}

// TestFailedOpenKeepsIngestedTable loses the edit of an ingest. Open has to flush on a nearly full
// disk before it reaches the ingest's mark in the WAL.
func TestFailedOpenKeepsIngestedTable(t *testing.T) {
	mem := vfs.NewMem()
	db := open(t, "db", &engine.Options{FS: mem, Sync: engine.SyncNone})
	for i := range 1500 {
		require.NoError(t, db.Put(fmt.Append(nil, "k", i), bytes.Repeat([]byte{'v'}, 250), nil))
	}
	manifest := "db/" + matching(t, mem, "db", "MANIFEST-*")[0]
	intact := len(readFile(t, mem, manifest))
	w, err := engine.NewTableWriter("in.sst", &engine.Options{FS: mem})
	require.NoError(t, err)
	require.NoError(t, w.Put([]byte("z"), []byte("ingested")))
	require.NoError(t, w.Close())
	require.NoError(t, db.Ingest("in.sst"))
	require.NoError(t, db.Sync())
	killed := mem.CrashKeepAll()
	require.NoError(t, db.Close())

	harmFile(t, killed, manifest, nil, func(_ *rand.Rand, b []byte) []byte { return b[:intact] })
	tables := matching(t, killed, "db", "*.sst")
	opts := small(killed)
	opts.MemoryBudget = 128 << 20
	killed.SetCapacity(opts.MemoryBudget)
	_, err = engine.Open("db", opts)
	require.ErrorIs(t, err, engine.ErrCorruption)
	require.Equal(t, tables, matching(t, killed, "db", "*.sst"))
	require.NoError(t, second(engine.Repair("db", opts)))
	require.Equal(t, "ingested", allPairs(t, "db", opts)["z"])
}

// TestRepairIngestedTableWithOtherComparator loses the manifest of a database with an ingested
// table, which names no column family.
func TestRepairIngestedTableWithOtherComparator(t *testing.T) {
	damaged := func(family string, lost ...string) *vfs.Mem {
		files := vfs.NewMem()
		reverse := &engine.Options{FS: files, Comparator: engine.ReverseBytewise()}
		w, err := engine.NewTableWriter("ingest.sst", reverse)
		require.NoError(t, err)
		require.NoError(t, errors.Join(w.Put([]byte("k"), []byte("v")), w.Close()))
		var db *engine.DB
		if family == engine.DefaultFamily {
			db = open(t, "db", reverse)
		} else {
			db = open(t, "db", small(files))
			put(t, db, "a=1")
			require.NoError(t, db.Flush())
			_, err = db.CreateFamily(family, &engine.FamilyOptions{Comparator: reverse.Comparator})
			require.NoError(t, err)
		}
		require.NoError(t, errors.Join(existingFamily(db, family).Ingest("ingest.sst"), db.Close()))
		for _, pattern := range append(lost, "MANIFEST-*", "CAMBIUM-MIRROR") {
			for _, name := range filesLike(t, files, "db", pattern) {
				require.NoError(t, files.Remove(name))
			}
		}
		return files
	}

	files := damaged("other", "*OPTIONS*")
	report, err := engine.Repair("db", small(files))
	require.NoError(t, err)
	require.NotEmpty(t, report.Ranges)
	require.Equal(t, map[string]string{"a": "1"}, allPairs(t, "db", small(files)))

	_, err = engine.Repair("db", &engine.Options{FS: damaged(engine.DefaultFamily), Comparator: caseInsensitive})
	require.ErrorContains(t, err, "pass the right one in the options")

	files = damaged(engine.DefaultFamily, "*OPTIONS*")
	_, err = engine.Repair("db", small(files))
	require.ErrorContains(t, err, "pass the right one in the options")
	reverse := &engine.Options{FS: files, Comparator: engine.ReverseBytewise()}
	_, err = engine.Repair("db", reverse)
	require.NoError(t, err)
	require.Equal(t, map[string]string{"k": "v"}, allPairs(t, "db", reverse))
}

// TestRepairWithContradictedComparator leaves only the WAL and the OPTIONS files. They overrule the
// caller's comparator only while they are intact.
func TestRepairWithContradictedComparator(t *testing.T) {
	files := vfs.NewMem()
	db := open(t, "db", &engine.Options{FS: files, MergeOperator: engine.Uint64Add()})
	put(t, db, "a=1")
	require.NoError(t, db.Close())
	for _, name := range append(filesLike(t, files, "db", "MANIFEST-*"), "db/CAMBIUM-MIRROR") {
		require.NoError(t, files.Remove(name))
	}
	damaged := files.CrashKeepAll()
	require.ErrorIs(t, second(engine.Repair("db", &engine.Options{FS: files, Comparator: engine.ReverseBytewise()})), engine.ErrUnsupported)
	require.NoError(t, second(engine.Repair("db", &engine.Options{FS: files})))

	for _, name := range filesLike(t, damaged, "db", "*OPTIONS*") {
		require.True(t, harmFile(t, damaged, name, nil, func(_ *rand.Rand, b []byte) []byte {
			return bytes.Replace(b, []byte("UInt64Add"), []byte("UInt32Add"), 1)
		}))
	}
	reverse := &engine.Options{FS: damaged, Comparator: engine.ReverseBytewise()}
	require.NoError(t, second(engine.Repair("db", reverse)))
	require.Equal(t, map[string]string{"a": "1"}, allPairs(t, "db", reverse))
}
