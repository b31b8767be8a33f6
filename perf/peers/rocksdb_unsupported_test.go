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

// removeOptions removes RocksDB's OPTIONS files, so that the engine has to detect an unsupported
// feature from the tables, the WAL and the manifest.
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

func TestRejectsMergeOperators(t *testing.T) {
	wo, fo := grocksdb.NewDefaultWriteOptions(), grocksdb.NewDefaultFlushOptions()
	for _, flushed := range []bool{false, true} {
		dir := t.TempDir()
		db := openRocksDB(t, dir, (*grocksdb.Options).SetUint64AddMergeOperator)
		require.NoError(t, db.Put(wo, []byte("a"), []byte("plain")))
		require.NoError(t, db.Merge(wo, []byte("n"), binary.LittleEndian.AppendUint64(nil, 1)))
		if flushed {
			require.NoError(t, db.Flush(fo))
		}
		db.Close()
		requireUnsupported(t, dir, "merge")

		removeOptions(t, dir)
		if !flushed {
			requireUnsupported(t, dir, "merge")
			continue
		}
		// The engine may detect a flushed merge operand only when it reads the table.
		ro, err := engine.OpenReadOnly(dir, nil)
		if err == nil {
			_, err = ro.Get([]byte("n"))
			require.NoError(t, ro.Close())
		}
		require.ErrorIs(t, err, engine.ErrUnsupported)
		require.ErrorContains(t, err, "merge operand")
		t.Log(err)
	}
}

func TestRejectsOtherColumnFamilies(t *testing.T) {
	dir := t.TempDir()
	db := openRocksDB(t, dir, nil)
	opts := grocksdb.NewDefaultOptions()
	cf, err := db.CreateColumnFamily(opts, "people")
	require.NoError(t, err)
	wo := grocksdb.NewDefaultWriteOptions()
	require.NoError(t, db.PutCF(wo, cf, []byte("a"), []byte("b")))
	cf.Destroy()
	db.Close()
	requireUnsupported(t, dir, "people")
	removeOptions(t, dir)
	requireUnsupported(t, dir, "people")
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
