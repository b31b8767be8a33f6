package engine_test

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/engine"
	"github.com/cambiumdb/cambium/internal/base/vfs"
	"github.com/cambiumdb/cambium/internal/lsm/ikey"
	"github.com/cambiumdb/cambium/internal/testing/testenv"
	"github.com/cambiumdb/cambium/sstable"
)

// TestMergedValuesAfterLDB lets ldb put another key, which makes it apply the operands in the WAL.
func TestMergedValuesAfterLDB(t *testing.T) {
	testenv.UseCurrentRocksDB(t)
	key := []byte("k")
	for name, c := range map[string]struct {
		operator *engine.MergeOperator
		ttl      time.Duration
		want     string // empty if Open must refuse
	}{
		"comma":         {operator: engine.StringAppend(","), want: "a,b"},
		"semicolon":     {operator: engine.StringAppend(";"), want: "a;b"},
		"newline":       {operator: engine.StringAppend("\n"), want: "a\nb"},
		"no delimiter":  {operator: engine.StringAppend(""), want: "ab"},
		"own operator":  {operator: lastLongest},
		"value expires": {operator: engine.StringAppend(","), ttl: time.Hour},
	} {
		t.Run(name, func(t *testing.T) {
			dir, opts := t.TempDir(), &engine.Options{MergeOperator: c.operator}
			db := open(t, dir, opts)
			require.NoError(t, db.Put(key, []byte("a"), &engine.WriteOptions{TTL: c.ttl}))
			require.NoError(t, db.Merge(key, []byte("b"), nil))
			require.NoError(t, db.Close())
			run(t, "ldb", "--db="+dir, "put", "other", "1")
			if c.want == "" {
				require.ErrorIs(t, second(engine.OpenReadOnly(dir, opts)), engine.ErrUnsupported)
				require.ErrorIs(t, second(engine.Open(dir, opts)), engine.ErrUnsupported)
				require.NoError(t, open(t, dir, &engine.Options{MergeOperator: c.operator, AcceptForeignMerges: true}).Close())
				require.NoError(t, open(t, dir, opts).Close())
				return
			}
			db = open(t, dir, nil)
			defer db.Close()
			value, err := db.Get(key)
			require.NoError(t, err)
			require.Equal(t, c.want, string(value))
		})
	}
}

// TestChangedMergesWithLessEvidence lets ldb apply operands with its own operator or with none, and
// then removes files that would show it.
func TestChangedMergesWithLessEvidence(t *testing.T) {
	testenv.UseCurrentRocksDB(t)
	newestOptions := func(dir string) string {
		names, err := filepath.Glob(dir + "/OPTIONS-*")
		require.NoError(t, err)
		return slices.Max(names)
	}
	for name, after := range map[string]func(dir string){
		"killed before writing OPTIONS": func(dir string) { require.NoError(t, os.Remove(newestOptions(dir))) },
		"copy is lost":                  func(dir string) { require.NoError(t, os.Remove(dir+"/CAMBIUM-OPTIONS")) },
		"no operator and no table": func(dir string) {
			text := "[Version]\n[DBOptions]\n[CFOptions \"default\"]\n  merge_operator=nullptr\n"
			require.NoError(t, os.WriteFile(dir+"/OPTIONS-000099", []byte(text), 0o644))
		},
	} {
		t.Run(name, func(t *testing.T) {
			dir, opts := t.TempDir(), &engine.Options{MergeOperator: lastLongest}
			db := open(t, dir, opts)
			require.NoError(t, db.Put([]byte("k"), []byte("a"), nil))
			require.NoError(t, db.Merge([]byte("k"), []byte("b"), nil))
			require.NoError(t, db.Close())
			if name != "no operator and no table" {
				run(t, "ldb", "--db="+dir, "put", "other", "1")
			}
			after(dir)
			require.ErrorContains(t, second(engine.Open(dir, opts)), "AcceptForeignMerges")
			require.NoError(t, open(t, dir, &engine.Options{MergeOperator: lastLongest, AcceptForeignMerges: true}).Close())
			require.NoError(t, open(t, dir, opts).Close())
		})
	}
}

// TestSettingsOfRocksDBSurviveLostOptions leaves only the copy of the OPTIONS file.
func TestSettingsOfRocksDBSurviveLostOptions(t *testing.T) {
	dir := testenv.Unpack(t, testenv.RocksDBArchives(t, "7.8/universal")[0]) + "/db"
	require.NoError(t, open(t, dir, &engine.Options{MergeOperator: engine.Uint64Add()}).Close())
	removeFiles(t, dir+"/OPTIONS-*")
	require.NoError(t, open(t, dir, nil).Close())
	text, err := os.ReadFile(dir + "/CAMBIUM-OPTIONS")
	require.NoError(t, err)
	require.Contains(t, string(text), "kCompactionStyleUniversal")
}

