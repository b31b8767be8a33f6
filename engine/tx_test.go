package engine

import (
	"bytes"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/internal/base/vfs"
)

// TestTxViewOutlivesOwnWrites calls the methods that free a transaction's private memtable while
// View has a value from it.
func TestTxViewOutlivesOwnWrites(t *testing.T) {
	db := openSpanTestDB(t, nil)
	defer db.Close()
	for _, free := range []func(*Tx) error{
		(*Tx).Commit,
		func(tx *Tx) error {
			require.NoError(t, tx.DeleteRange(item(1), nil))
			_, err := tx.Has(item(1))
			return err
		},
	} {
		tx := db.Begin()
		defer tx.Rollback()
		require.NoError(t, tx.Put(item(0), []byte("value")))
		require.NoError(t, tx.View(item(0), func(value []byte) error {
			err := free(tx)
			require.Equal(t, "value", string(value))
			return err
		}))
	}
}

// TestTxCommitAfterManyRangeDeletions checks that a commit does not compare each of its reads with
// each range that has been deleted meanwhile.
func TestTxCommitAfterManyRangeDeletions(t *testing.T) {
	const n = 500
	var comparisons atomic.Int64
	db, err := Open("db", &Options{FS: vfs.NewMem(), Sync: SyncNone, Comparator: &Comparator{Name: "test.Counting", Compare: func(a, b []byte) int {
		comparisons.Add(1)
		return bytes.Compare(a, b)
	}}})
	require.NoError(t, err)
	defer db.Close()
	tx := db.Begin()
	defer tx.Rollback()
	for i := range n {
		_, err := tx.Has(item(2 * i))
		require.NoError(t, err)
		require.NoError(t, db.DeleteRange(item(2*i+1), item(2*i+2), nil))
	}
	require.NoError(t, tx.Put(item(0), nil))
	comparisons.Store(0)
	require.NoError(t, tx.Commit())
	require.Less(t, comparisons.Load(), int64(100*n))
}

// txHead is like head, within a transaction.
func txHead(t *testing.T, tx *Tx) (key string, skipped int) {
	t.Helper()
	it := tx.NewIterator(nil)
	defer it.Close()
	it.First()
	require.NoError(t, it.Err())
	return string(it.Key()), it.skipRun.deadKeys
}

// TestHeadOfQueueInTx is like TestHeadOfQueue, for a transaction that has written. Half of the
// queue is removed before it begins.
func TestHeadOfQueueInTx(t *testing.T) {
	const n = 400
	db := openSpanTestDB(t, nil)
	defer db.Close()
	for i := range n + 1 {
		require.NoError(t, db.Put(item(i), nil, nil))
		if i < n/2 {
			require.NoError(t, db.Delete(item(i), nil))
		}
	}
	requireHead := func(want int) {
		key, _ := head(t, db, nil)
		require.Equal(t, string(item(want)), key)
	}
	requireHead(n / 2)
	tx := db.Begin()
	defer tx.Rollback()
	for i := n / 2; i < n; i++ {
		require.NoError(t, tx.Delete(item(i)))
		key, skipped := txHead(t, tx)
		require.Equal(t, string(item(i+1)), key)
		require.Less(t, skipped, 20)
	}
	requireHead(n / 2)

	old := tx.NewIterator(nil)
	defer old.Close()
	for _, i := range []int{n - 50, 50} { // among the transaction's tombstones, and the database's
		require.NoError(t, tx.Put(item(i), nil))
		for range 2 {
			key, _ := txHead(t, tx)
			require.Equal(t, string(item(i)), key)
			require.True(t, old.First()) // caches a span that the put has made stale
			require.Equal(t, item(n), old.Key())
		}
	}
}
