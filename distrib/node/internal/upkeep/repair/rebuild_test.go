package repair

import (
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/flow/transfer"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
	"github.com/cambiumdb/cambium/distrib/internal/model/storetest"
	"github.com/cambiumdb/cambium/distrib/internal/model/vclock"
	"github.com/cambiumdb/cambium/distrib/node/internal/local/recovery"
	"github.com/cambiumdb/cambium/distrib/node/internal/upkeep/antientropy"
	"github.com/cambiumdb/cambium/distrib/node/internal/upkeep/topology"
)

const manyNodes = 100

// TestRebuildNeedsAPeer checks that a crashed node cannot finish its rebuild while all other
// replicas are down. The rebuild completes when one returns, and the ranges stay dirty until the
// last one does.
func TestRebuildNeedsAPeer(t *testing.T) {
	c, ctx, mode := newCluster(t, 3, 2, 3), t.Context(), recovery.RebuildFromLive
	s := c.start(1)
	require.NoError(t, errors.Join(s.Recovery.SetRebuild(mode), s.opts.Dirty.MarkRange(wholeRing)))

	require.NoError(t, s.Repair(ctx, &api.RepairRequest{}, func(*api.RepairProgress) error {
		s.tryRebuild(ctx, mode) // a manual repair in progress must not hide the remaining ranges
		require.Equal(t, mode, s.state().Rebuild)
		return nil
	}))
	_, err := s.Read(ctx, &core.ReadRequest{Key: []byte("a")})
	require.ErrorIs(t, err, core.ErrRefused)

	c.down = []uint64{3}
	s.tryRebuild(ctx, mode)
	require.Equal(t, recovery.RebuildNone, s.state().Rebuild)
	require.Equal(t, 1<<16, s.opts.Dirty.Count())

	c.down = nil
	s.repairDirty(ctx, []ring.Span{wholeRing}, recovery.RebuildNone)
	require.Zero(t, s.opts.Dirty.Count())
}

// flakyTransport fails every tenth comparison.
type flakyTransport struct {
	core.Transport
	calls atomic.Int64
}

func (f *flakyTransport) RangeHashes(ctx context.Context, to uint64, r *core.RangeHashesRequest) ([]core.RangeHash, error) {
	if f.calls.Add(1)%10 == 0 {
		return nil, context.DeadlineExceeded
	}
	return f.Transport.RangeHashes(ctx, to, r)
}

// While an owner is down, all ranges stay dirty. The rebuild must still end if no attempt succeeds
// for all of them.
func TestRebuildKeepsProgressWhileOwnerIsDown(t *testing.T) {
	c, mode := newCluster(t, 3, 3), recovery.RebuildFromLive
	s := c.start(1)
	s.opts.Transport = &flakyTransport{Transport: c}
	require.NoError(t, errors.Join(s.Recovery.SetRebuild(mode), s.opts.Dirty.MarkRange(wholeRing)))
	for attempts := 0; s.state().Rebuild == mode; attempts++ {
		require.Less(t, attempts, 50)
		s.tryRebuild(t.Context(), mode)
	}
	require.Equal(t, 1<<16, s.opts.Dirty.Count())
}

// TestRebuildIgnoresDeadNode checks that the replacement of a dead node does not wait for that node
// to learn the topology. The change in turn waits for the rebuild.
func TestRebuildIgnoresDeadNode(t *testing.T) {
	c := newCluster(t, 2, 2)
	s := c.start(1)
	require.False(t, s.epochPropagated())
	next := *c.topology
	next.Epoch++
	next.Change = &core.Change{Stage: core.StageVerify, Next: next.Members[:1], Dead: []uint64{2}}
	c.topology = &next
	require.True(t, s.epochPropagated())
}

// gatedTransport holds back the comparisons in the upper half of the ring until open is closed.
type gatedTransport struct {
	core.Transport
	open    chan struct{}
	waiting atomic.Int64 // the requests to n2 that have reached the gate
}

func (g *gatedTransport) RangeHashes(ctx context.Context, to uint64, r *core.RangeHashesRequest) ([]core.RangeHash, error) {
	if to == 2 && r.First > math.MaxUint64/2 {
		g.waiting.Add(1)
		<-g.open
	}
	return g.Transport.RangeHashes(ctx, to, r)
}

