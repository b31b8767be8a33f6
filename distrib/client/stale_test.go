package client

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/flow/readcache"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
)

var anyAge = GetOptions{MaxStaleness: time.Hour}

// countSiblings returns the number of siblings that a get of the key "k" finds.
func countSiblings(t *testing.T, c *Client, o GetOptions) int {
	t.Helper()
	item, err := c.Get(t.Context(), []byte("k"), o)
	require.NoError(t, err)
	return len(item.Siblings)
}

// TestCache checks which gets use the cache. The key "k" gains a sibling with each call of write.
func TestCache(t *testing.T) { synctest.Test(t, testCache) }

func testCache(t *testing.T) {
	f := newFakeCluster(t, 3)
	c, ctx, key := f.open(t, Options{CacheBytes: 1 << 20}), t.Context(), []byte("k")
	write := func() { f.write("n1", &api.PutRequest{Key: key}, distrib.Value{Data: []byte("v")}) }
	require.Equal(t, 0, countSiblings(t, c, anyAge))
	write()
	require.Equal(t, 0, countSiblings(t, c, anyAge), "an absent key is cached")
	require.Equal(t, 1, countSiblings(t, c, GetOptions{}))
	require.Equal(t, 1, countSiblings(t, c, GetOptions{MaxStaleness: time.Microsecond}))
	strict := GetOptions{MaxStaleness: time.Hour, Level: Level{Strict: true}}
	require.Equal(t, 1, countSiblings(t, c, strict), "each level has its own copy")

	write()
	time.Sleep(time.Second)
	batch := c.BatchGet(ctx, [][]byte{[]byte("other"), key}, strict)
	require.NoError(t, batch[0].Err)
	require.Len(t, batch[1].Item.Siblings, 1)
	require.Positive(t, batch[1].Item.Age)

	// The caller owns the results of both a miss and a hit.
	for range 3 {
		item, err := c.Get(ctx, key, GetOptions{MaxStaleness: time.Hour, Level: Level{Consistency: One}})
		require.NoError(t, err)
		require.Equal(t, "v", string(item.Siblings[0].Value.Data))
		_, err = core.DecodeContext(key, item.Context)
		require.NoError(t, err)
		clear(item.Siblings[0].Value.Data)
		clear(item.Context)
	}

	uncached := f.open(t, Options{})
	require.Equal(t, 2, countSiblings(t, uncached, anyAge))
	write()
	require.Equal(t, 3, countSiblings(t, uncached, anyAge))

	cancelled, cancel := context.WithCancel(ctx)
	cancel()
	_, err := c.Get(cancelled, key, anyAge)
	require.ErrorIs(t, err, context.Canceled)
	c.Close()
	_, err = c.Get(ctx, key, anyAge)
	require.Error(t, err)
}

// TestWritesInvalidateCache checks that every kind of write drops the copies of its key.
func TestWritesInvalidateCache(t *testing.T) {
	f := newFakeCluster(t, 1)
	c, ctx, key, id := f.open(t, Options{CacheBytes: 1 << 20}), t.Context(), []byte("k"), distrib.OpID{1}
	f.write("n1", &api.PutRequest{Key: key, OpId: id[:]}, distrib.Value{})
	for _, w := range []struct {
		name, script string
		write        func()
	}{
		{"put", "ok", func() { _, _ = c.Put(ctx, key, nil, PutOptions{}) }},
		{"put with an unknown outcome", "unknown", func() { _, _ = c.Put(ctx, key, nil, PutOptions{}) }},
		{"delete", "ok", func() { _, _ = c.Delete(ctx, key, DeleteOptions{}) }},
		{"batch", "ok", func() { c.BatchPut(ctx, []Write{{Key: key}}) }},
		{"failed swap", "unswapped", func() { _, _ = c.PutIfAbsent(ctx, key, nil, SwapOptions{}) }},
		{"committed status", "ok", func() { _, _ = c.OpStatus(ctx, key, id, 1) }},
	} {
		levels := []GetOptions{anyAge, {MaxStaleness: time.Hour, Level: Level{Consistency: All}}}
		for _, o := range levels {
			countSiblings(t, c, o)
			cached, _ := c.beginStaleGet(ctx, key, o)
			require.NotNil(t, cached, w.name)
		}
		f.nodes[0].setScript(w.script)
		w.write()
		f.nodes[0].setScript("ok")
		for _, o := range levels {
			cached, _ := c.beginStaleGet(ctx, key, o)
			require.Nil(t, cached, w.name)
		}
	}
}

// TestGetInFlightDuringWrite checks that a get does not cache a result that may predate a write.
func TestGetInFlightDuringWrite(t *testing.T) {
	c, key := newFakeCluster(t, 1).open(t, Options{CacheBytes: 1 << 20}), []byte("k")
	ended := c.now() // the writer may be descheduled before it calls noteWrite
	for range 2 {
		_, g := c.beginStaleGet(t.Context(), key, anyAge)
		c.stale.noteWrite(key, ended)
		c.finishStaleGet(key, g, &api.GetResponse{})
		cached, _ := c.beginStaleGet(t.Context(), key, anyAge)
		require.Nil(t, cached)
	}
}

// TestExpiryAfterSuspend checks that cached values expire while the monotonic clock stands still.
func TestExpiryAfterSuspend(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var c clusterClock
		require.EqualValues(t, readcache.UnknownTime, c.expiryMillis(0, time.Now()))
		c.observeNodeTime(5000, 0, 0)
		require.EqualValues(t, 65_000, c.expiryMillis(time.Second, time.Now().Add(time.Minute)))
		require.EqualValues(t, 6000, c.expiryMillis(time.Second, time.Now().Add(-time.Minute)), "the wall clock was set back")
	})
}

func TestInvalidStaleness(t *testing.T) {
	c := newFakeCluster(t, 1).open(t, Options{})
	for _, o := range []GetOptions{{MaxStaleness: -1}, {MaxStaleness: 1, Repair: true}, {MaxStaleness: 1, Level: Level{Consistency: Linearizable}}} {
		_, err := c.Get(t.Context(), []byte("k"), o)
		require.ErrorIs(t, err, ErrInvalid)
	}
	_, err := Open(t.Context(), Options{Endpoints: []string{"n1:1"}, CacheBytes: -1})
	require.ErrorContains(t, err, "CacheBytes is -1")
}

// TestSpreadCandidates checks that a spread may exceed maxCandidates, and that the key's replicas
// remain as the next candidates.
func TestSpreadCandidates(t *testing.T) {
	c, key := &Client{nodes: map[string]*node{}}, []byte("k")
	m := &api.RingResponse{Epoch: 1, Replicas: 3}
	for id := range uint64(20) {
		m.Members = append(m.Members, &api.Member{Id: id + 1, Name: fmt.Sprint("n", id+1)})
	}
	v, err := c.newView(m)
	require.NoError(t, err)
	var plain, spread [maxCandidates]*node
	v.candidates(c, key, false, 0, &plain)
	first := map[*node]bool{}
	for range 2000 {
		require.Equal(t, maxCandidates, v.candidates(c, key, false, 12, &spread))
		first[spread[0]] = true
		rest := slices.DeleteFunc(slices.Clone(plain[:]), func(n *node) bool { return n == spread[0] })
		require.True(t, slices.Equal(rest[:maxCandidates-1], spread[1:]))
	}
	require.Len(t, first, 12)
	for _, n := range plain {
		require.True(t, first[n])
	}
}
