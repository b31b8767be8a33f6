package ipfsstore

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	ds "github.com/ipfs/go-datastore"
	"github.com/ipfs/go-datastore/query"
	dstest "github.com/ipfs/go-datastore/test"
	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/engine"
	"github.com/cambiumdb/cambium/internal/base/vfs"
	"github.com/cambiumdb/cambium/internal/testing/testenv"
)

var keyA, keyB = ds.NewKey("/a"), ds.NewKey("/b")

// open returns a datastore that must have no open iterators or snapshots when the test ends.
func open(t *testing.T, opts engine.Options) *Datastore {
	dir := "db"
	if opts.FS == nil {
		dir = t.TempDir()
	}
	opts.Sync, opts.MemoryBudget = engine.SyncNone, 64<<20
	d, err := Open(dir, &opts)
	require.NoError(t, err)
	t.Cleanup(func() {
		m := d.DB().Metrics()
		require.NoError(t, d.Close())
		require.Zero(t, m.Iterators, "open iterators")
		require.Zero(t, m.Snapshots, "open snapshots")
	})
	return d
}

func put(t *testing.T, w ds.Write, pairs ...string) {
	for pair := range slices.Chunk(pairs, 2) {
		require.NoError(t, w.Put(t.Context(), ds.NewKey(pair[0]), []byte(pair[1])))
	}
}

func entries(t *testing.T, r ds.Read, q query.Query) []query.Entry {
	results, err := r.Query(t.Context(), q)
	require.NoError(t, err)
	require.Equal(t, q, results.Query())
	all, err := results.Rest()
	require.NoError(t, err)
	return all
}

// contents returns all pairs as "key=value".
func contents(t *testing.T, r ds.Read) (pairs []string) {
	for _, e := range entries(t, r, query.Query{}) {
		pairs = append(pairs, e.Key+"="+string(e.Value))
	}
	return pairs
}

func TestUpstreamSuite(t *testing.T) {
	defer func(n int) { dstest.ElemCount = n }(dstest.ElemCount)
	dstest.ElemCount = testenv.Size(20, 100, 100)
	dstest.SubtestAll(t, open(t, engine.Options{}))
}

// txnStore presents a transaction as a datastore.
type txnStore struct{ ds.Txn }

func (txnStore) Sync(context.Context, ds.Key) error { return nil }
func (txnStore) Close() error                       { return nil }

// The upstream suite has no tests of transactions, so this test runs all of it inside one.
func TestUpstreamSuiteInTransaction(t *testing.T) {
	testenv.Slow(t)
	defer func(n int) { dstest.ElemCount = n }(dstest.ElemCount)
	dstest.ElemCount = 20
	d := open(t, engine.Options{})
	txn := begin(t, d, false)
	dstest.SubtestAll(t, txnStore{txn})
	require.NoError(t, txn.Commit(t.Context()))
	require.Empty(t, contents(t, d))
}

func TestQuery(t *testing.T) {
	d := open(t, engine.Options{})
	large := strings.Repeat("x", 2*engine.DefaultMinBlobSize)
	put(t, d, "/p", "parent", "/p/a", large, "/p/b", "", "/p/c", "m", "/p0", "sibling", "/p.", "sibling")
	require.NoError(t, d.DB().Flush())
	a, b, c := query.Entry{Key: "/p/a", Size: len(large)}, query.Entry{Key: "/p/b"}, query.Entry{Key: "/p/c", Size: 1}
	for _, test := range []struct {
		q    query.Query
		want []query.Entry
	}{
		{query.Query{Limit: 1}, []query.Entry{{Key: "/p/a", Size: -1}}},
		{query.Query{ReturnsSizes: true}, []query.Entry{a, b, c}},
		{query.Query{ReturnsSizes: true, Offset: 1, Orders: []query.Order{&query.OrderByKeyDescending{}}}, []query.Entry{b, a}},
		{query.Query{Orders: []query.Order{query.OrderByValue{}}}, []query.Entry{b, c, a}},
		{query.Query{Filters: []query.Filter{query.FilterValueCompare{Op: query.Equal, Value: []byte("m")}}}, []query.Entry{c}},
	} {
		test.q.Prefix, test.q.KeysOnly = "/p", true
		require.Equal(t, test.want, entries(t, d, test.q), test.q.String())
	}
}

func TestQueryEndsEarly(t *testing.T) {
	d := open(t, engine.Options{})
	put(t, d, "/a", "1", "/b", "2", "/c", "3", "/d", "4")
	for range ds.QueryIter(t.Context(), d, query.Query{}) {
		break
	}
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	results, err := d.Query(ctx, query.Query{})
	require.NoError(t, err)
	first, _ := results.NextSync()
	require.Equal(t, "/a", first.Key)
	cancel()
	_, err = results.Rest()
	require.ErrorIs(t, err, context.Canceled)
	_, more := results.NextSync()
	require.False(t, more)
}

