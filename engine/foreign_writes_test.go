package engine_test

import (
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/engine"
	"github.com/cambiumdb/cambium/internal/testenv"
	"github.com/cambiumdb/cambium/internal/vfs"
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

// TestDistinctKeysIsKept replaces the OPTIONS file by one without the engine's lines, as RocksDB
// does.
func TestDistinctKeysIsKept(t *testing.T) {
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
		for _, name := range []string{"empty", "events"} {
			run(t, "ldb", "--db="+dir, "create_column_family", name)
		}
		run(t, "ldb", "--db="+dir, "--column_family=events", "put", "k", "event")
		manifests, err := filepath.Glob(dir + "/MANIFEST-*")
		require.NoError(t, err)
		for _, name := range manifests {
			require.NoError(t, os.Remove(name))
		}
		require.NoError(t, second(engine.Repair(dir, nil)))
		db := open(t, dir, nil)
		defer db.Close()
		got, err := scanContents(db)
		require.NoError(t, err)
		require.Equal(t, keyValues{"k": "default", "@empty@": "", "@events@": "", "@events@k": "event"}, got)
	})
}
