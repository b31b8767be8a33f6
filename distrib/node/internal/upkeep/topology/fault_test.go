package topology

import (
	"fmt"
	"math"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/register"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
	"github.com/cambiumdb/cambium/distrib/internal/model/storetest"
	"github.com/cambiumdb/cambium/distrib/node/internal/coord/quorum"
)

// awaitStage waits until the current change reaches stage s.
func (c *cluster) awaitStage(s core.Stage) {
	for c.topology().Change.Stage != s {
		time.Sleep(5 * time.Millisecond)
	}
}

// TestPowerLossDuringStage checks that a new owner ends up with all of its data after losing its
// unsynced writes in any stage.
func TestPowerLossDuringStage(t *testing.T) {
	for _, s := range []core.Stage{core.StageStream, core.StageVerify, core.StageSwitch, core.StageCleanUp} {
		t.Run(string(s), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newCluster(t, 1, 4)
				defer c.stop()
				c.preload(200)
				p := c.join("n4")
				c.awaitStage(s)
				time.Sleep(300 * time.Millisecond)
				c.kill(4)
				time.Sleep(2 * detectionDelay)
				c.restart(4, 0)
				c.awaitChange()
				c.requireMoved(p)
				c.requirePreloaded(200)
			})
		})
	}
}

// TestTakeOver checks that another node takes over a change whose driver is killed.
func TestTakeOver(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 1, 4)
		defer c.stop()
		c.preload(50)
		c.join("n4")
		c.awaitStage(core.StageStream)
		owner := c.topology().Change.Driver
		c.kill(owner)
		time.Sleep(5 * detectionDelay)
		at := c.topology()
		require.NotEqual(t, owner, at.Change.Driver)
		status := c.node(at.Change.Driver).rebalancer.Status(t.Context())
		require.Contains(t, status.Waiting, nameOf(at, owner)+": node is down")
		require.Equal(t, []string{"join n4"}, status.Changes)
		c.restart(owner, 0)
		c.awaitChange()
		require.Nil(t, c.node(1).rebalancer.Status(t.Context()))
		c.requirePreloaded(50)
	})
}

// TestOldOperationBlocksStage checks that streaming does not start while an operation or an
// admitted request from before the change is in flight. Such a write could reach only the old
// owners.
func TestOldOperationBlocksStage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 1, 4)
		defer c.stop()
		c.preload(50)
		view, release := c.node(2).rebalancer.View()
		require.True(t, view.Steady())
		c.join("n4")
		time.Sleep(time.Minute)
		require.Equal(t, core.StageWriteBoth, c.topology().Change.Stage)
		require.Equal(t, []string{"n2: operations from epoch 1 are still running, but the stage began in epoch 2"},
			c.node(3).rebalancer.Status(t.Context()).Waiting)
		release()
		c.awaitChange()

		view, release = c.node(2).rebalancer.View()
		released, err := c.node(3).rebalancer.Admit(1, c.topology().Epoch) // an in-flight request
		require.NoError(t, err)
		c.change(&api.Change{Kind: "leave", Node: "n4"})
		release()
		time.Sleep(time.Minute)
		require.Equal(t, core.StageWriteBoth, c.topology().Change.Stage)
		released()
		c.awaitChange()
		require.True(t, view.Steady())
	})
}

// TestDeliverWhileOwnersChange checks that a hint for an outgoing owner goes to the old and the new
// owners during a change, and to the new owners after it.
func TestDeliverWhileOwnersChange(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 1, 4)
		defer c.stop()
		c.join("n4")
		time.Sleep(600 * time.Millisecond) // let all nodes adopt the change
		c.meta.SetDown(true)               // stalls the change
		view, release := c.node(1).rebalancer.View()
		require.False(t, view.Steady())
		var key []byte
		lost := uint64(0)
		for i := 0; lost == 0; i++ {
			key = keyOf(i)
			for _, s := range view.Replicas(ring.TokenOf(key)) {
				if s.Configs == ring.Outgoing {
					lost = s.Node
				}
			}
		}
		record := core.Record{{Dot: c.uniqueDot(), Value: distrib.Value{Data: []byte("kept")}}}
		require.NoError(t, c.node(1).rebalancer.Deliver(t.Context(), lost, []core.PageEntry{{Key: key, Record: record}}))
		for _, s := range view.Replicas(ring.TokenOf(key)) {
			held, err := c.node(s.Node).Data.Read(key)
			require.NoError(t, err)
			require.Len(t, held, 1, "node %d", s.Node)
		}
		release()
		c.meta.SetDown(false)
		c.awaitChange()
		require.Len(t, c.requirePlaced(key), 1)
		record = core.Record{{Dot: c.uniqueDot(), Value: distrib.Value{Data: []byte("old hint")}}}
		require.NoError(t, c.node(1).rebalancer.Deliver(t.Context(), lost, []core.PageEntry{{Key: key, Record: record}}))
		require.Len(t, c.requirePlaced(key), 2)
	})
}

