package repair

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
	"github.com/cambiumdb/cambium/distrib/node/internal/coord/linear"
	"github.com/cambiumdb/cambium/distrib/node/internal/local/damage"
	"github.com/cambiumdb/cambium/distrib/node/internal/local/recovery"
	"github.com/cambiumdb/cambium/distrib/node/internal/upkeep/antientropy"
)

// repairAll runs a manual repair of all ranges, and returns its last progress report.
func (n *node) repairAll(ctx context.Context) (last *api.RepairProgress, err error) {
	err = n.Repair(ctx, &api.RepairRequest{All: true}, func(p *api.RepairProgress) error {
		last = p
		return nil
	})
	return last, err
}

// unreachableNode is a transport that counts and fails the calls of one method on one node.
type unreachableNode struct {
	core.Transport
	id     uint64
	method string
	calls  atomic.Int64
}

func (u *unreachableNode) RangeHashes(ctx context.Context, to uint64, r *core.RangeHashesRequest) ([]core.RangeHash, error) {
	if to == u.id && u.method == "RangeHashes" {
		u.calls.Add(1)
		return nil, core.ErrUnreachable
	}
	return u.Transport.RangeHashes(ctx, to, r)
}

func (u *unreachableNode) Keys(ctx context.Context, to uint64, r *core.KeysRequest) (core.Page, error) {
	if to == u.id && u.method == "Keys" {
		u.calls.Add(1)
		return core.Page{}, core.ErrUnreachable
	}
	return u.Transport.Keys(ctx, to, r)
}

func TestManualRepairContinuesPastUnreachableNode(t *testing.T) {
	for _, method := range []string{"RangeHashes", "Keys"} {
		c := newCluster(t, 5)
		n := c.start(1)
		transport := &unreachableNode{Transport: c, id: 5, method: method}
		n.opts.Transport = transport
		repairable := slices.DeleteFunc(n.repairTasks(true), func(task repairTask) bool {
			return !slices.Contains(task.planned.Nodes, 1) || slices.Contains(task.planned.Nodes, 5)
		})

		progress, err := n.repairAll(t.Context())
		require.ErrorContains(t, err, core.ErrUnreachable.Error(), method)
		require.EqualValues(t, len(repairable), progress.Ranges, method)
		require.EqualValues(t, 1, transport.calls.Load(), method)
	}
}

func TestManualRepairIncludesRangesUnderRepair(t *testing.T) {
	c := newCluster(t, 3)
	n := c.start(1)
	span := n.repairTasks(true)[0].tokens
	require.NoError(t, n.opts.Dirty.MarkRange(span))
	n.opts.Dirty.BeginRepair(span) // another repair is in flight
	repair := func() error {
		return n.Repair(t.Context(), &api.RepairRequest{}, func(*api.RepairProgress) error { return nil })
	}

	n.opts.Transport = &unreachableNode{Transport: c, id: 3, method: "RangeHashes"}
	require.ErrorContains(t, repair(), core.ErrUnreachable.Error())

	n.opts.Transport = c
	require.NoError(t, repair())
	require.NoError(t, n.opts.Dirty.EndRepair(true, span))
	require.Zero(t, n.opts.Dirty.Count())
}

func TestRepairOfOversizedKey(t *testing.T) {
	c := newCluster(t, 3)
	n := c.start(1)
	n.opts.Transport = unlearnedKeys{c, core.Page{Entries: []core.PageEntry{{Key: []byte("large")}, {Key: []byte("small")}}}}
	readSmall := false
	n.opts.ReadDecided = func(_ context.Context, key []byte) (core.Record, error) {
		if string(key) == "large" {
			return nil, linear.ErrTooLarge
		}
		readSmall = true
		return nil, nil
	}

	progress, err := n.repairAll(t.Context())
	require.ErrorContains(t, err, `"large"`)
	require.True(t, readSmall)
	require.Equal(t, progress.TotalRanges-1, progress.Ranges)

	repair := func() error {
		return n.Repair(t.Context(), &api.RepairRequest{}, func(*api.RepairProgress) error { return nil })
	}
	for range 2 {
		n.repairAllDirty(t.Context())
		require.Zero(t, n.opts.Dirty.Count(), "background repair must not retry forever")
		reopened, err := antientropy.OpenDirty(n.opts.Store, nil)
		require.NoError(t, err)
		require.NotZero(t, reopened.Count(), "a restart must not forget the key")
		require.ErrorContains(t, repair(), `"large"`)
	}

	n.repairAllDirty(t.Context())
	n.opts.Transport = c // a client has overwritten the key
	require.NoError(t, repair())
	require.Empty(t, n.repairTasks(false))
}