// TestRebuildProgress stalls a rebuild halfway. It must be copying several ranges by then, and must
// have extrapolated its size.
func TestRebuildProgress(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 2)
		s, source := c.start(1), c.start(2)
		const keys = 300
		record, lowerHalf := core.Record{{Dot: vclock.Dot{Counter: 1}, Value: distrib.Value{Data: make([]byte, 100)}}}, 0
		for i := range keys {
			k := core.PageEntry{Key: fmt.Append(nil, i), Record: record}
			_, err := source.Data.Merge(k.Key, record, core.SyncLater)
			require.NoError(t, err)
			if ring.TokenOf(k.Key).Hi <= math.MaxUint64/2 {
				lowerHalf += k.Bytes()
			}
		}
		gate := &gatedTransport{Transport: c, open: make(chan struct{})}
		s.opts.Transport = gate
		require.NoError(t, errors.Join(s.Recovery.SetRebuild(recovery.RebuildFromAll), s.opts.Dirty.MarkRange(wholeRing)))
		go s.tryRebuild(t.Context(), recovery.RebuildFromAll)
		synctest.Wait()
		waiting, copies := gate.waiting.Load(), s.opts.Meters.List()
		close(gate.open)
		synctest.Wait()

		require.EqualValues(t, transfer.Concurrency, waiting)
		require.Len(t, copies, 1)
		require.Equal(t, "rebuild", copies[0].Kind)
		require.EqualValues(t, lowerHalf, copies[0].BytesDone)
		require.InDelta(t, 2*lowerHalf, copies[0].BytesTotal, 1)
		require.Empty(t, s.opts.Meters.List())
		require.True(t, s.state().Complete())
		page, err := s.Data.Keys(&core.KeysRequest{Last: math.MaxUint64, Limit: keys + 1})
		require.NoError(t, err)
		require.Len(t, page.Entries, keys)
	})
}

// TestRepairProceedsWhileSomeNodeIsDown checks that no attempt needs all nodes at once.
func TestRepairProceedsWhileSomeNodeIsDown(t *testing.T) {
	s := newCluster(t, manyNodes, 50).start(1)
	dirty := s.opts.Dirty
	require.NoError(t, dirty.MarkRange(wholeRing))
	require.Equal(t, 1<<16, dirty.Count())
	s.repairDirty(t.Context(), []ring.Span{wholeRing}, recovery.RebuildNone)
	require.Less(t, dirty.Count(), 1<<16/10)
	for _, g := range s.placement().SegmentsOf(50) {
		r, _ := dirty.Next(g.First.Hi)
		require.True(t, r.First <= g.First.Hi && g.Last.Hi <= r.Last, "the segments of the node that is down stay dirty")
	}
}

func TestRegisterCopyResumes(t *testing.T) {
	c := newCluster(t, manyNodes, 50)
	s := c.start(1)
	require.NoError(t, s.Recovery.Rejoin(s.epoch()))
	require.ErrorContains(t, s.copyRegisters(t.Context()), "n50")
	other := uint64(2)
	for slices.ContainsFunc(s.registerCopy.left, func(g ring.Segment) bool { return slices.Contains(g.Nodes, other) }) {
		other++
	}
	c.down = []uint64{other}
	require.NoError(t, s.copyRegisters(t.Context()))
	require.Error(t, s.copyRegisters(t.Context()), "a new copy needs that node")
}

func TestEpochPropagatedIgnoresUnrelatedNode(t *testing.T) {
	c := newCluster(t, manyNodes, 50)
	s := c.start(1)
	require.False(t, s.epochPropagated())
	c.publish(topology.AddNode(c.topology, core.Member{Name: "joining", Weight: 1}))
	c.down = []uint64{manyNodes + 1}
	require.True(t, s.epochPropagated())
}

// TestFullRepairCoversOwnedRanges checks that a repair on every node compares each range once for
// each replica, however many nodes there are.
func TestFullRepairCoversOwnedRanges(t *testing.T) {
	c, ranges, repaired := newCluster(t, 6), 0, 0
	for id := uint64(1); id <= 6; id++ {
		s := c.start(id)
		ranges = len(s.repairTasks(true))
		require.NoError(t, s.Repair(t.Context(), &api.RepairRequest{All: true}, func(*api.RepairProgress) error {
			repaired++
			return nil
		}))
	}
	require.Equal(t, 3*ranges, repaired)
}