// TestLeaveDeliversHintsFirst checks that a node delivers all of its hints before it leaves.
func TestLeaveDeliversHintsFirst(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 1, 4)
		defer c.stop()
		c.join("n4")
		c.awaitChange()
		c.setIdle(true)
		c.kill(3)
		time.Sleep(2 * detectionDelay)
		for i := range 200 {
			_, err := c.node(1).co.Put(t.Context(), keyOf(i), distrib.Value{Data: []byte("v")}, quorum.WriteOptions{})
			require.NoError(t, err)
		}
		require.NotEmpty(t, c.node(1).Hints.Backlogs())
		p, err := c.node(2).rebalancer.Plan(t.Context(), &api.PlanRequest{Changes: []*api.Change{{Kind: "leave", Node: "n1"}}})
		require.NoError(t, err)
		require.Contains(t, p.Notes, "n3 is down: the change will wait until it is back")
		_, err = c.node(1).rebalancer.Commit(t.Context(), &api.CommitRequest{Id: p.Id})
		require.NoError(t, err)
		require.Equal(t, "n2", nameOf(c.topology(), c.topology().Change.Driver), "the driver must be a node that stays")
		c.setCannotLeave(1)
		c.restart(3, 1<<30)
		time.Sleep(time.Minute)
		require.Equal(t, []string{"n1: clean-up in progress: still a member of the metadata store"}, c.node(2).rebalancer.Status(t.Context()).Waiting)
		c.setCannotLeave(0)
		c.awaitChange()
		require.Empty(t, c.node(1).Hints.Backlogs())
		c.setIdle(false)
		time.Sleep(time.Minute)
		c.requirePreloaded(200)
	})
}

// divergentKey picks a key that the given node does not own, and stores a version of it on only one
// owner. It returns the key and the high 64 bits of its token.
func (c *cluster) divergentKey(to uint64) (key []byte, slot uint64) {
	view, release := c.node(to).rebalancer.View()
	defer release()
	for i := 0; ; i++ {
		key = fmt.Appendf(nil, "foreign %d", i)
		replicas := view.Replicas(ring.TokenOf(key))
		if slices.ContainsFunc(replicas, func(s ring.Replica) bool { return s.Node == to }) {
			continue
		}
		_, err := c.node(replicas[0].Node).Data.Merge(key, core.Record{{Dot: c.uniqueDot()}}, core.SyncNow)
		require.NoError(c.t, err)
		return key, ring.TokenOf(key).Hi
	}
}

// TestLeaveRepairsDirtySlotsFirst checks that a node leaves only after its dirty slots are
// repaired, and that it meanwhile refuses writes and hints, which could add more.
func TestLeaveRepairsDirtySlotsFirst(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 1, 4)
		defer c.stop()
		c.join("n4")
		c.awaitChange()
		c.setIdle(true)
		key, slot := c.divergentKey(1)
		n := c.node(1)
		require.NoError(t, n.dirtySet.Mark(slot))
		c.change(&api.Change{Kind: "leave", Node: "n1"})
		time.Sleep(time.Minute)
		const want = "n1: clean-up in progress: waiting for dirty ranges to be repaired, which needs all of their owners"
		require.Equal(t, []string{want}, c.node(2).rebalancer.Status(t.Context()).Waiting)
		_, err := n.co.Put(t.Context(), key, distrib.Value{}, quorum.WriteOptions{})
		require.ErrorIs(t, err, core.ErrRefused)
		_, err = n.Merge(t.Context(), 1, &core.MergeRequest{Key: key, HintFor: 2})
		require.ErrorIs(t, err, core.ErrRefused)
		c.setIdle(false)
		c.awaitChange()
		require.Len(t, c.requirePlaced(key), 1)
	})
}

// TestCanLeaveIsCheckedAfterHints makes CanLeave fail during the last delivery of hints, as it does
// if the store turns out to be corrupt then.
func TestCanLeaveIsCheckedAfterHints(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 1, 4)
		defer c.stop()
		c.join("n4")
		c.awaitChange()
		c.setIdle(true)
		_, err := c.node(1).Hints.Merge(&core.MergeRequest{Key: []byte("k"), Record: concurrentWrite(1), HintFor: 2})
		require.NoError(t, err)
		c.beforeMergePage.Store(new(func() { c.setCannotLeave(1) }))
		c.change(&api.Change{Kind: "leave", Node: "n1"})
		time.Sleep(time.Minute)
		require.Empty(t, c.node(1).Hints.Backlogs())
		require.Len(t, c.node(2).rebalancer.Status(t.Context()).Waiting, 1)
		c.setCannotLeave(0)
		c.awaitChange()
	})
}