func removeFiles(t *testing.T, pattern string) {
	names, err := filepath.Glob(pattern)
	require.NoError(t, err)
	require.NotEmpty(t, names, pattern)
	for _, name := range names {
		require.NoError(t, os.Remove(name))
	}
}

// TestRepairOfLostOperator removes the only record of RocksDB's merge operator.
func TestRepairOfLostOperator(t *testing.T) {
	dir := testenv.Unpack(t, testenv.RocksDBArchives(t, "11.8/merge-stringappend")[0]) + "/db"
	removeFiles(t, dir+"/OPTIONS-*")
	report, err := engine.Repair(dir, nil)
	require.NoError(t, err)
	require.NotEmpty(t, report.Problems)
	require.NoError(t, open(t, dir, nil).Close())
}

// TestLDBDoesNotReplaceLostOperator lets ldb add its operator to a family whose own is lost.
func TestLDBDoesNotReplaceLostOperator(t *testing.T) {
	testenv.UseCurrentRocksDB(t)
	dir, key, opts := t.TempDir(), []byte("k"), &engine.Options{MergeOperator: engine.StringAppend(",")}
	db := open(t, dir, opts)
	require.NoError(t, errors.Join(db.Put(key, []byte("a"), nil), db.Flush(), db.Merge(key, []byte("b"), nil), db.Flush(), db.Close()))
	removeFiles(t, dir+"/*OPTIONS*")
	require.NoError(t, second(engine.Repair(dir, nil)))
	run(t, "ldb", "--db="+dir, "put", "other", "1")
	db = open(t, dir, nil)
	require.ErrorIs(t, second(db.Get(key)), engine.ErrUnsupported)
	require.NoError(t, db.Close())

	compacted := t.TempDir()
	require.NoError(t, os.CopyFS(compacted, os.DirFS(dir)))
	run(t, "ldb", "--db="+compacted, "compact")
	require.ErrorContains(t, second(engine.Open(compacted, opts)), "AcceptForeignMerges")

	db = open(t, dir, opts)
	defer db.Close()
	value, err := db.Get(key)
	require.NoError(t, err)
	require.Equal(t, "a,b", string(value))
}

// TestOperatorOfLDBCountsOnceUsed lets ldb flush a value with a TTL, in a database that ldb has
// created. That can change the value only if there are operands.
func TestOperatorOfLDBCountsOnceUsed(t *testing.T) {
	testenv.UseCurrentRocksDB(t)
	for _, operands := range []string{"none", "merged", "ingested"} {
		dir, key := t.TempDir(), []byte("k")
		run(t, "ldb", "--db="+dir, "--create_if_missing", "put", "other", "1")
		db := open(t, dir, nil)
		if operands == "ingested" {
			require.NoError(t, db.Ingest(tableWithOperand(t)))
		}
		require.NoError(t, db.Put(key, []byte("a"), &engine.WriteOptions{TTL: time.Hour}))
		if operands == "merged" {
			require.NoError(t, db.Merge(key, []byte("b"), nil))
		}
		require.NoError(t, db.Close())
		run(t, "ldb", "--db="+dir, "put", "other", "2")
		if operands == "none" {
			require.NoError(t, open(t, dir, nil).Close())
		} else {
			require.ErrorContains(t, second(engine.Open(dir, nil)), "AcceptForeignMerges", operands)
		}
	}
}

// tableWithOperand returns the path of an external table that has one merge operand.
func tableWithOperand(t *testing.T) string {
	path := filepath.Join(t.TempDir(), "operand.sst")
	f, err := vfs.OS(nil).Create(path, vfs.Buffered)
	require.NoError(t, err)
	w := sstable.NewWriter(vfs.NewSequentialWriter(f, vfs.WriterOptions{}), sstable.WriterOptions{External: true})
	require.NoError(t, w.Add(ikey.Make([]byte("list"), 0, ikey.KindMerge), []byte("x")))
	require.NoError(t, second(w.Finish()))
	return path
}

