package engine_test

import (
	"bytes"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/engine"
	"github.com/cambiumdb/cambium/internal/vfs"
)

// requireNearLinear checks that four times the work costs at most six times as much.
func requireNearLinear(t *testing.T, n int, cost func(n int) int64) {
	t.Helper()
	small, large := cost(n), cost(4*n)
	require.Positive(t, small)
	require.LessOrEqual(t, large, 6*small)
}

// TestCostOfQueueInTransactions drains a queue while another key is being written.
func TestCostOfQueueInTransactions(t *testing.T) {
	for _, transactions := range []func(n int) int{func(int) int { return 1 }, func(n int) int { return n }} {
		requireNearLinear(t, 500, func(n int) int64 {
			var comparisons atomic.Int64
			db := open(t, "db", &engine.Options{FS: vfs.NewMem(), Sync: engine.SyncNone,
				Comparator: &engine.Comparator{Name: "test.Counting", DistinctKeys: true, Compare: func(a, b []byte) int {
					comparisons.Add(1)
					return bytes.Compare(a, b)
				}}})
			defer db.Close()
			for i := range n {
				require.NoError(t, db.Put(fmt.Appendf(nil, "k%06d", i), nil, nil))
			}
			for range transactions(n) {
				tx := db.Begin()
				for range n / transactions(n) {
					it := tx.NewIterator(nil)
					require.True(t, it.First())
					require.NoError(t, tx.Delete(it.Key()))
					require.NoError(t, it.Close())
				}
				require.NoError(t, db.Put([]byte("unrelated"), nil, nil))
				require.NoError(t, tx.Commit())
			}
			return comparisons.Load()
		})
	}
}

// TestConflictInLongRange checks the validation that reads the newest writes instead of the range.
func TestConflictInLongRange(t *testing.T) {
	for key, conflicts := range map[string]bool{"a": false, "k050": true, "k0995": true, "l": false} {
		db := open(t, "db", &engine.Options{FS: vfs.NewMem(), Sync: engine.SyncNone})
		for i := range 100 {
			require.NoError(t, db.Put(fmt.Appendf(nil, "k%03d", i), nil, nil))
		}
		tx := db.Begin()
		for range tx.All(engine.Prefix([]byte("k"))) {
		}
		require.NoError(t, tx.Put([]byte("own"), nil))
		for _, k := range []string{"b", key, "m"} {
			require.NoError(t, db.Put([]byte(k), nil, nil))
		}
		require.Equal(t, conflicts, tx.Commit() != nil, key)
		require.NoError(t, db.Close())
	}
}

// TestCostOfReadsAfterMerges reads a key after each merge. Neither the operator nor the value's
// TTL allows a flush to combine the operands.
func TestCostOfReadsAfterMerges(t *testing.T) {
	for _, inTx := range []bool{false, true} {
		requireNearLinear(t, 200, func(n int) int64 {
			var applied atomic.Int64
			count := &engine.MergeOperator{Name: "test.Count", Merge: func(_, value []byte, operands [][]byte) ([]byte, error) {
				applied.Add(int64(len(operands)))
				return append(bytes.Clone(value), bytes.Repeat([]byte("x"), len(operands))...), nil
			}}
			clock, key := &testClock{now: time.Unix(1_700_000_000, 0)}, []byte("k")
			db := open(t, "db", &engine.Options{FS: vfs.NewMem(), Sync: engine.SyncNone, MergeOperator: count, Clock: clock})
			defer db.Close()
			require.NoError(t, db.Put(key, []byte("base"), &engine.WriteOptions{TTL: time.Hour}))
			merge, get := func() error { return db.Merge(key, nil, nil) }, db.Get
			if inTx {
				tx := db.Begin()
				defer tx.Rollback()
				merge, get = func() error { return tx.Merge(key, nil) }, tx.Get
			}
			requireLen := func(want int) {
				value, err := get(key)
				require.NoError(t, err)
				require.Len(t, value, want)
			}
			for i := range n {
				require.NoError(t, merge())
				requireLen(len("base") + i + 1)
			}
			clock.advance(time.Hour)
			requireLen(n)
			return applied.Load()
		})
	}
}

// TestCachedMergeResultFollowsReaderTime reads on both sides of the expiry of the value below the
// operands. An iterator keeps the time of its creation.
func TestCachedMergeResultFollowsReaderTime(t *testing.T) {
	clock, key := &testClock{now: time.Unix(1_700_000_000, 0)}, []byte("k")
	db := open(t, "db", &engine.Options{FS: vfs.NewMem(), MergeOperator: engine.StringAppend(""), Clock: clock})
	defer db.Close()
	require.NoError(t, db.Put(key, []byte("base"), &engine.WriteOptions{TTL: time.Hour}))
	for range 20 {
		require.NoError(t, db.Merge(key, []byte("x"), nil))
	}
	it := db.NewIterator(nil)
	defer it.Close()
	clock.advance(time.Hour)
	for range 2 {
		value, err := db.Get(key)
		require.NoError(t, err)
		require.Len(t, value, 20)
		require.True(t, it.First())
		require.Len(t, it.Value(), len("base")+20)
	}
}

func TestCostOfCreatingFamilies(t *testing.T) {
	requireNearLinear(t, 50, func(n int) int64 {
		var written atomic.Int64
		fsys := vfs.NewFault(vfs.NewMem())
		fsys.Add(vfs.Rule{Ops: vfs.OpWrite, Forever: true, Corrupt: func(p []byte) { written.Add(int64(len(p))) },
			Match: func(_ vfs.Op, name string) bool { return fileType(name) != "log" }})
		db := open(t, "db", &engine.Options{FS: fsys})
		for i := range n {
			require.NoError(t, second(db.CreateFamily(fmt.Sprint("family", i), &engine.FamilyOptions{MergeOperator: engine.StringAppend(";")})))
		}
		require.NoError(t, db.Close())
		db = open(t, "db", &engine.Options{FS: fsys})
		defer db.Close()
		require.NoError(t, existingFamily(db, fmt.Sprint("family", n-1)).Merge([]byte("k"), nil, nil))
		return written.Load()
	})
}
