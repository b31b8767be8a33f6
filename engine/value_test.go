package engine_test

import (
	"bytes"
	"errors"
	"fmt"
	"math/rand/v2"
	"runtime"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/engine"
	"github.com/cambiumdb/cambium/internal/base/vfs"
	"github.com/cambiumdb/cambium/internal/testing/testenv"
)

// TestMetadataReadsSkipBlobValues counts the reads of blob files.
func TestMetadataReadsSkipBlobValues(t *testing.T) {
	fault := vfs.NewFault(vfs.NewMem())
	db := open(t, "db", small(fault))
	defer db.Close()
	plain := make([]byte, 100_000)
	rand.NewChaCha8([32]byte{}).Read(plain)
	packed := slices.Concat(plain, make([]byte, 100_000))
	require.NoError(t, errors.Join(db.Put([]byte("plain"), plain, nil), db.Put([]byte("packed"), packed, nil), db.Flush()))
	reads := fault.Add(vfs.Rule{Ops: vfs.OpRead, Path: "*.blob"})

	for key := range db.All(&engine.IterOptions{KeysOnly: true}) {
		has, err := db.Has(key)
		require.NoError(t, errors.Join(err, second(db.Expiry(key))))
		require.True(t, has)
	}
	size, err := db.ValueSize([]byte("plain"))
	require.NoError(t, err)
	require.Len(t, plain, size)
	require.Zero(t, reads.Calls())

	before := db.Metrics().Reads.BlockBytes
	size, err = db.ValueSize([]byte("packed"))
	require.NoError(t, err)
	require.Len(t, packed, size)
	require.Equal(t, before, db.Metrics().Reads.BlockBytes, "ValueSize read a whole record")

	fault.Add(vfs.Rule{Ops: vfs.OpRead, Path: "*.blob", Err: vfs.ErrInjected})
	it := db.NewIterator(&engine.IterOptions{KeysOnly: true})
	require.True(t, it.First())
	require.Equal(t, -1, it.ValueSize())
	require.False(t, it.Next())
	require.ErrorIs(t, it.Close(), vfs.ErrInjected)
}

func TestBatchAll(t *testing.T) {
	clock := &testClock{now: time.UnixMilli(5000)}
	db := open(t, "db", &engine.Options{FS: vfs.NewMem(), Clock: clock})
	defer db.Close()
	a, z, empty := []byte("a"), []byte("z"), []byte{}
	b := db.NewBatch()
	b.DeleteRange(nil, a)
	b.DeleteRange(a, a)
	b.DeleteRange(a, nil)
	b.Put(nil, nil)
	b.PutTTL(a, z, time.Second)
	b.PutExpiring(z, nil, time.Unix(7, 1_999_999))
	b.PutExpiring(z, a, time.Unix(-1<<40, 0))
	b.Delete(nil)
	want := []engine.BatchOp{
		{Kind: engine.BatchDeleteRange, Key: empty, End: a},
		{Kind: engine.BatchDeleteRange, Key: a},
		{Kind: engine.BatchPut, Key: empty, Value: empty},
		{Kind: engine.BatchPut, Key: a, Value: z, Expiry: time.UnixMilli(6000)},
		{Kind: engine.BatchPut, Key: z, Value: empty, Expiry: time.UnixMilli(7001)},
		{Kind: engine.BatchPut, Key: z, Value: a, Expiry: time.UnixMilli(0)},
		{Kind: engine.BatchDelete, Key: empty},
	}
	require.Equal(t, want, slices.Collect(b.All()))
	require.NoError(t, db.Apply(b, nil))
	require.Equal(t, "a=z", content(t, db, nil))
	require.Equal(t, want, slices.Collect(b.All()), "Apply must not change the batch")

	for op := range b.All() { // a loop does not see the operations that it adds
		switch op.Kind {
		case engine.BatchPut:
			b.PutExpiring(op.Key, op.Value, op.Expiry)
		case engine.BatchDelete:
			b.Delete(op.Key)
		case engine.BatchDeleteRange:
			b.DeleteRange(op.Key, op.End)
		}
	}
	require.NoError(t, b.Err())
	require.Equal(t, slices.Concat(want, want), slices.Collect(b.All()))
	b.PutExpiring(a, nil, time.Unix(1<<62, 0))
	require.ErrorIs(t, b.Err(), engine.ErrInvalidArgument)
}

// TestBatchLargerThanBudget checks that the limit of a batch does not depend on the options.
func TestBatchLargerThanBudget(t *testing.T) {
	db := open(t, "db", &engine.Options{FS: vfs.NewMem(), MemoryBudget: engine.MinMemoryBudget, MaxValueBytes: 64 << 10})
	defer db.Close()
	b, value := db.NewBatch(), make([]byte, 64<<10)
	for i := 0; b.Size() <= engine.MinMemoryBudget && b.Err() == nil; i++ {
		b.Put(fmt.Append(nil, i), value)
	}
	require.NoError(t, errors.Join(db.Apply(b, &engine.WriteOptions{Sync: engine.SyncNone}), second(db.Get([]byte("0")))))
}

// TestLargestValue takes a value of LimitValueBytes through the WAL, a blob file and a table. The
// later opens have the default limits and the smallest budget.
func TestLargestValue(t *testing.T) {
	testenv.Acceptance(t)
	if ^uint(0)>>32 == 0 {
		t.Skip("needs more than 4 GiB of address space")
	}
	if raceEnabled {
		t.Skip("needs more than 20 GiB of memory under the race detector")
	}
	key := bytes.Repeat([]byte("k"), engine.LimitKeyBytes)
	value := make([]byte, engine.LimitValueBytes)
	for _, c := range []struct {
		name   string
		random int // length of the incompressible start of the value
		write  engine.WriteOptions
	}{
		{"compressed blob", 1 << 20, engine.WriteOptions{Sync: engine.SyncNone}},
		{"uncompressed table with a TTL", len(value), engine.WriteOptions{TTL: 24 * time.Hour}},
	} {
		t.Run(c.name, func(t *testing.T) {
			rand.NewChaCha8([32]byte{}).Read(value[:c.random])
			value[len(value)-1] = 1
			dir := t.TempDir()
			requireValue := func(db *engine.DB) {
				size, err := db.ValueSize(key)
				require.NoError(t, err)
				require.Equal(t, len(value), size)
				require.NoError(t, db.View(key, func(got []byte) error {
					require.True(t, bytes.Equal(value, got))
					return nil
				}))
				runtime.GC()
			}
			db := open(t, dir, &engine.Options{MaxKeyBytes: len(key), MaxValueBytes: len(value)})
			require.NoError(t, db.Put(key, value, &c.write))
			requireValue(db)

			opts := &engine.Options{MemoryBudget: engine.MinMemoryBudget}
			reader, err := engine.OpenReadOnly(dir, opts) // replays the WAL, which Close would flush
			require.NoError(t, err)
			requireValue(reader)
			require.NoError(t, errors.Join(reader.Close(), db.Close()))

			db = open(t, dir, opts)
			put(t, db, "a=1 z=1")
			require.NoError(t, db.Compact(nil, nil))
			requireValue(db)
			it := db.NewIterator(nil)
			require.True(t, it.Last() && it.Prev() && bytes.Equal(value, it.Value()))
			require.NoError(t, errors.Join(it.Close(), db.Close(), engine.Check(dir)))
		})
	}
}