// TestWriteStoredOnlyAsHint checks that a write reaches all owners even if only one fallback node
// knows of it, and even if another owner is down during the delivery.
func TestWriteStoredOnlyAsHint(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 1, 4)
		defer c.stop()
		c.join("n4")
		c.awaitChange()
		key, _ := c.divergentKey(1)
		n := c.node(1)
		owners := n.rebalancer.views.current.Load().view.Replicas(ring.TokenOf(key))
		deliver := func(number uint64) {
			_, err := n.Hints.Merge(&core.MergeRequest{Key: key, Record: concurrentWrite(number), HintFor: owners[1].Node})
			require.NoError(t, err)
			time.Sleep(time.Minute)
			require.Empty(t, n.Hints.Backlogs())
		}
		deliver(1)
		held, err := c.node(owners[2].Node).Data.Read(key)
		require.NoError(t, err)
		require.Len(t, held, 1, "an owner other than the target must receive the hint")

		c.kill(owners[2].Node)
		deliver(2)
		c.restart(owners[2].Node, 1<<30)
		time.Sleep(time.Minute)
		require.Len(t, c.requirePlaced(key), 3, "want the hinted writes and the version that only one owner had")
	})
}

// TestRepairAfterDeadNodeRemoval checks that removing a dead node triggers the repair of
// differences that only that node may have known about.
func TestRepairAfterDeadNodeRemoval(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 1, 4)
		defer c.stop()
		c.join("n4")
		c.awaitChange()
		key, _ := c.divergentKey(2)
		c.kill(2)
		time.Sleep(2 * detectionDelay)
		c.change(&api.Change{Kind: "leave", Node: "n2"})
		c.awaitChange()
		require.Len(t, c.requirePlaced(key), 1)
	})
}

// TestLateWritesToOldOwners checks two writes that reach an old owner after streaming. The verify
// stage must copy one that arrives before the switch, and the clean-up stage must hand off one that
// arrives after it.
func TestLateWritesToOldOwners(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 1, 4)
		defer c.stop()
		c.preload(50)
		c.join("n4")
		c.awaitStage(core.StageStream)
		for !c.node(4).rebalancer.report().Done {
			time.Sleep(time.Millisecond)
		}
		view, release := c.node(1).rebalancer.View()
		release()
		late := func(name string, e ring.ConfigSet) (key []byte) {
			for i := 0; ; i++ {
				key = fmt.Appendf(nil, "%s %d", name, i)
				replicas := view.Replicas(ring.TokenOf(key))
				at := slices.IndexFunc(replicas, func(s ring.Replica) bool { return s.Configs == e })
				if len(replicas) == 3 || at < 0 {
					continue
				}
				_, err := c.node(replicas[at].Node).Data.Merge(key, core.Record{{Dot: c.uniqueDot()}}, core.SyncNow)
				require.NoError(t, err)
				return key
			}
		}
		stays := late("stays", ring.BothConfigs)
		c.awaitStage(core.StageSwitch)
		held, err := c.node(4).Data.Read(stays)
		require.NoError(t, err)
		require.Len(t, held, 1, "the new owner must have the write before reads switch to it")
		goes := late("goes", ring.Outgoing)
		c.awaitChange()
		require.Len(t, c.requirePlaced(stays), 1)
		require.Len(t, c.requirePlaced(goes), 1)
	})
}

// TestHandoffIsDurableBeforeRemoval checks that unowned data is durable on its owners before the
// node deletes its copy.
func TestHandoffIsDurableBeforeRemoval(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 1, 4)
		defer c.stop()
		c.join("n4")
		c.awaitChange()
		view, release := c.node(1).rebalancer.View()
		release()
		key := keyOf(0)
		for i := 1; slices.ContainsFunc(view.Replicas(ring.TokenOf(key)), func(s ring.Replica) bool { return s.Node == 1 }); i++ {
			key = keyOf(i)
		}
		n := c.node(1)
		_, err := n.Data.Merge(key, core.Record{{Dot: c.uniqueDot()}}, core.SyncNow)
		require.NoError(t, err)
		require.NoError(t, n.rebalancer.dropUnowned(t.Context()))
		held, err := n.Data.Read(key)
		require.NoError(t, err)
		require.Empty(t, held)
		for id := uint64(2); id <= 4; id++ {
			c.kill(id)
		}
		for id := uint64(2); id <= 4; id++ {
			c.restart(id, 0)
		}
		require.Len(t, c.requirePlaced(key), 1)
	})
}

