package engine_test

import (
	"bytes"
	"errors"
	"fmt"
	"hash/crc32"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/engine"
	"github.com/cambiumdb/cambium/internal/base/invariants"
	"github.com/cambiumdb/cambium/internal/base/vfs"
)

// requireNearLinear checks that four times the work costs at most six times as much.
func requireNearLinear(t *testing.T, n int, cost func(n int) int64) {
	t.Helper()
	if invariants.Enabled {
		t.Skip("the invariant checks step through every span that an iterator skips, which is quadratic")
	}
	small, large := cost(n), cost(4*n)
	require.Positive(t, small)
	require.LessOrEqual(t, large, 6*small)
}

// TestCostOfQueueInTransactions drains a queue while another key is being written.
func TestCostOfQueueInTransactions(t *testing.T) {
	for _, transactions := range []func(n int) int{func(int) int { return 1 }, func(n int) int { return n }} {
		requireNearLinear(t, 500, func(n int) int64 {
			var comparisons atomic.Int64
			db := open(t, "db", &engine.Options{FS: vfs.NewMem(), Sync: engine.SyncNone, Comparator: countingComparator(&comparisons)})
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

// countingComparator sorts bytewise, and counts its calls.
func countingComparator(calls *atomic.Int64) *engine.Comparator {
	return &engine.Comparator{Name: "test.Counting", DistinctKeys: true, Compare: func(a, b []byte) int {
		calls.Add(1)
		return bytes.Compare(a, b)
	}}
}

// TestCostOfQueues takes the first item of each queue in turn, in one transaction.
func TestCostOfQueues(t *testing.T) {
	queueBounds := func(prefix []byte) *engine.IterOptions {
		return &engine.IterOptions{Lower: prefix, Upper: append(bytes.Clone(prefix), 0xff)}
	}
	deleteKey := func(tx *engine.Tx, key []byte) error { return tx.Delete(key) }
	trim := func(tx *engine.Tx, key []byte) error { return tx.DeleteRange(nil, append(bytes.Clone(key), 0)) }
	for name, c := range map[string]struct {
		queues int
		bounds func(prefix []byte) *engine.IterOptions
		remove func(tx *engine.Tx, key []byte) error
	}{
		"prefix":      {1, engine.Prefix, deleteKey},
		"many queues": {20, queueBounds, deleteKey},
		"open ranges": {1, queueBounds, trim},
	} {
		t.Run(name, func(t *testing.T) {
			requireNearLinear(t, 300, func(n int) int64 {
				var comparisons atomic.Int64
				db := open(t, "db", &engine.Options{FS: vfs.NewMem(), Sync: engine.SyncNone, Comparator: countingComparator(&comparisons)})
				defer db.Close()
				for i := range n * c.queues {
					require.NoError(t, db.Put(fmt.Appendf(nil, "%02d/%06d", i%c.queues, i), nil, nil))
				}
				tx := db.Begin()
				for i := range n * c.queues {
					it := tx.NewIterator(c.bounds(fmt.Appendf(nil, "%02d/", i%c.queues)))
					require.True(t, it.First())
					require.Equal(t, fmt.Sprintf("%02d/%06d", i%c.queues, i), string(it.Key()))
					require.NoError(t, c.remove(tx, it.Key()))
					require.NoError(t, it.Close())
				}
				require.NoError(t, tx.Commit())
				return comparisons.Load()
			})
		})
	}
}

// TestLongChainIsAppliedInParts merges 8 MiB of operands that cannot be combined, in memtables and
// in tables. No call of the operator may receive more than a fraction of them.
func TestLongChainIsAppliedInParts(t *testing.T) {
	hash := &engine.MergeOperator{Name: "test.Hash", Merge: func(_, value []byte, operands [][]byte) ([]byte, error) {
		if len(operands) > 300 {
			return nil, fmt.Errorf("got %d operands", len(operands))
		}
		for _, operand := range operands {
			value = fmt.Append(nil, crc32.ChecksumIEEE(slices.Concat(value, operand[:8])))
		}
		return value, nil
	}}
	db := open(t, "db", &engine.Options{FS: vfs.NewMem(), Sync: engine.SyncNone, MergeOperator: hash})
	defer db.Close()
	want := keyValues{"a": "", "b": "base", "c": "last"}
	require.NoError(t, db.Put([]byte("b"), []byte("base"), nil))
	require.NoError(t, db.Put([]byte("c"), []byte("last"), nil))
	for i := range 2000 {
		for _, key := range []string{"a", "b"} {
			operand := fmt.Appendf(nil, "%-4096d", i)
			require.NoError(t, db.Merge([]byte(key), operand, nil))
			value, _ := hash.Merge(nil, []byte(want[key]), [][]byte{operand})
			want[key] = string(value)
		}
		if i == 700 || i == 1400 {
			require.NoError(t, db.Flush())
		}
	}
	for range 2 {
		value, err := db.Get([]byte("a"))
		require.NoError(t, err)
		require.Equal(t, want["a"], string(value))
		got, err := scanContents(db)
		require.NoError(t, err)
		require.Equal(t, want, got)
		require.NoError(t, db.Compact(nil, nil))
	}
	var tableBytes int64
	for _, level := range db.Metrics().Levels {
		tableBytes += int64(level.Bytes)
	}
	require.Less(t, tableBytes, int64(8<<10), "the compaction has folded the operands")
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

func TestCostOfCreatingAndDroppingFamilies(t *testing.T) {
	requireNearLinear(t, 200, func(n int) int64 {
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
		require.NoError(t, existingFamily(db, fmt.Sprint("family", n-1)).Merge([]byte("k"), nil, nil))
		for i := range n / 2 {
			require.NoError(t, db.DropFamily(fmt.Sprint("family", i)))
		}
		require.NoError(t, db.Close())
		text, err := vfs.ReadFile(fsys, "db/CAMBIUM-OPTIONS", 1<<20)
		require.NoError(t, err)
		require.Equal(t, 1+n/2, bytes.Count(text, []byte("[CFOptions")))
		return written.Load()
	})
}

// manyFamilies returns a database with n families, each of which has a table and an unflushed key.
func manyFamilies(t testing.TB, fsys vfs.FS, n int) *engine.DB {
	db, err := engine.Open("db", &engine.Options{FS: fsys})
	require.NoError(t, err)
	b := db.NewBatch()
	for i := range n {
		f, err := db.CreateFamily(fmt.Sprint("family", i), nil)
		require.NoError(t, err)
		b.In(f).Put([]byte("k"), nil)
	}
	require.NoError(t, errors.Join(db.Apply(b, nil), db.Flush(), db.Apply(b, nil)))
	return db
}

// A listing of the directory takes time proportional to the number of families.
func TestCompactingFamiliesListsDirectoryRarely(t *testing.T) {
	var listings atomic.Int64
	fsys := vfs.NewFault(vfs.NewMem())
	fsys.Add(vfs.Rule{Ops: vfs.OpList, Forever: true, Match: func(vfs.Op, string) bool {
		listings.Add(1)
		return false
	}})
	db := manyFamilies(t, fsys, 100)
	require.NoError(t, errors.Join(db.Compact(nil, nil), db.Close()))
	require.Positive(t, listings.Load())
	require.Less(t, listings.Load(), int64(20))
}

// BenchmarkManyFamilies reports the time per family to create, fill, compact and repair them.
func BenchmarkManyFamilies(b *testing.B) {
	for _, n := range []int{1000, 4000} {
		b.Run(fmt.Sprint(n), func(b *testing.B) {
			for b.Loop() {
				fsys := vfs.NewMem()
				db := manyFamilies(b, fsys, n)
				require.NoError(b, errors.Join(db.Compact(nil, nil), db.Close(), fsys.Remove("db/CURRENT")))
				require.NoError(b, second(engine.Repair("db", &engine.Options{FS: fsys})))
			}
			b.ReportMetric(float64(b.Elapsed().Microseconds())/float64(b.N*n), "µs/family")
		})
	}
}
