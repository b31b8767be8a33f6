package ipfsstore

import (
	"fmt"
	"testing"

	ds "github.com/ipfs/go-datastore"
	"github.com/ipfs/go-datastore/query"
	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/engine"
)

func begin(t *testing.T, d *Datastore, readOnly bool) ds.Txn {
	txn, err := d.NewTransaction(t.Context(), readOnly)
	require.NoError(t, err)
	return txn
}

func TestTxnIsAtomic(t *testing.T) {
	d, ctx := open(t, engine.Options{}), t.Context()
	put(t, d, "/a", "1")
	for _, commit := range []bool{false, true} {
		txn := begin(t, d, false)
		put(t, txn, "/b", "2")
		require.NoError(t, txn.Delete(ctx, keyA))
		require.Equal(t, []string{"/b=2"}, contents(t, txn))
		require.Equal(t, []string{"/a=1"}, contents(t, d))
		if commit {
			require.NoError(t, txn.Commit(ctx))
		}
		txn.Discard(ctx)
		require.ErrorIs(t, txn.Put(ctx, keyA, nil), engine.ErrClosed)
		_, err := txn.Query(ctx, query.Query{})
		require.ErrorIs(t, err, engine.ErrClosed)
	}
	require.Equal(t, []string{"/b=2"}, contents(t, d))
}

func TestTxnConflicts(t *testing.T) {
	for written, want := range map[string]error{"/a": engine.ErrConflict, "/p/new": engine.ErrConflict, "/q/new": nil, "/b": nil} {
		d, ctx := open(t, engine.Options{}), t.Context()
		txn := begin(t, d, false)
		_, err := txn.Get(ctx, keyA)
		require.Same(t, ds.ErrNotFound, err)
		require.Empty(t, entries(t, txn, query.Query{Prefix: "/p"}))
		put(t, txn, "/b", "2")
		put(t, d, written, "other")
		require.ErrorIs(t, txn.Commit(ctx), want, written)
	}
}

func TestReadOnlyTxn(t *testing.T) {
	d, ctx := open(t, engine.Options{}), t.Context()
	put(t, d, "/a", "1")
	txn := begin(t, d, true)
	put(t, d, "/a", "changed", "/b", "2")
	require.Equal(t, []string{"/a=1"}, contents(t, txn))
	require.ErrorIs(t, txn.Put(ctx, keyB, nil), engine.ErrReadOnly)
	require.ErrorIs(t, txn.Delete(ctx, keyA), engine.ErrReadOnly)
	require.NoError(t, txn.Commit(ctx))
	begin(t, d, true).Discard(ctx)
}

// QueryIter moves the iterator in another goroutine while this one uses the transaction.
func TestTxnWritesDuringQuery(t *testing.T) {
	d, ctx := open(t, engine.Options{}), t.Context()
	for i := range 200 {
		put(t, d, fmt.Sprint("/old/", i), "v")
	}
	txn := begin(t, d, false)
	for i := range 200 {
		put(t, txn, fmt.Sprint("/own/", i), "v")
	}
	for entry, err := range ds.QueryIter(ctx, txn, query.Query{KeysOnly: true}) {
		require.NoError(t, err)
		value, err := txn.Get(ctx, ds.NewKey(entry.Key))
		require.NoError(t, err)
		put(t, txn, "/renamed"+entry.Key, string(value))
		require.NoError(t, txn.Delete(ctx, ds.NewKey(entry.Key)))
	}
	require.NoError(t, txn.Commit(ctx))
	require.Len(t, contents(t, d), 400)
	require.Len(t, entries(t, d, query.Query{Prefix: "/renamed"}), 400)
}
