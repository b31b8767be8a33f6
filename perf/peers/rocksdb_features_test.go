//go:build cgo && !norocksdb

package peers

import (
	"bytes"
	"encoding/binary"
	"os"
	"path/filepath"
	"testing"

	"github.com/linxGnu/grocksdb"
	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/engine"
)

// requireUnsupported checks that OpenReadOnly, Check and Open all reject dir, and that both opens
// return an ErrUnsupported that mentions name. No file may change.
func requireUnsupported(t *testing.T, dir, name string) {
	t.Helper()
	before := listing(t, dir)
	_, err := engine.OpenReadOnly(dir, nil)
	require.ErrorIs(t, err, engine.ErrUnsupported)
	require.ErrorContains(t, err, name)
	require.Error(t, engine.Check(dir))
	require.Equal(t, before, listing(t, dir), "reading must not change any file")

	_, err = engine.Open(dir, nil)
	require.ErrorIs(t, err, engine.ErrUnsupported)
	require.ErrorContains(t, err, name)
	require.Equal(t, before, listing(t, dir), "a rejected database must stay unchanged")
	t.Log(err)
}

// removeOptions removes RocksDB's OPTIONS files, so that the engine has to detect a feature
// from the tables, the WAL and the manifest.
func removeOptions(t *testing.T, dir string) {
	t.Helper()
	files, err := filepath.Glob(filepath.Join(dir, "OPTIONS-*"))
	require.NoError(t, err)
	require.NotEmpty(t, files)
	for _, f := range files {
		require.NoError(t, os.Remove(f))
	}
}

func openRocksDB(t *testing.T, dir string, set func(o *grocksdb.Options)) *grocksdb.DB {
	t.Helper()
	opts := grocksdb.NewDefaultOptions()
	opts.SetCreateIfMissing(true)
	if set != nil {
		set(opts)
	}
	db, err := grocksdb.OpenDb(opts, dir)
	require.NoError(t, err)
	return db
}

// requireValue checks that a read-only open and a writable open of dir both return want for key.
func requireValue(t *testing.T, dir string, opts *engine.Options, family, key string, want []byte) {
	t.Helper()
	for _, open := range []func(string, *engine.Options) (*engine.DB, error){engine.OpenReadOnly, engine.Open} {
		db, err := open(dir, opts)
		require.NoError(t, err)
		f, err := db.Family(family)
		require.NoError(t, err)
		got, err := f.Get([]byte(key))
		require.NoError(t, err)
		require.Equal(t, want, got)
		require.NoError(t, db.Close())
	}
}

// TestReadsMergeOperands reads RocksDB's operands from the WAL and from a table. Without an OPTIONS
// file, the caller has to supply the operator.
func TestReadsMergeOperands(t *testing.T) {
	wo, fo := grocksdb.NewDefaultWriteOptions(), grocksdb.NewDefaultFlushOptions()
	number := func(n uint64) []byte { return binary.LittleEndian.AppendUint64(nil, n) }
	for _, flushed := range []bool{false, true} {
		write := func() string {
			dir := t.TempDir()
			db := openRocksDB(t, dir, (*grocksdb.Options).SetUint64AddMergeOperator)
			defer db.Close()
			require.NoError(t, db.Merge(wo, []byte("n"), number(1)))
			if flushed {
				require.NoError(t, db.Flush(fo))
			}
			require.NoError(t, db.Merge(wo, []byte("n"), number(2)))
			return dir
		}
		requireValue(t, write(), nil, engine.DefaultFamily, "n", number(3))

		dir := write()
		removeOptions(t, dir)
		ro, err := engine.OpenReadOnly(dir, nil)
		if err == nil { // the engine may detect an operand only when it reads the key
			_, err = ro.Get([]byte("n"))
			require.NoError(t, ro.Close())
		}
		require.ErrorIs(t, err, engine.ErrUnsupported)
		require.ErrorContains(t, err, "merge operand")
		t.Log(err)
		requireValue(t, dir, &engine.Options{MergeOperator: engine.Uint64Add()}, engine.DefaultFamily, "n", number(3))
	}
}

func TestReadsOtherColumnFamilies(t *testing.T) {
	for _, hasOptions := range []bool{true, false} {
		dir := t.TempDir()
		db := openRocksDB(t, dir, nil)
		cf, err := db.CreateColumnFamily(grocksdb.NewDefaultOptions(), "people")
		require.NoError(t, err)
		wo := grocksdb.NewDefaultWriteOptions()
		require.NoError(t, db.PutCF(wo, cf, []byte("a"), []byte("in people")))
		require.NoError(t, db.Put(wo, []byte("a"), []byte("in default")))
		cf.Destroy()
		db.Close()
		if !hasOptions {
			removeOptions(t, dir)
		}
		requireValue(t, dir, nil, "people", "a", []byte("in people"))
		requireValue(t, dir, nil, engine.DefaultFamily, "a", []byte("in default"))
	}
}

func TestRejectsOtherComparators(t *testing.T) {
	dir := t.TempDir()
	db := openRocksDB(t, dir, func(o *grocksdb.Options) {
		o.SetComparator(grocksdb.NewComparator("test.Reversed", func(a, b []byte) int { return bytes.Compare(b, a) }))
	})
	wo := grocksdb.NewDefaultWriteOptions()
	require.NoError(t, db.Put(wo, []byte("a"), []byte("b")))
	db.Close()
	requireUnsupported(t, dir, "test.Reversed")
	removeOptions(t, dir)
	requireUnsupported(t, dir, "test.Reversed")
}