// TestRepairWithObsoleteTablesOfRocksDB puts the inputs of a compaction back beside its output.
func TestRepairWithObsoleteTablesOfRocksDB(t *testing.T) {
	testenv.UseCurrentRocksDB(t)
	dir, saved := t.TempDir(), t.TempDir()
	require.NoError(t, open(t, dir, &engine.Options{MergeOperator: engine.StringAppend(",")}).Close())
	for _, operand := range []string{"a", "b"} {
		db := open(t, dir, nil)
		require.NoError(t, db.Merge([]byte("k"), []byte(operand), nil))
		require.NoError(t, db.Close())
		run(t, "ldb", "--db="+dir, "put", "other", "1")
	}
	inputs, err := filepath.Glob(dir + "/*.sst")
	require.NoError(t, err)
	for _, name := range inputs {
		require.NoError(t, os.Link(name, filepath.Join(saved, filepath.Base(name))))
	}
	run(t, "ldb", "--db="+dir, "compact")
	for _, name := range inputs {
		require.NoError(t, os.Link(filepath.Join(saved, filepath.Base(name)), name))
	}
	removeFiles(t, dir+"/MANIFEST-*")
	removeFiles(t, dir+"/CAMBIUM-MIRROR")
	require.NoError(t, second(engine.Repair(dir, nil)))
	db := open(t, dir, nil)
	defer db.Close()
	value, err := db.Get([]byte("k"))
	require.NoError(t, err)
	require.Equal(t, "a,b", string(value))
}

// TestStaleManifestOfRocksDB cuts the last edit, a flush, off the manifest. The WAL of that flush
// is gone, so only the table has its writes.
func TestStaleManifestOfRocksDB(t *testing.T) {
	testenv.UseCurrentRocksDB(t)
	dir, early := t.TempDir(), t.TempDir()
	run(t, "ldb", "--db="+dir, "--create_if_missing", "put", "a", "1")
	run(t, "ldb", "--db="+dir, "put", "b", "2")
	require.NoError(t, os.CopyFS(early, os.DirFS(dir)))
	run(t, "ldb", "--db="+dir, "put", "c", "3")
	removeFiles(t, dir+"/MANIFEST-*")
	names, err := filepath.Glob(early + "/MANIFEST-*")
	require.NoError(t, err)
	for _, name := range append(names, early+"/CURRENT") {
		require.NoError(t, os.Rename(name, filepath.Join(dir, filepath.Base(name))))
	}
	require.ErrorIs(t, engine.Check(dir), engine.ErrCorruption)
	require.ErrorIs(t, second(engine.Open(dir, nil)), engine.ErrCorruption)
	require.NoError(t, second(engine.Repair(dir, nil)))
	db := open(t, dir, nil)
	defer db.Close()
	got, err := scanContents(db)
	require.NoError(t, err)
	require.Equal(t, keyValues{"a": "1", "b": "2", "c": "3"}, got)
}

// TestOptionsCopyOfDestroyedDatabase reuses a directory in which only the copy is left.
func TestOptionsCopyOfDestroyedDatabase(t *testing.T) {
	testenv.UseCurrentRocksDB(t)
	old := t.TempDir()
	require.NoError(t, open(t, old, &engine.Options{MergeOperator: lastLongest}).Close())
	for _, byRocksDB := range []bool{false, true} {
		dir := t.TempDir()
		require.NoError(t, os.Link(old+"/CAMBIUM-OPTIONS", dir+"/CAMBIUM-OPTIONS"))
		if byRocksDB {
			run(t, "ldb", "--db="+dir, "--create_if_missing", "put", "k", "a")
		}
		for range 2 {
			require.NoError(t, open(t, dir, nil).Close())
		}
		names, err := filepath.Glob(dir + "/*OPTIONS*")
		require.NoError(t, err)
		for _, name := range names {
			text, err := os.ReadFile(name)
			require.NoError(t, err)
			require.NotContains(t, string(text), lastLongest.Name)
		}
	}
}

// TestDistinctKeysSurvivesRocksDB replaces the OPTIONS file by one without the engine's lines, as
// RocksDB does.
func TestDistinctKeysSurvivesRocksDB(t *testing.T) {
	byLength := func(distinct bool) *engine.Comparator {
		return &engine.Comparator{Name: "test.Length", Compare: func(a, b []byte) int { return len(a) - len(b) }, DistinctKeys: distinct}
	}
	dir := t.TempDir()
	db := open(t, dir, &engine.Options{Comparator: byLength(true)})
	require.NoError(t, db.Put([]byte("a"), []byte("1"), nil))
	require.NoError(t, db.Put([]byte("b"), []byte("2"), nil))
	require.NoError(t, db.Close())
	text := "[Version]\n[DBOptions]\n[CFOptions \"default\"]\n  comparator=test.Length\n"
	require.NoError(t, os.WriteFile(dir+"/OPTIONS-000099", []byte(text), 0o644))
	db = open(t, dir, &engine.Options{Comparator: byLength(false)})
	got, err := scanContents(db)
	require.NoError(t, err)
	require.Equal(t, keyValues{"a": "1", "b": "2"}, got)
	require.NoError(t, db.Close())

	db = open(t, t.TempDir(), &engine.Options{Comparator: byLength(false)})
	defer db.Close()
	require.ErrorIs(t, second(db.CreateFamily("other", &engine.FamilyOptions{Comparator: byLength(true)})), engine.ErrInvalidArgument)
}

