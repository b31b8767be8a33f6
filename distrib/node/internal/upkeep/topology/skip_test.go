package topology

import (
	"context"
	"fmt"
	"math"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
	"github.com/cambiumdb/cambium/distrib/internal/model/storetest"
)

// topologyOf returns a topology with n members and one node that waits to join.
func topologyOf(n int) *core.Topology {
	t := &core.Topology{ClusterID: "c", Epoch: 1, Replicas: 3, Joining: members(uint64(n + 1))}
	for id := range uint64(n) {
		t.Members = append(t.Members, members(id+1)...)
	}
	return t
}

// runRound takes a reaping round as far as it goes while the given node is down. It returns the
// placement of the remove stage, or nil, and the last topology.
func runRound(t *testing.T, top *core.Topology, down uint64) (removing *placement, last *core.Topology) {
	var cache Placements
	for top = beginReaping(top, 1); IsReaping(top); {
		p, err := cache.get(top)
		require.NoError(t, err)
		if top.Reaping.Stage == reapRemove {
			removing = p
		}
		reports := map[uint64]nodeReport{}
		for _, m := range allNodes(top) {
			reports[m.ID] = nodeReport{Change: reapTaskID(top.Epoch), Done: true, Keys: 1}
		}
		reports[down] = nodeReport{Problem: "node is down", Skippable: true}
		next, _ := stepReaping(p, reports)
		if next == nil {
			break
		}
		top = next
	}
	return removing, top
}

func TestReapingSkipsNode(t *testing.T) {
	p, last := runRound(t, topologyOf(12), 5)
	require.NotNil(t, p)
	reaped := 0
	for i := range 1000 {
		token := ring.TokenOf(keyOf(i))
		if p.canReap(token, p.topology.Reaping.Skipped) {
			reaped++
			require.NotContains(t, p.old.IDs(token), uint64(5))
			for id := range p.view.Fallbacks(token) {
				require.NotEqualValues(t, 5, id)
			}
		}
	}
	require.InDelta(t, 500, reaped, 100, "a node holds six of twelve keys")
	require.True(t, last.Reaping.Floor.Partial)
	require.NotZero(t, MinStoreEpoch(last, 4))
	require.Zero(t, MinStoreEpoch(last, 5), "the skipped node's store must stay usable")

	_, last = runRound(t, last, 13) // the waiting node holds nothing
	require.False(t, last.Reaping.Floor.Partial)
	require.NotZero(t, MinStoreEpoch(last, 5))
}

func TestReapingWaitsForHolderOfAllKeys(t *testing.T) {
	p, last := runRound(t, topologyOf(6), 5)
	require.Nil(t, p)
	require.Equal(t, reapMark, last.Reaping.Stage)
}

// A node that has received ranges in an aborted change may have values of keys that it does not
// hold.
func TestReapingAfterAbort(t *testing.T) {
	plan, err := NewPlan(topologyOf(12), []Change{{Kind: Join, Node: "n13"}}, func(uint64) bool { return false })
	require.NoError(t, err)
	top, err := Abort(plan.Commit(1), plan.ID)
	require.NoError(t, err)
	p, top := runRound(t, top, 13)
	require.Nil(t, p)
	p, top = runRound(t, top, 5)
	require.NotNil(t, p)
	p, _ = runRound(t, top, 13)
	require.NotNil(t, p)
}

func TestPlanSurvivesRestart(t *testing.T) {
	top, down := topologyOf(4), func(uint64) bool { return false }
	plan, err := NewPlan(top, []Change{{Kind: Join, Node: "n5"}}, down)
	require.NoError(t, err)
	restarted := top.Members[1]
	restarted.Incarnation++
	top, _ = RecordStart(top, restarted)
	_, err = planFromID(top, plan.ID, down)
	require.NoError(t, err)
}

// A node may restart from a cached topology that is older than the last one that it has reported.
func TestFenceSurvivesRestart(t *testing.T) {
	old, store := topologyOf(3), storetest.NewMem()
	fenced := *old
	fenced.Epoch, fenced.Fence = 3, 2
	m, err := New(Options{Self: 1, Node: readyNode{}, Store: store})
	require.NoError(t, err)
	require.NoError(t, m.Adopt(&fenced))

	m, err = New(Options{Self: 1, Node: readyNode{}, Store: store.DropLastSync()})
	require.NoError(t, err)
	require.NoError(t, m.Adopt(old))
	_, err = m.Admit(2, old.Epoch)
	require.ErrorIs(t, err, core.ErrRefused)
	require.ErrorIs(t, m.CanServe(), core.ErrRefused)
	require.NoError(t, m.Adopt(&fenced))
	require.NoError(t, m.CanServe())
}

