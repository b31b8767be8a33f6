package engine_test

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/engine"
	"github.com/cambiumdb/cambium/internal/base/vfs"
	"github.com/cambiumdb/cambium/internal/testing/testenv"
	"github.com/cambiumdb/cambium/sstable"
)

// unpackRocksDB11 returns the directory of a fresh copy of an archive in 11.8-features, and the
// archive's expect.txt.
func unpackRocksDB11(t *testing.T, name string) (root, expect string) {
	root = testenv.Unpack(t, testenv.RocksDBArchives(t, "11.8-features/"+name)[0])
	b, err := os.ReadFile(filepath.Join(root, "expect.txt"))
	require.NoError(t, err)
	return root, string(b)
}

// timedValue is a key's value and its expiry time in Unix milliseconds, or 0.
type timedValue struct {
	value  string
	expiry int64
}

// timedContent returns the content of db, and checks that every read path agrees on it.
func timedContent(t *testing.T, db *engine.DB) map[string]timedValue {
	t.Helper()
	millis := func(at time.Time) int64 { return max(0, at.UnixMilli()) }
	all := map[string]timedValue{}
	it := db.NewIterator(nil)
	for ok := it.First(); ok; ok = it.Next() {
		require.NotNil(t, it.Value())
		all[string(it.Key())] = timedValue{string(it.Value()), millis(it.Expiry())}
	}
	require.NoError(t, it.Close())
	n := 0
	it = db.NewIterator(&engine.IterOptions{KeysOnly: true})
	for ok := it.Last(); ok; ok = it.Prev() {
		n++
		want := all[string(it.Key())]
		value, err := db.Get(it.Key())
		require.NoError(t, err)
		at, err := db.Expiry(it.Key())
		require.NoError(t, err)
		require.True(t, want == timedValue{string(value), millis(at)}, "%s", it.Key())
		require.Equal(t, want.expiry, millis(it.Expiry()))
		require.Equal(t, len(want.value), it.ValueSize())
	}
	require.NoError(t, it.Close())
	require.Len(t, all, n)
	return all
}

func requireExpected(t *testing.T, expect string, all map[string]timedValue) {
	t.Helper()
	var lines []string
	for key, v := range all {
		lines = append(lines, fmt.Sprintf("%x %x\n", key, v.value))
	}
	slices.Sort(lines)
	require.True(t, expect == strings.Join(lines, ""), "the content differs from expect.txt")
}

// TestBlobColumns opens a database whose wide columns are all in blob files, including the expiry
// times. Hole punching must spare the live columns, and compaction must keep them.
func TestBlobColumns(t *testing.T) {
	const expiry = 9_000_000_000_000
	fs, expect := blobColumnsInMemory(t, false)
	clock := &testClock{now: time.UnixMilli(expiry - 1)}
	o := &engine.Options{FS: fs, Clock: clock}
	db := open(t, "db", o.NoSurveys())
	waitIdle(t, db)
	require.Positive(t, requireHoles(t, "db", fs, db))
	require.NoError(t, db.Verify(t.Context()))
	all := timedContent(t, db)
	requireExpected(t, expect, all)
	require.EqualValues(t, int64(expiry), all["key100004"].expiry)
	require.Zero(t, all["key100002"].expiry)
	require.NoError(t, db.Close())
	requireClean(t, "db", o)

	expired, err := engine.OpenReadOnly("db", &engine.Options{FS: fs, Clock: &testClock{now: time.UnixMilli(expiry)}})
	require.NoError(t, err)
	require.Len(t, timedContent(t, expired), 30)
	require.NoError(t, expired.Close())

	db = open(t, "db", o)
	require.NoError(t, db.Delete([]byte("key100007"), nil))
	delete(all, "key100007")
	compactAndWait(t, db)
	checkValues(t, db)
	_, _, blobFiles := blobSpace(db)
	require.Zero(t, blobFiles)
	require.Equal(t, all, timedContent(t, db))
	require.NoError(t, db.Close())
	requireClean(t, "db", o)
}

// TestDroppedTableSparesBlobColumns deletes all keys of a damaged table from RocksDB. The engine
// must infer that table's blob references from the other table, whose references are all columns.
func TestDroppedTableSparesBlobColumns(t *testing.T) {
	fs, expect := blobColumnsInMemory(t, true)
	o := &engine.Options{FS: fs}
	db := open(t, "db", o)
	require.ErrorIs(t, db.Verify(t.Context()), engine.ErrCorruption)
	require.NoError(t, db.DeleteRange(nil, []byte("key100004"), nil))
	require.NoError(t, db.Flush())
	waitIdle(t, db)
	require.NoError(t, db.Verify(t.Context()))
	requireExpected(t, strings.SplitAfterN(expect, "\n", 5)[4], timedContent(t, db))
	require.NoError(t, db.Close())
	requireClean(t, "db", o)
}

