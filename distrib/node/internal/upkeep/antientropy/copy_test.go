package antientropy

import (
	"bytes"
	"context"
	"fmt"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
	"github.com/cambiumdb/cambium/distrib/internal/model/storetest"
	"github.com/cambiumdb/cambium/distrib/internal/model/vclock"
	"github.com/cambiumdb/cambium/distrib/node/internal/local/recovery"
	"github.com/cambiumdb/cambium/distrib/node/internal/local/replica"
)

// copyCluster has an empty node 1, and a node 2 with data.
type copyCluster struct {
	nodes
	store         *storetest.Mem  // of node 1
	reads, copied atomic.Int64    // records read one at a time, and in pages
	copiedFrom    [4]atomic.Int64 // by node ID
	onPage        func() error    // optional; called before each request for a page
}

func newCopyCluster(t *testing.T, keys int) *copyCluster {
	c := &copyCluster{store: storetest.NewMem()}
	c.nodes = nodes{startNode(t, 1, c.store), startNode(t, 2, storetest.NewMem())}
	for i := range keys {
		put(t, c.nodes[1], fmt.Appendf(nil, "k%d", i), vclock.Clock{}, value(i))
	}
	return c
}

func (c *copyCluster) Read(ctx context.Context, to uint64, r *core.ReadRequest) (*core.ReadReply, error) {
	c.reads.Add(1)
	return c.nodes.Read(ctx, to, r)
}

func (c *copyCluster) Keys(ctx context.Context, to uint64, r *core.KeysRequest) (core.Page, error) {
	if r.Content == core.ListRecords && c.onPage != nil {
		if err := c.onPage(); err != nil {
			return core.Page{}, err
		}
	}
	page, err := c.nodes.Keys(ctx, to, r)
	if r.Content == core.ListRecords {
		c.copied.Add(int64(len(page.Entries)))
		c.copiedFrom[to].Add(int64(len(page.Entries)))
	}
	return page, err
}

func (c *copyCluster) exchange(t *testing.T) (Report, error) {
	return Exchange(t.Context(), c, c.ids(), 0, maxToken, Options{Local: Local{Node: 1, Data: c.nodes[0].Data}})
}

func TestCopyFillsEmptyReplica(t *testing.T) {
	const keys = 5 * pageKeys
	c := newCopyCluster(t, keys)
	report, err := c.exchange(t)
	require.NoError(t, err)
	requireSame(t, c.nodes)
	require.Equal(t, keys, report.Sent)
	require.EqualValues(t, keys, c.copied.Load())
	require.Zero(t, c.reads.Load())
	require.Zero(t, c.store.Unsynced())
}

// addSource adds a node 3 with the data of node 2.
func (c *copyCluster) addSource(t *testing.T) {
	c.nodes = append(c.nodes, startNode(t, 3, storetest.NewMem()))
	_, err := Exchange(t.Context(), c.nodes, []uint64{2, 3}, 0, maxToken, Options{})
	require.NoError(t, err)
}

func TestSourcesShareCopy(t *testing.T) {
	const keys = 600
	c := newCopyCluster(t, keys)
	c.addSource(t)
	for chunk := range (ring.Span{Last: maxToken}).Chunks() {
		_, err := Exchange(t.Context(), c, c.ids(), chunk.First, chunk.Last, Options{Local: Local{Node: 1, Data: c.nodes[0].Data}})
		require.NoError(t, err)
	}
	require.EqualValues(t, keys, c.copied.Load())
	require.InDelta(t, keys/2, c.copiedFrom[2].Load(), keys/6)
}

// backfillCounter is a store that counts its backfills.
type backfillCounter struct {
	core.Store
	calls int
}

func (s *backfillCounter) Backfill(ctx context.Context, prepare func() ([]core.Op, error)) error {
	s.calls++
	return s.Store.Backfill(ctx, prepare)
}

// Each range alone is too small for a backfill.
func TestPrefetchCombinesRanges(t *testing.T) {
	c := newCopyCluster(t, 0)
	for i := range 400 {
		put(t, c.nodes[1], fmt.Appendf(nil, "k%d", i), vclock.Clock{}, distrib.Value{Data: make([]byte, 1000)})
	}
	var ranges []SharedRange
	for chunk := range (ring.Span{Last: maxToken}).Chunks() {
		ranges = append(ranges, SharedRange{ring.Span{First: chunk.First, Last: chunk.First + ring.ChunkTokens/2}, c.ids()})
	}
	store := &backfillCounter{Store: c.store}
	c.nodes[0].Data = replica.New(replica.Options{Store: store, Prefix: core.DataPrefix(), BackfillBytes: 1 << 20})
	Prefetch(t.Context(), c, ranges, Options{Local: Local{Node: 1, Data: c.nodes[0].Data}})
	require.Equal(t, 1, store.calls)
	require.Zero(t, c.store.Unsynced())
	var total Report
	for _, r := range ranges {
		report, err := Exchange(t.Context(), c, r.Nodes, r.First, r.Last, Options{})
		require.NoError(t, err)
		total.Add(report)
	}
	require.Zero(t, total.Sent)
	require.EqualValues(t, total.RangeKeys, c.copied.Load(), "the keys between the ranges must stay behind")
}