func TestPlacementsReuseRings(t *testing.T) {
	var cache Placements
	top := topologyOf(3)
	first, err := cache.View(top)
	require.NoError(t, err)
	for epoch := range uint64(2 * maxPlacements) {
		next := *top
		next.Epoch = epoch + 2
		v, err := cache.View(&next)
		require.NoError(t, err)
		require.Equal(t, next.Epoch, v.Epoch())
		require.Same(t, first.ReadRing(), v.ReadRing(), "epoch %d", next.Epoch)
	}
}

// The ranges that are not copied from a node that is down are streamed without it.
func TestStreamProceedsWithoutNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 1, 6)
		defer c.stop()
		for _, name := range []string{"n4", "n5"} {
			c.join(name)
			c.awaitChange()
		}
		c.kill(2)
		time.Sleep(2 * detectionDelay)
		c.join("n6")
		time.Sleep(time.Minute)
		r := c.node(6).rebalancer.report()
		require.Equal(t, core.StageStream, r.Stage)
		require.InDelta(t, 0.4, float64(r.Ranges)/float64(r.TotalRanges), 0.15, "n2 owns three of five ranges")
		c.restart(2, -1)
		c.awaitChange()
	})
}

// A leaving node hands off the ranges whose new owners are up, while another one is down.
func TestHandOffProceedsWithoutNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 1, 6)
		defer c.stop()
		for _, name := range []string{"n4", "n5", "n6"} {
			c.join(name)
			c.awaitChange()
		}
		c.preload(200)
		keys := func() (n int) {
			require.NoError(t, c.node(6).Data.Scan(0, math.MaxUint64, func([]byte, core.Head) error {
				n++
				return nil
			}))
			return n
		}
		before := keys()
		c.setCannotLeave(6)
		c.change(&api.Change{Kind: "leave", Node: "n6"})
		c.awaitStage(core.StageCleanUp)
		c.kill(2)
		c.setCannotLeave(0)
		time.Sleep(time.Minute)
		require.InDelta(t, 0.6, float64(keys())/float64(before), 0.2, "n2 owns three of five ranges")
		c.restart(2, -1)
		c.awaitChange()
		c.requirePreloaded(200)
	})
}

// A new owner has finished the verify stage, and loses its store while the stage waits for others.
func TestLossAfterVerify(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 1, 4)
		defer c.stop()
		c.preload(50)
		c.join("n4")
		c.awaitStage(core.StageVerify)
		c.setRebuilding(2) // after the stream stage, which needs its registers
		time.Sleep(time.Minute)
		require.Equal(t, core.StageVerify, c.topology().Change.Stage)
		c.kill(4)
		c.node(4).store = storetest.NewMem()
		c.restart(4, 0)
		c.setRebuilding(4)
		time.Sleep(time.Minute)
		require.Equal(t, core.StageVerify, c.topology().Change.Stage)
		c.setRebuilding(0)
		c.awaitChange()
		c.requirePreloaded(50)
	})
}

// Hinted handoff waits for a target that is down. The clean-up must not, if that node owns nothing.
func TestCleanUpDeliversHintsForDeadNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 1, 9)
		defer c.stop()
		for _, name := range []string{"n4", "n5", "n6", "n7"} {
			c.join(name)
			c.awaitChange()
		}
		c.kill(9)
		time.Sleep(2 * detectionDelay)
		for i := range 50 {
			_, err := c.node(1).Hints.Merge(&core.MergeRequest{Key: keyOf(i), Record: concurrentWrite(1), HintFor: 9})
			require.NoError(t, err)
		}
		c.join("n8")
		c.awaitChange()
		delivered := 0
		for i := range 50 {
			if !slices.Contains(c.node(1).rebalancer.views.current.Load().old.Holders(ring.TokenOf(keyOf(i))), 1) {
				require.Len(t, c.requirePlaced(keyOf(i)), 1)
				delivered++
			}
		}
		require.NotZero(t, delivered)
	})
}