func TestOversizedKeyDoesNotHideLocalDamage(t *testing.T) {
	c := newCluster(t, 3)
	n := c.start(1)
	n.opts.Transport = unlearnedKeys{c, core.Page{Entries: []core.PageEntry{{Key: []byte("large")}}}}
	n.opts.ReadDecided = func(context.Context, []byte) (core.Record, error) { return nil, linear.ErrTooLarge }
	require.NoError(t, n.opts.Store.SetLost(damage.Lost{Hints: true}))

	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	err := n.Repair(ctx, &api.RepairRequest{All: true}, func(p *api.RepairProgress) error {
		if p.Ranges == p.TotalRanges-1 {
			cancel() // do not wait for the node to heal
		}
		return nil
	})
	require.ErrorContains(t, err, core.ErrDamaged.Error())
}

// comparedRanges is a transport that records the ranges whose hashes each node was asked for.
type comparedRanges struct {
	core.Transport
	mu     sync.Mutex
	byNode map[uint64][]ring.Span
}

func (c *comparedRanges) RangeHashes(ctx context.Context, to uint64, r *core.RangeHashesRequest) ([]core.RangeHash, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.byNode[to] = append(c.byNode[to], ring.Span{First: r.First, Last: r.Last})
	return c.Transport.RangeHashes(ctx, to, r)
}

// nodesAt returns the nodes that were asked about token.
func (c *comparedRanges) nodesAt(token uint64) (nodes []uint64) {
	for id, spans := range c.byNode {
		if slices.ContainsFunc(spans, func(s ring.Span) bool { return s.First <= token && token <= s.Last }) {
			nodes = append(nodes, id)
		}
	}
	return nodes
}

func TestManualRepairComparesEachRangeOnce(t *testing.T) {
	c := newCluster(t, 5)
	n := c.start(1)
	compared := &comparedRanges{Transport: c, byNode: map[uint64][]ring.Span{}}
	n.opts.Transport = compared
	require.NoError(t, n.opts.Dirty.MarkRange(n.ownedRanges()...)) // the node would delegate the others
	want := map[uint64][]ring.Span{}
	for _, task := range n.repairTasks(false) {
		for _, id := range task.planned.Nodes {
			want[id] = append(want[id], task.tokens)
		}
	}

	require.NoError(t, n.Repair(t.Context(), &api.RepairRequest{}, func(*api.RepairProgress) error { return nil }))
	require.Equal(t, want, compared.byNode)
}

// A repair must not copy records to a former owner, which could bring them back after a delete.
func TestManualRepairFollowsTopologyChange(t *testing.T) {
	for _, tc := range []struct {
		before, after int // cluster sizes
		all           bool
	}{{3, 6, true}, {4, 6, false}, {6, 4, false}} {
		c := newCluster(t, tc.before)
		n := c.start(1)
		compared := &comparedRanges{Transport: c, byNode: map[uint64][]ring.Span{}}
		n.opts.Transport = compared
		require.NoError(t, n.opts.Dirty.MarkRange(wholeRing))
		firstTask := n.repairTasks(tc.all)[0]
		next := newCluster(t, tc.after).topology
		next.Epoch++

		require.NoError(t, n.Repair(t.Context(), &api.RepairRequest{All: tc.all}, func(p *api.RepairProgress) error {
			if p.Ranges == 1 {
				c.publish(next)
			}
			return nil
		}))

		for _, segment := range n.placement().Segments() {
			for _, token := range []uint64{segment.First.Hi + 1, segment.Last.Hi - 1} {
				if token > firstTask.tokens.Last {
					require.ElementsMatch(t, segment.Nodes, compared.nodesAt(token), "%+v, token %x", tc, token)
				}
			}
		}
	}
}

// A rebuild clears dirty slots before it has spread their linearizable writes.
func TestManualRepairIncludesRebuiltRanges(t *testing.T) {
	for _, mode := range []recovery.Rebuild{recovery.RebuildFromLive, recovery.RebuildFromAll} {
		c := newCluster(t, 3)
		n := c.start(1)
		n.opts.Self.Incarnation = 2
		n.opts.Transport = unlearnedKeys{c, core.Page{Entries: []core.PageEntry{{Key: []byte("large")}}}}
		n.opts.ReadDecided = func(context.Context, []byte) (core.Record, error) { return nil, linear.ErrTooLarge }
		require.NoError(t, n.Recovery.SetRebuild(mode))
		require.NoError(t, n.opts.Dirty.MarkRange(wholeRing))
		n.repairDirty(t.Context(), n.ownedRanges(), mode)
		require.Zero(t, n.opts.Dirty.Count())

		err := n.Repair(t.Context(), &api.RepairRequest{}, func(*api.RepairProgress) error { return nil })
		require.ErrorContains(t, err, `"large"`, mode)
	}
}