func TestClosed(t *testing.T) {
	d, err := Open("db", &engine.Options{FS: engine.NewMemFS()})
	require.NoError(t, err)
	require.NoError(t, d.Close())
	_, err = d.Query(t.Context(), query.Query{})
	require.ErrorIs(t, err, engine.ErrClosed)
	_, err = d.Get(t.Context(), keyA)
	require.ErrorIs(t, err, engine.ErrClosed)
	for _, readOnly := range []bool{false, true} {
		_, err = begin(t, d, readOnly).Get(t.Context(), keyA)
		require.ErrorIs(t, err, engine.ErrClosed)
	}
}

func TestComparatorIsRefused(t *testing.T) {
	dir, opts := t.TempDir(), &engine.Options{Comparator: engine.ReverseBytewise()}
	_, err := Open(dir, opts)
	require.ErrorIs(t, err, engine.ErrInvalidArgument)

	// The engine opens a database with a built-in comparator even if the options do not name it.
	db, err := engine.Open(dir, opts)
	require.NoError(t, err)
	require.NoError(t, db.Close())
	_, err = Open(dir, nil)
	require.ErrorIs(t, err, engine.ErrInvalidArgument)
}

type manualClock struct{ seconds atomic.Int64 }

func (c *manualClock) Now() time.Time { return time.Unix(1e9+c.seconds.Load(), 0) }

func TestTTL(t *testing.T) {
	clock, ctx := new(manualClock), t.Context()
	d := open(t, engine.Options{Clock: clock})
	put(t, d, "/b", "2", "/c", "3")
	require.NoError(t, d.PutWithTTL(ctx, keyA, []byte("1"), time.Minute))
	require.NoError(t, d.SetTTL(ctx, keyB, time.Hour))

	listed := entries(t, d, query.Query{KeysOnly: true, ReturnExpirations: true})
	for i, want := range []time.Time{clock.Now().Add(time.Minute), clock.Now().Add(time.Hour), {}} {
		got, err := d.GetExpiration(ctx, ds.NewKey(listed[i].Key))
		require.NoError(t, err)
		require.WithinDuration(t, want, got, 0)
		require.WithinDuration(t, want, listed[i].Expiration, 0)
	}

	clock.seconds.Add(60)
	require.Equal(t, []string{"/b=2", "/c=3"}, contents(t, d))
	require.Same(t, ds.ErrNotFound, d.SetTTL(ctx, keyA, time.Hour))
	_, err := d.GetExpiration(ctx, keyA)
	require.Same(t, ds.ErrNotFound, err)

	require.NoError(t, d.SetTTL(ctx, keyB, 0))
	require.NoError(t, d.PutWithTTL(ctx, ds.NewKey("/c"), nil, 0))
	require.Empty(t, contents(t, d))
}

func TestBatchWithInvalidWrite(t *testing.T) {
	d := open(t, engine.Options{MaxValueBytes: 1})
	b, err := d.Batch(t.Context())
	require.NoError(t, err)
	put(t, b, "/a", "1")
	require.ErrorIs(t, b.Put(t.Context(), keyB, []byte("22")), engine.ErrInvalidArgument)
	require.ErrorIs(t, b.Commit(t.Context()), engine.ErrInvalidArgument)
	require.Empty(t, contents(t, d))
}

func TestSyncSurvivesPowerFailure(t *testing.T) {
	fs := vfs.NewMem()
	d := open(t, engine.Options{FS: fs})
	put(t, d, "/a", "1")
	require.NoError(t, d.Sync(t.Context(), keyA))
	require.Equal(t, []string{"/a=1"}, contents(t, open(t, engine.Options{FS: fs.CrashLoseUnsynced()})))
}

func TestMaintenance(t *testing.T) {
	d, ctx := open(t, engine.Options{}), t.Context()
	for i := range 100 {
		put(t, d, fmt.Sprint(i), "value")
	}
	require.NoError(t, d.CollectGarbage(ctx))
	require.NoError(t, d.Check(ctx))
	usage, err := d.DiskUsage(ctx)
	require.NoError(t, err)
	tables := d.DB().Metrics().Space.Tables
	require.Positive(t, tables)
	require.Greater(t, usage, uint64(tables))

	for i := range 100 {
		require.NoError(t, d.Delete(ctx, ds.NewKey(fmt.Sprint(i))))
	}
	require.NoError(t, d.CollectGarbage(ctx))
	require.Zero(t, d.DB().Metrics().Space.Tables)
}