// A reaping round must not wait for the target of a hint if that node does not hold the hint's key.
func TestReapingDeliversHintsForDeadNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 1, 9)
		defer c.stop()
		for id := 4; id <= 9; id++ {
			c.join(fmt.Sprint("n", id))
			c.awaitChange()
		}
		c.kill(9)
		time.Sleep(2 * detectionDelay)
		n := c.node(1)
		p := n.rebalancer.views.current.Load().placement
		var owned []string // the hints that only n9 can accept
		for i := range 50 {
			holders := p.old.Holders(ring.TokenOf(keyOf(i)))
			if slices.Contains(holders[:3], 9) {
				if !slices.Contains(holders[3:], 1) {
					continue
				}
				owned = append(owned, string(keyOf(i)))
			} else if slices.Contains(holders, 9) {
				continue
			}
			_, err := n.Hints.Merge(&core.MergeRequest{Key: keyOf(i), Record: concurrentWrite(1), HintFor: 9})
			require.NoError(t, err)
		}
		a := reapAttempt{Rebalancer: n.rebalancer, place: p}
		require.NoError(t, a.drain(t.Context()))
		var left []string
		require.NoError(t, n.Hints.Scan(9, func(key []byte) error {
			left = append(left, string(key))
			return nil
		}))
		require.NotEmpty(t, owned)
		require.ElementsMatch(t, owned, left)
	})
}

// pollEnv is a driver that polls only n2. The test sets whether that node is down or done.
type pollEnv struct {
	*Rebalancer
	record     stagePoll
	top        *core.Topology
	down, done bool
}

func newPollEnv(t *testing.T, top *core.Topology) *pollEnv {
	e := &pollEnv{top: top}
	var err error
	e.Rebalancer, err = New(Options{
		Self: 1, Node: readyNode{}, Store: storetest.NewMem(),
		Liveness: func(uint64) core.Liveness { return core.Down }, // matters only if the query fails
		QueryStage: func(context.Context, core.Member, *api.StageRequest) (*api.StageResponse, error) {
			if e.down {
				return nil, errLost
			}
			return &api.StageResponse{Done: e.done}, nil
		},
	})
	require.NoError(t, err)
	return e
}

func (e *pollEnv) next() nodeReport {
	return e.poll(context.Background(), &e.record, e.top, e.top.Members[1:2], func(r nodeReport) nodeState {
		switch {
		case r.Done:
			return nodeFinished
		case r.Problem != "":
			return nodeStuck
		}
		return nodeWorking
	})[2]
}

// A short partition of the driver must not make a reaping round skip the nodes that are still busy.
func TestDriverWaitsAgainAfterPartition(t *testing.T) {
	e := newPollEnv(t, topologyOf(3))
	e.down = true
	require.True(t, e.next().Skippable)
	e.down = false
	require.False(t, e.next().Skippable)
	e.top.Members[1].Incarnation++
	require.True(t, e.next().Skippable, "a node that has restarted begins its work again")
}

// A node that has finished a stage may restart from a copy that has not.
func TestRestartDiscardsReport(t *testing.T) {
	top := topologyOf(3)
	top.Change = &core.Change{Stage: core.StageCleanUp, StageEpoch: 1, Fenced: true}
	e := newPollEnv(t, top)
	e.done = true
	require.True(t, e.next().Done)
	e.down = true
	require.True(t, e.next().Done)
	e.down, e.done = false, false
	top.Members[1].Incarnation++
	require.False(t, e.next().Done)
}

// A node can restart from a copy while the metadata store does not show its new incarnation. The
// driver must not end the change on that node's earlier report.
func TestDriverAsksAgainBeforeEnd(t *testing.T) {
	plan, err := NewPlan(topologyOf(3), []Change{{Kind: Join, Node: "n4"}}, func(uint64) bool { return false })
	require.NoError(t, err)
	top := plan.Commit(4)
	for advance(top).Change != nil {
		top = advance(top)
	}
	done := map[uint64]bool{1: true, 2: true}
	m, err := New(Options{
		Self: 4, Node: readyNode{}, Store: storetest.NewMem(), Liveness: func(uint64) core.Liveness { return core.Up },
		QueryStage: func(_ context.Context, n core.Member, _ *api.StageRequest) (*api.StageResponse, error) {
			return &api.StageResponse{Epoch: top.Epoch, OldestEpoch: top.Epoch, Change: plan.ID, Stage: string(core.StageCleanUp), Done: done[n.ID]}, nil
		},
	})
	require.NoError(t, err)
	require.NoError(t, m.Adopt(top))
	m.progress.Change, m.progress.Stage, m.progress.Done = plan.ID, core.StageCleanUp, true
	ends := func() bool {
		next, err := m.nextStage(t.Context(), top)
		require.NoError(t, err)
		return next != nil
	}
	require.False(t, ends())
	done[2], done[3] = false, true
	require.False(t, ends())
	done[2] = true
	require.True(t, ends())
}