// TestCopiesKeepRocksDBSettings compares the OPTIONS files of a backup and of a checkpoint with
// the original.
func TestCopiesKeepRocksDBSettings(t *testing.T) {
	root := testenv.Unpack(t, testenv.RocksDBArchives(t, "7.8/universal")[0])
	require.NoError(t, second(engine.Backup(t.Context(), root+"/db", root+"/backups", nil)))
	require.NoError(t, second(engine.Restore(t.Context(), root+"/backups", 0, root+"/restored", nil)))
	db := open(t, root+"/db", nil)
	defer db.Close()
	require.NoError(t, db.Checkpoint(root+"/checkpoint"))
	for _, dir := range []string{"restored", "checkpoint"} {
		text, err := os.ReadFile(filepath.Join(root, dir, "OPTIONS-000001"))
		require.NoError(t, err)
		require.Contains(t, string(text), "kCompactionStyleUniversal")
	}
}

// TestShortOptionsFile cuts the file at every length after its first part. The copy of the file
// then supplies the settings, at the latest in a repair.
func TestShortOptionsFile(t *testing.T) {
	files := vfs.NewMem()
	db := open(t, "db", small(files))
	require.NoError(t, second(db.CreateFamily("first", nil)))
	name := filesLike(t, files, "db", "OPTIONS-*")[0]
	firstPart, beforeCreate := len(contentsOf(t, files, name)), files.CrashKeepAll()
	f, err := db.CreateFamily("second", &engine.FamilyOptions{MergeOperator: engine.StringAppend(";")})
	require.NoError(t, err)
	require.NoError(t, f.Merge([]byte("k"), []byte("a"), nil))
	require.NoError(t, db.Close())
	whole := contentsOf(t, files, name)
	for length := firstPart; length < len(whole); length += 37 {
		torn := beforeCreate.CrashKeepAll()
		file, err := torn.OpenReadWrite(name, vfs.Buffered)
		require.NoError(t, err)
		require.NoError(t, second(file.WriteAt(whole[:length], 0)))
		require.NoError(t, file.Close())
		require.NoError(t, open(t, "db", small(torn)).Close())

		damaged := files.CrashKeepAll()
		fileDamage{name, int64(length), 0}.apply(t, damaged)
		if db, err := engine.Open("db", small(damaged)); err == nil {
			require.NoError(t, second(existingFamily(db, "second").Get([]byte("k"))))
			require.NoError(t, db.Close())
		} else {
			require.ErrorIs(t, err, engine.ErrCorruption)
		}
		require.NoError(t, second(engine.Repair("db", small(damaged))))
		db := open(t, "db", small(damaged))
		require.NoError(t, second(existingFamily(db, "second").Get([]byte("k"))))
		require.NoError(t, db.Close())
	}
}

// TestRepairNamesFamiliesOfRocksDB removes the manifest of a database whose families are only in
// the WAL and in the OPTIONS file.
func TestRepairNamesFamiliesOfRocksDB(t *testing.T) {
	testenv.EachRocksDB(t, func(t *testing.T) {
		dir := t.TempDir()
		run(t, "ldb", "--db="+dir, "--create_if_missing", "put", "k", "default")
		for _, name := range []string{"empty", "events", "later"} {
			run(t, "ldb", "--db="+dir, "create_column_family", name)
		}
		run(t, "ldb", "--db="+dir, "--column_family=events", "put", "k", "event")
		removeFiles(t, dir+"/MANIFEST-*")
		require.NoError(t, second(engine.Repair(dir, nil)))
		db := open(t, dir, nil)
		defer db.Close()
		got, err := scanContents(db)
		require.NoError(t, err)
		require.Equal(t, keyValues{"k": "default", "@empty@": "", "@events@": "", "@events@k": "event", "@later@": ""}, got)
	})
}
