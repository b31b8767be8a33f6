//go:build !race

package engine_test

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/engine"
	"github.com/cambiumdb/cambium/internal/base/vfs"
	"github.com/cambiumdb/cambium/internal/testing/testenv"
)

// externByRocksDB writes an external table with RocksDB's ldb tool.
func externByRocksDB(t *testing.T, path string, pairs []string) string {
	t.Helper()
	var in strings.Builder
	for _, p := range pairs {
		k, v, _ := strings.Cut(p, "=")
		fmt.Fprintf(&in, "%s ==> %s\n", k, v)
	}
	cmd := exec.Command("ldb", "--db="+t.TempDir(), "--create_if_missing", "write_extern_sst", path)
	cmd.Stdin = strings.NewReader(in.String())
	out, err := cmd.CombinedOutput()
	require.NoError(t, err, "%s", out)
	return path
}

func numberedPairs(format string, n int) (pairs []string) {
	for i := range n {
		pairs = append(pairs, fmt.Sprintf(format, i, i))
	}
	return pairs
}

// TestRocksDBReadsIngestedTables ingests tables written by RocksDB and by TableWriter, between
// other writes. RocksDB must then be able to read the database, both with unflushed writes and
// after a compaction, and to write to it.
func TestRocksDBReadsIngestedTables(t *testing.T) {
	testenv.EachRocksDB(t, testRocksDBReadsIngestedTables)
}

func testRocksDBReadsIngestedTables(t *testing.T) {
	dir, from := t.TempDir(), t.TempDir()
	db := open(t, dir, &engine.Options{MemtableSize: 64 << 10})
	put(t, db, strings.Join(numberedPairs("k%04d=before%d", 500), " "))
	require.NoError(t, db.DeleteRange([]byte("k0400"), []byte("k0450"), nil))
	theirs := externByRocksDB(t, filepath.Join(from, "theirs.sst"), numberedPairs("k%04d5=theirs%d", 400))
	ours := makeTable(t, vfs.OS(nil), filepath.Join(from, "ours.sst"), "-k0100..k0200 k0150=ours -k0300 k0410=ours z=ours")
	alone := makeTable(t, vfs.OS(nil), filepath.Join(from, "alone.sst"), "a=ours b=ours")
	require.NoError(t, db.Ingest(theirs, ours, alone))
	put(t, db, "k0001=after zz=after")

	require.NoError(t, db.WaitIdle(t.Context())) // so that the set of files is stable during the copy
	// Like the directory of a killed process, with an unclosed WAL.
	copied := t.TempDir()
	require.NoError(t, os.CopyFS(copied, os.DirFS(dir)))
	n := compareWithRocksDB(t, copied)
	t.Logf("killed: %d keys agree", n)
	rocksDBWritesToIt(t, copied)

	require.NoError(t, db.Put([]byte("zz last"), []byte("gone soon"), nil))
	require.NoError(t, db.Close())
	require.Equal(t, n, compareWithRocksDB(t, dir)-1)
	db = open(t, dir, nil)
	require.NoError(t, db.Checkpoint(filepath.Join(from, "checkpoint")))
	require.NoError(t, db.Compact(nil, nil))
	require.NoError(t, db.Close())
	require.Equal(t, n, compareWithRocksDB(t, dir)-1)
	require.Equal(t, n, compareWithRocksDB(t, filepath.Join(from, "checkpoint"))-1)
	rocksDBWritesToIt(t, filepath.Join(from, "checkpoint"))
}

// TestRocksDBIngestsOurTable has RocksDB ingest a table from TableWriter that overlaps its existing
// keys, and then opens the result.
func TestRocksDBIngestsOurTable(t *testing.T) { testenv.EachRocksDB(t, testRocksDBIngestsOurTable) }

func testRocksDBIngestsOurTable(t *testing.T) {
	dir, from := t.TempDir(), t.TempDir()
	for _, p := range []string{"a=1", "b=1", "c=1", "d=1"} {
		k, v, _ := strings.Cut(p, "=")
		run(t, "ldb", "--db="+dir, "--create_if_missing", "put", k, v)
	}
	table := makeTable(t, vfs.OS(nil), filepath.Join(from, "t.sst"), "-b c=2 e=2")
	run(t, "ldb", "--db="+dir, "ingest_extern_sst", table)
	require.Equal(t, "a : 1\nc : 2\nd : 1\ne : 2\n", strings.ReplaceAll(run(t, "ldb", "--db="+dir, "scan"), "==>", ":"))
	db := open(t, dir, nil)
	require.Equal(t, "a=1 c=2 d=1 e=2", content(t, db, nil))
	require.NoError(t, db.Ingest(makeTable(t, vfs.OS(nil), filepath.Join(from, "u.sst"), "d=3")))
	require.Equal(t, "a=1 c=2 d=3 e=2", content(t, db, nil))
	require.NoError(t, db.Close())
	compareWithRocksDB(t, dir)
}

func TestRocksDBReadsBackfill(t *testing.T) {
	testenv.EachRocksDB(t, func(t *testing.T) {
		dir := t.TempDir()
		db := open(t, dir, nil)
		put(t, db, "a=old z=old")
		require.NoError(t, db.Compact(nil, nil))
		require.NoError(t, backfill(t, db, "a=copy b=copy c=copy d="+strings.Repeat("blob", 2000), func() {
			put(t, db, "b=new")
			require.NoError(t, db.Delete([]byte("c"), nil))
		}))
		put(t, db, "e=new")
		require.NoError(t, db.Close())
		require.Equal(t, 5, compareWithRocksDB(t, dir))
		run(t, "ldb", "--db="+dir, "compact")
		require.Equal(t, 5, compareWithRocksDB(t, dir))
	})
}