type fullDisk struct{}

func (fullDisk) Full() bool { return true }
func (fullDisk) OnDelete()  {}

func TestRebuildNeedsSpaceOnlyOnItsNode(t *testing.T) {
	for _, mode := range []recovery.Rebuild{recovery.RebuildFromLive, recovery.RebuildFromAll} {
		c := newCluster(t, 3)
		s, source, full := c.start(1), c.start(2), c.start(3)
		record := core.Record{{Dot: vclock.Dot{Counter: 1}, Value: distrib.Value{Data: []byte("v")}}}
		const keys = 50
		for i := range keys {
			_, err := []*node{source, full}[i%2].Data.Merge(fmt.Append(nil, i), record, core.SyncLater)
			require.NoError(t, err)
		}
		requireComplete := func(n *node) {
			page, err := n.Data.Keys(&core.KeysRequest{Last: math.MaxUint64, Limit: keys})
			require.NoError(t, err)
			require.Len(t, page.Entries, keys)
		}
		require.NoError(t, errors.Join(s.Recovery.SetRebuild(mode), s.opts.Dirty.MarkRange(wholeRing)))
		s.Disk, full.Disk = fullDisk{}, fullDisk{}
		s.tryRebuild(t.Context(), mode)
		require.Equal(t, mode, s.state().Rebuild)

		s.Disk = nil
		s.tryRebuild(t.Context(), mode)
		require.Equal(t, recovery.RebuildNone, s.state().Rebuild)
		requireComplete(s)

		full.Disk = nil
		s.repairAllDirty(t.Context())
		requireComplete(full)
	}
}

// A peer that has lost even its reserve cannot store tombstones either.
func TestRebuildSkipsPeerWithoutReserve(t *testing.T) {
	c, disk := newCluster(t, 3), storetest.NewMem()
	s, source, full := c.start(1), c.start(2), c.startOn(3, memStore{disk})
	_, err := source.Data.Merge([]byte("k"), core.Record{{Dot: vclock.Dot{Counter: 1}, Value: distrib.Value{Deleted: true}}}, core.SyncLater)
	require.NoError(t, errors.Join(err, s.Recovery.SetRebuild(recovery.RebuildFromLive), s.opts.Dirty.MarkRange(wholeRing)))
	full.Disk, disk.Full = fullDisk{}, true
	s.tryRebuild(t.Context(), recovery.RebuildFromLive)
	require.Equal(t, recovery.RebuildNone, s.state().Rebuild)
}

// distantNode delays each comparison with node 2 by a second, and counts those in flight.
type distantNode struct {
	core.Transport
	inFlight atomic.Int64
}

func (d *distantNode) RangeHashes(ctx context.Context, to uint64, r *core.RangeHashesRequest) ([]core.RangeHash, error) {
	if to == 2 {
		d.inFlight.Add(1)
		defer d.inFlight.Add(-1)
		time.Sleep(time.Second)
	}
	return d.Transport.RangeHashes(ctx, to, r)
}

func TestRepairConcurrencyFollowsLoad(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3)
		s, peer := c.start(1), &distantNode{Transport: c}
		var busy atomic.Bool
		s.opts.Transport, s.opts.Copies.Busy = peer, busy.Load
		const slots = 1024
		for i := range uint64(slots) {
			require.NoError(t, s.opts.Dirty.MarkRange(antientropy.SlotOf(math.MaxUint64/slots*i)))
		}
		ctx, cancel := context.WithCancel(t.Context())
		var pass sync.WaitGroup
		defer pass.Wait()
		defer cancel()
		pass.Go(func() { s.repairDirty(ctx, []ring.Span{wholeRing}, recovery.RebuildNone) })
		for _, isBusy := range []bool{true, false, true} {
			busy.Store(isBusy)
			synctest.Sleep(10 * time.Second)
			require.EqualValues(t, map[bool]int{true: transfer.Concurrency, false: narrowConcurrency}[isBusy], peer.inFlight.Load())
		}

		dirty := s.opts.Dirty.Count()
		cancel()
		pass.Wait()
		require.GreaterOrEqual(t, s.opts.Dirty.Count(), dirty-transfer.Concurrency, "the ranges that were waiting stay dirty")
	})
}