func TestCopyContinuesWithNextSource(t *testing.T) {
	const keys = pageKeys + 100
	c := newCopyCluster(t, keys)
	c.addSource(t)
	requests := 0
	c.onPage = func() error {
		requests++
		if requests == 2 {
			return core.ErrDamaged
		}
		return nil
	}
	_, err := c.exchange(t)
	require.NoError(t, err)
	requireSame(t, c.nodes)
	require.ElementsMatch(t, []int64{pageKeys, 100}, []int64{c.copiedFrom[2].Load(), c.copiedFrom[3].Load()})
	require.Zero(t, c.reads.Load())
}

// A node accepts writes while it receives a copy.
func TestCopyKeepsLocalVersions(t *testing.T) {
	c := newCopyCluster(t, 100)
	old, err := c.nodes[1].Data.Read([]byte("k0"))
	require.NoError(t, err)
	overwrite := put(t, c.nodes[0], []byte("k0"), vclock.Context(old), distrib.Value{Deleted: true})
	put(t, c.nodes[0], []byte("k1"), vclock.Clock{}, value(-1))
	_, err = c.exchange(t)
	require.NoError(t, err)
	requireSame(t, c.nodes)
	deleted, err := c.nodes[0].Data.Read([]byte("k0"))
	require.NoError(t, err)
	require.Equal(t, vclock.Dots(overwrite), vclock.Dots(deleted))
	siblings, err := c.nodes[0].Data.Read([]byte("k1"))
	require.NoError(t, err)
	require.Len(t, siblings, 2)
}

func TestCopyIncludesLargeRecords(t *testing.T) {
	c := newCopyCluster(t, 100)
	for i, size := range []int{core.MaxInlineBytes + 1, largeRecordBytes, 2 * pageBytes} {
		put(t, c.nodes[1], fmt.Appendf(nil, "large%d", i), vclock.Clock{}, distrib.Value{Data: bytes.Repeat([]byte{1}, size)})
	}
	_, err := c.exchange(t)
	require.NoError(t, err)
	require.Zero(t, c.reads.Load())
	require.EqualValues(t, 103, c.copied.Load())
	var records [2]core.Page
	for i, n := range c.nodes {
		records[i], err = n.Data.Keys(&core.KeysRequest{Last: maxToken, Limit: 1 << 30, Content: core.ListRecords, Bytes: 1 << 30})
		require.NoError(t, err)
	}
	require.Equal(t, records[1], records[0])
}

// Each exchange gets one page and then fails. The next one must not start over.
func TestCopyResumes(t *testing.T) {
	const pages = 8
	c := newCopyCluster(t, pages*pageKeys)
	for range pages / 2 {
		requests := 0
		c.onPage = func() error {
			requests++
			if requests > 1 {
				return core.ErrUnreachable
			}
			return nil
		}
		_, err := c.exchange(t)
		require.ErrorIs(t, err, core.ErrUnreachable)
	}
	held, err := c.nodes[0].Data.Keys(&core.KeysRequest{Last: maxToken, Limit: 1 << 30})
	require.NoError(t, err)
	require.Greater(t, len(held.Entries), 3*pageKeys)
	c.onPage = nil
	_, err = c.exchange(t)
	require.NoError(t, err)
	requireSame(t, c.nodes)
}

func TestCopyRetriesOverloadedSource(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, rejected := newCopyCluster(t, 10), false
		c.onPage = func() error {
			if rejected {
				return nil
			}
			rejected = true
			return core.ErrOverloaded
		}
		_, err := c.exchange(t)
		require.NoError(t, err)
		require.EqualValues(t, 10, c.copied.Load())
	})
}

// refusesPages is a transport whose nodes have no room for a page.
type refusesPages struct{ nodes }

func (refusesPages) MergePage(context.Context, uint64, *core.MergePageRequest) (int, error) {
	return 0, core.ErrDiskFull
}

func TestExchangeGoesOnWithoutCopy(t *testing.T) {
	c := newCopyCluster(t, 10)
	c.nodes[1].SetRebuildState(recovery.RebuildFromAll) // the node refuses to list records
	_, err := c.exchange(t)
	require.NoError(t, err)
	requireSame(t, c.nodes)

	c = newCopyCluster(t, 10)
	_, err = Exchange(t.Context(), refusesPages{c.nodes}, c.ids(), 0, maxToken, Options{})
	require.NoError(t, err)
	requireSame(t, c.nodes)
}

// oneKeyPages is a transport that limits every page to one key.
type oneKeyPages struct{ core.Transport }

func (o oneKeyPages) Keys(ctx context.Context, to uint64, r *core.KeysRequest) (core.Page, error) {
	q := *r
	q.Limit = 1
	return o.Transport.Keys(ctx, to, &q)
}

// The copy and the comparison must each continue within a token.
func TestPagesEndWithinToken(t *testing.T) {
	for _, copies := range []bool{true, false} {
		c := newCopyCluster(t, 3)
		for _, key := range storetest.CollidingKeys("") {
			put(t, c.nodes[1], key, vclock.Clock{}, value(0))
		}
		var peers core.Transport = noCopy{c.nodes}
		if copies {
			peers = c
		}
		report, err := Exchange(t.Context(), oneKeyPages{peers}, c.ids(), 0, maxToken, Options{})
		require.NoError(t, err)
		require.Equal(t, 5, report.Sent)
		require.Zero(t, c.reads.Load(), "the copy must leave no key to the comparison")
		requireSame(t, c.nodes)
	}
}