// TestDeliveredHintIsDurable checks that a delivered hint survives a crash of its target. The
// sender deletes the hint after delivery.
func TestDeliveredHintIsDurable(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 1, 3)
		defer c.stop()
		record := core.Record{{Dot: c.uniqueDot(), Value: distrib.Value{Data: []byte("kept")}}}
		require.NoError(t, c.node(1).rebalancer.Deliver(t.Context(), 2, []core.PageEntry{{Key: keyOf(0), Record: record}}))
		c.kill(2)
		c.restart(2, 0)
		held, err := c.node(2).Data.Read(keyOf(0))
		require.NoError(t, err)
		require.Len(t, held, 1)
	})
}

// TestPlanSizeCacheIsBounded checks that the cache ignores plans for old epochs and limits the
// number for the current one.
func TestPlanSizeCacheIsBounded(t *testing.T) {
	var p planSizeCache
	for epoch := uint64(1); epoch < 10; epoch++ {
		for i := range int64(100) {
			p.add(&Plan{ID: fmt.Sprintf("%d-%d", epoch, i), Epoch: epoch}, i)
			require.Contains(t, p.bytes, fmt.Sprintf("%d-%d", epoch, i))
		}
		p.add(&Plan{ID: "old", Epoch: epoch - 1}, 1)
		require.NotContains(t, p.bytes, "old")
		require.LessOrEqual(t, len(p.bytes), maxCachedPlans)
	}
}

// TestRemovalBlocksStage checks that a change does not start streaming while a node is still
// deleting a range that the change may assign to it again.
func TestRemovalBlocksStage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 1, 4)
		defer c.stop()
		c.preload(50)
		p := c.join("n4")
		c.awaitStage(core.StageVerify)
		gate := make(chan struct{})
		c.setGate(gate)
		_, err := c.node(1).rebalancer.Abort(t.Context(), &api.AbortRequest{Id: p.Id})
		require.NoError(t, err)
		time.Sleep(time.Minute)
		c.join("n4")
		time.Sleep(time.Minute)
		require.Equal(t, core.StageWriteBoth, c.topology().Change.Stage)
		require.Contains(t, c.node(1).rebalancer.Status(t.Context()).Waiting[0], "n4: operations from epoch")
		c.setGate(nil)
		close(gate)
		c.awaitChange()
		c.requirePreloaded(50)
	})
}

// TestSwitchWaitsForRebuild checks that reads do not switch to a node that is still rebuilding.
func TestSwitchWaitsForRebuild(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 1, 4)
		defer c.stop()
		c.setRebuilding(4)
		c.join("n4")
		time.Sleep(time.Minute)
		require.Equal(t, core.StageVerify, c.topology().Change.Stage)
		require.Contains(t, c.node(1).rebalancer.Status(t.Context()).Waiting[0], "n4: 304 of 304 ranges done: node is still rebuilding")
		c.setRebuilding(0)
		c.awaitChange()
		require.Len(t, c.topology().Members, 4)
	})
}

// TestLossAfterStream checks that a new owner that loses its store after the stream stage copies
// the registers again before it serves reads.
func TestLossAfterStream(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 1, 4)
		defer c.stop()
		ballot := register.Ballot{Epoch: 1, Time: 1, Node: 1, Incarnation: 1}
		state := register.State{Promised: ballot, Accepted: ballot}
		registers := func(id uint64) int {
			page, err := c.node(id).Data.Keys(&core.KeysRequest{Last: math.MaxUint64, Limit: 99, Bytes: 1 << 20, Content: core.ListRegisters})
			require.NoError(t, err)
			return len(page.Entries)
		}
		for id := uint64(1); id <= 3; id++ {
			for i := range 50 {
				require.NoError(t, c.node(id).Data.Copier.AdoptPage([]core.PageEntry{{Key: keyOf(i), Register: register.AppendState(nil, &state)}}))
			}
		}
		c.setRebuilding(4)
		c.join("n4")
		time.Sleep(time.Minute)
		require.Equal(t, core.StageVerify, c.topology().Change.Stage)
		given := registers(4)
		require.NotZero(t, given)
		c.kill(4)
		c.node(4).store = storetest.NewMem()
		c.restart(4, 0)
		c.awaitChange()
		require.Len(t, c.topology().Members, 4)
		require.Equal(t, given, registers(4))
	})
}