// blobColumnsInMemory copies the archive blob-columns to the directory "db" of a new file system.
// If damaged is true, it flips a bit in the newest table, which holds the first four keys.
func blobColumnsInMemory(t *testing.T, damaged bool) (fs *vfs.Mem, expect string) {
	root, expect := unpackRocksDB11(t, "blob-columns")
	fs = vfs.NewMem()
	require.NoError(t, fs.MkdirAll("db"))
	files, err := os.ReadDir(root + "/db")
	require.NoError(t, err)
	for _, file := range slices.Backward(files) {
		b, err := os.ReadFile(filepath.Join(root, "db", file.Name()))
		require.NoError(t, err)
		if damaged && strings.HasSuffix(file.Name(), ".sst") {
			b[0], damaged = b[0]^1, false
		}
		f, err := fs.Create("db/"+file.Name(), vfs.Buffered)
		require.NoError(t, err)
		_, err = f.WriteAt(b, 0)
		require.NoError(t, err)
		require.NoError(t, f.Close())
	}
	return fs, expect
}

// TestCompactionKeepsColumns checks that RocksDB sees the same columns before and after Cambium
// compacts wide-column entities.
func TestCompactionKeepsColumns(t *testing.T) {
	testenv.UseCurrentRocksDB(t)
	for _, name := range []string{"11.8/wide", "11.8/x-wide-blob", "11.8-features/blob-columns", "11.8-features/embedded-blobs"} {
		dir := testenv.Unpack(t, testenv.RocksDBArchives(t, name)[0]) + "/db"
		before := testenv.LDBScan(t, dir)
		require.True(t, slices.ContainsFunc(before, func(e testenv.LDBEntry) bool { return len(e.Columns) > 1 }), name)
		db := open(t, dir, nil)
		compactAndWait(t, db)
		require.NoError(t, db.Close())
		require.Equal(t, before, testenv.LDBScan(t, dir), name)
	}
}

// TestIngestRewritesNewLayouts ingests tables that RocksDB 7.8 cannot read, one of which has format
// version 5. The database must end up with tables that it can read.
func TestIngestRewritesNewLayouts(t *testing.T) {
	for name, keys := range map[string]int{"separate-kv-hash": 100, "embedded-blobs": 120} {
		root, expect := unpackRocksDB11(t, name)
		dir := t.TempDir()
		db := open(t, dir, nil)
		require.NoError(t, db.Ingest(root+"/external.sst"))
		all := timedContent(t, db)
		require.Len(t, all, keys)
		for key, v := range all {
			require.True(t, strings.Contains(expect, fmt.Sprintf("%x %x\n", key, v.value)), key)
		}
		require.NoError(t, db.Close())
		tables, err := filepath.Glob(dir + "/*.sst")
		require.NoError(t, err)
		require.Len(t, tables, 1)
		f, err := vfs.OS(nil).Open(tables[0], vfs.Buffered)
		require.NoError(t, err)
		r, err := sstable.Open(f, sstable.ReaderOptions{})
		require.NoError(t, err)
		require.True(t, r.Portable())
		require.NoError(t, r.Close())
	}
}

// TestLDBPut alternates between Cambium and ldb on a database with TTLs and blobs, as in
// docs/engine/format.md. ldb flushes the WAL into tables of its own format, and its last
// compactions move every value to a blob file. Values and expiry times must survive.
func TestLDBPut(t *testing.T) { testenv.EachRocksDB(t, testLDBPut) }

func testLDBPut(t *testing.T) {
	dir := t.TempDir()
	clock := &testClock{now: time.UnixMilli(1_700_000_000_000)}
	o := &engine.Options{Clock: clock}
	want := map[string]timedValue{}
	for round, command := range []string{
		"", "", "compact", "compact --enable_blob_files", "",
		"compact --enable_blob_files --enable_blob_garbage_collection --blob_garbage_collection_age_cutoff=1.0",
	} {
		db := open(t, dir, o)
		for i := round; i < 60; i += round + 1 {
			key, v := fmt.Sprintf("key%02d", i), timedValue{value: string(largeValue(i, round, []int{0, 20, 20_000}[i%3]))}
			w := &engine.WriteOptions{Sync: engine.SyncNone}
			if i%2 == 0 {
				w.TTL = time.Duration(1+i) * time.Hour
				v.expiry = clock.Now().Add(w.TTL).UnixMilli()
			}
			require.NoError(t, db.Put([]byte(key), []byte(v.value), w))
			want[key] = v
			if i == 30 {
				require.NoError(t, db.Flush())
			}
		}
		require.NoError(t, db.Close())
		key := fmt.Sprint("user:", round)
		run(t, "ldb", "--db="+dir, "put", key, "Grace")
		want[key] = timedValue{value: "Grace"}
		if command != "" {
			run(t, "ldb", append(strings.Fields(command), "--db="+dir)...)
		}
		db, err := engine.OpenReadOnly(dir, o)
		require.NoError(t, err)
		require.Equal(t, want, timedContent(t, db), "round %d", round)
		require.NoError(t, db.Close())
		requireClean(t, dir, o)
	}
	later := clock.Now().Add(30 * time.Hour)
	for key, v := range want {
		if v.expiry != 0 && v.expiry <= later.UnixMilli() {
			delete(want, key)
		}
	}
	db := open(t, dir, &engine.Options{Clock: &testClock{now: later}})
	compactAndWait(t, db)
	checkValues(t, db)
	require.Equal(t, want, timedContent(t, db))
	require.NoError(t, db.Close())
	require.Len(t, testenv.LDBScan(t, dir), len(want), "the compaction must drop the expired values")
}