// TestStreamWaitsForRebuildingSource checks that a new owner gets the registers that an emptied old
// owner restores during the change. The other owner that had them may be the one that is replaced.
func TestStreamWaitsForRebuildingSource(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 1, 4)
		defer c.stop()
		c.setRebuilding(2)
		c.change(&api.Change{Kind: string(Replace), Node: "n1", Replacement: "n4"})
		time.Sleep(time.Minute)
		ballot := register.Ballot{Epoch: 1, Time: 1, Node: 1, Incarnation: 1}
		state := register.AppendState(nil, &register.State{Promised: ballot, Accepted: ballot})
		require.NoError(t, c.node(2).Data.Copier.AdoptPage([]core.PageEntry{{Key: keyOf(0), Register: state}}))
		c.setRebuilding(0)
		c.awaitChange()
		page, err := c.node(4).Data.Keys(&core.KeysRequest{Last: math.MaxUint64, Limit: 99, Bytes: 1 << 20, Content: core.ListRegisters})
		require.NoError(t, err)
		require.Len(t, page.Entries, 1)
	})
}

// TestCommitAtAnotherNode checks that any node can commit a plan, that a retry succeeds, and that
// stale or invalid plan IDs are rejected.
func TestCommitAtAnotherNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 1, 4)
		defer c.stop()
		c.preload(50)
		p, err := c.node(1).rebalancer.Plan(t.Context(), &api.PlanRequest{Changes: []*api.Change{{Kind: "join", Node: "n4"}}})
		require.NoError(t, err)
		c.node(3).rebalancer.opts.Node = needsDeadNodes{c.node(3)}
		_, err = c.node(3).rebalancer.Commit(t.Context(), &api.CommitRequest{Id: p.Id})
		require.ErrorContains(t, err, "a rebuild has begun")
		first, err := c.node(2).rebalancer.Commit(t.Context(), &api.CommitRequest{Id: p.Id})
		require.NoError(t, err)
		require.EqualValues(t, p.Bytes, c.topology().Change.Bytes, "the committing node should measure the plan again")
		again, err := c.node(2).rebalancer.Commit(t.Context(), &api.CommitRequest{Id: p.Id})
		require.NoError(t, err)
		require.GreaterOrEqual(t, again.Epoch, first.Epoch)
		c.awaitChange()
		for _, id := range []string{"", "x", "1-grow:n4-0", p.Id, fmt.Sprintf("%d-join:n4-00000000", c.topology().Epoch)} {
			_, err := c.node(2).rebalancer.Commit(t.Context(), &api.CommitRequest{Id: id})
			require.Error(t, err, "%q", id)
		}
	})
}

// TestJoinRelievesFullDisks joins a node to full members, each of which has missed some writes.
func TestJoinRelievesFullDisks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 1, 4)
		defer c.stop()
		const keys = 30
		for id := uint64(1); id <= 3; id++ {
			for i := range keys {
				if uint64(i%3+1) != id {
					_, err := c.node(id).Data.Merge(keyOf(i), concurrentWrite(1), core.SyncNow)
					require.NoError(t, err)
				}
			}
			c.node(id).diskFull.Store(true)
		}
		c.join("n4")
		c.awaitChange()
		requireCopies := func(least int) {
			for i := range keys {
				owners, copies := c.node(4).rebalancer.views.current.Load().view.ReadRing().IDs(ring.TokenOf(keyOf(i))), 0
				for _, id := range owners {
					record, err := c.node(id).Data.Read(keyOf(i))
					require.NoError(t, err)
					copies += len(record)
				}
				if slices.Contains(owners, 4) {
					require.GreaterOrEqual(t, copies, least, "key %d", i)
				}
			}
		}
		requireCopies(2)
		for _, n := range c.nodes {
			n.diskFull.Store(false)
		}
		time.Sleep(time.Minute)
		requireCopies(3)
	})
}

func TestHandOffKeepsRecordThatNoOwnerTakes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 1, 3)
		defer c.stop()
		n, changing := c.node(1), c.topology()
		changing.Change = &core.Change{Next: changing.Members}
		_, err := n.Data.Merge(keyOf(0), concurrentWrite(1), core.SyncNow)
		require.NoError(t, err)
		c.node(2).diskFull.Store(true)
		require.ErrorIs(t, n.rebalancer.handOff(t.Context(), changing, []uint64{2}, 0, math.MaxUint64), core.ErrDiskFull)
		record, err := n.Data.Read(keyOf(0))
		require.NoError(t, err)
		require.Len(t, record, 1)
	})
}
