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
	"github.com/cambiumdb/cambium/distrib/internal/core"
	"github.com/cambiumdb/cambium/distrib/internal/quorum"
	"github.com/cambiumdb/cambium/distrib/internal/register"
	"github.com/cambiumdb/cambium/distrib/internal/ring"
	"github.com/cambiumdb/cambium/distrib/internal/testing/storetest"
)

// until waits until the change is in a stage.
func (c *cluster) until(s core.Stage) {
	for c.topology().Change.Stage != s {
		time.Sleep(5 * time.Millisecond)
	}
}

// TestPowerFails: a node that loses power behind a stage, and all that was not durable, has what it was given.
func TestPowerFails(t *testing.T) {
	for _, s := range []core.Stage{core.StageStream, core.StageVerify, core.StageSwitch, core.StageCleanUp} {
		t.Run(string(s), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newCluster(t, 1, 4)
				defer c.stop()
				c.preload(200)
				p := c.join("n4")
				c.until(s)
				time.Sleep(300 * time.Millisecond)
				c.kill(4)
				time.Sleep(2 * suspicion)
				c.restart(4, 0)
				c.settled()
				c.requireMoved(p)
				c.requireEach(200)
			})
		})
	}
}

// TestTakeOver: another node goes on with a change whose owner is killed.
func TestTakeOver(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 1, 4)
		defer c.stop()
		c.preload(50)
		c.join("n4")
		c.until(core.StageStream)
		owner := c.topology().Change.Driver
		c.kill(owner)
		time.Sleep(5 * suspicion)
		at := c.topology()
		require.NotEqual(t, owner, at.Change.Driver)
		status := c.node(at.Change.Driver).mover.Status(t.Context())
		require.Contains(t, status.Waiting, nameOf(at, owner)+": it is down")
		require.Equal(t, []string{"join n4"}, status.Changes)
		c.restart(owner, 0)
		c.settled()
		require.Nil(t, c.node(1).mover.Status(t.Context()))
		c.requireEach(50)
	})
}

// TestOldOperationHoldsStage: as long as a write that goes to the old owners only is under way, nothing is given to the
// new ones, and it is there in the end.
func TestOldOperationHoldsStage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 1, 4)
		defer c.stop()
		c.preload(50)
		view, release := c.node(2).mover.View()
		require.True(t, view.Steady())
		c.join("n4")
		time.Sleep(time.Minute)
		require.Equal(t, core.StageWriteBoth, c.topology().Change.Stage)
		require.Equal(t, []string{"n2: operations of epoch 1 go on, the stage began with 2"}, c.node(3).mover.Status(t.Context()).Waiting)
		release()
		c.settled()

		view, release = c.node(2).mover.View()
		c.change(&api.Change{Kind: "leave", Node: "n4"})
		released, err := c.node(3).mover.Admit(1, c.topology().Epoch) // a request that is carried out
		require.NoError(t, err)
		release()
		time.Sleep(time.Minute)
		require.Equal(t, core.StageWriteBoth, c.topology().Change.Stage)
		released()
		c.settled()
		require.True(t, view.Steady())
	})
}

// TestDeliverWhileOwnersChange: what was kept for an owner goes to both ends, and later to the new one.
func TestDeliverWhileOwnersChange(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 1, 4)
		defer c.stop()
		c.join("n4")
		time.Sleep(600 * time.Millisecond) // all have heard of it
		c.meta.SetDown(true)               // it stands still
		view, release := c.node(1).mover.View()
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
		record := core.Record{{Dot: c.strange(), Value: distrib.Value{Data: []byte("kept")}}}
		require.NoError(t, c.node(1).mover.DeliverHint(t.Context(), lost, key, record))
		for _, s := range view.Replicas(ring.TokenOf(key)) {
			held, err := c.node(s.Node).own.Read(key)
			require.NoError(t, err)
			require.Len(t, held, 1, "node %d", s.Node)
		}
		release()
		c.meta.SetDown(false)
		c.settled()
		require.Len(t, c.requirePlaced(key), 1)
		record = core.Record{{Dot: c.strange(), Value: distrib.Value{Data: []byte("kept for long")}}}
		require.NoError(t, c.node(1).mover.DeliverHint(t.Context(), lost, key, record))
		require.Len(t, c.requirePlaced(key), 2)
	})
}

// TestHintsLeaveFirst: a node goes only once it has handed over what it keeps for others.
func TestHintsLeaveFirst(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 1, 4)
		defer c.stop()
		c.join("n4")
		c.settled()
		c.setIdle(true)
		c.kill(3)
		time.Sleep(2 * suspicion)
		for i := range 200 {
			_, err := c.node(1).co.Put(t.Context(), keyOf(i), distrib.Value{Data: []byte("v")}, quorum.WriteOptions{})
			require.NoError(t, err)
		}
		require.NotEmpty(t, c.node(1).hints.Backlogs())
		p, err := c.node(2).mover.Plan(t.Context(), &api.PlanRequest{Changes: []*api.Change{{Kind: "leave", Node: "n1"}}})
		require.NoError(t, err)
		require.Contains(t, p.Notes, "n3 is down: the change waits for it")
		_, err = c.node(1).mover.Commit(t.Context(), &api.CommitRequest{Id: p.Id})
		require.NoError(t, err)
		require.Equal(t, "n2", nameOf(c.topology(), c.topology().Change.Driver), "the owner stays")
		c.setSeat(1)
		c.restart(3, 1<<30)
		time.Sleep(time.Minute)
		require.Equal(t, []string{"n1: clean-up goes on: it keeps ring metadata"}, c.node(2).mover.Status(t.Context()).Waiting)
		c.setSeat(0)
		c.settled()
		require.Empty(t, c.node(1).hints.Backlogs())
		c.setIdle(false)
		time.Sleep(time.Minute)
		c.requireEach(200)
	})
}

// foreign is a key that a node does not own, of which one of its owners alone holds a version, and the token's slot.
func (c *cluster) foreign(to uint64) (key []byte, slot uint64) {
	view, release := c.node(to).mover.View()
	defer release()
	for i := 0; ; i++ {
		key = fmt.Appendf(nil, "foreign %d", i)
		seats := view.Replicas(ring.TokenOf(key))
		if slices.ContainsFunc(seats, func(s ring.Replica) bool { return s.Node == to }) {
			continue
		}
		_, err := c.node(seats[0].Node).own.Merge(key, core.Record{{Dot: c.strange()}}, core.SyncNow)
		require.NoError(c.t, err)
		return key, ring.TokenOf(key).Hi
	}
}

// TestDirtySlotsLeaveFirst: a node goes only once what it alone knows to differ between others was compared, and takes nothing on
// meanwhile that might leave more of that.
func TestDirtySlotsLeaveFirst(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 1, 4)
		defer c.stop()
		c.join("n4")
		c.settled()
		c.setIdle(true)
		key, slot := c.foreign(1)
		n := c.node(1)
		require.NoError(t, n.differ.Mark(slot))
		c.change(&api.Change{Kind: "leave", Node: "n1"})
		time.Sleep(time.Minute)
		require.Equal(t, []string{"n1: clean-up goes on: what may differ between others is compared first"}, c.node(2).mover.Status(t.Context()).Waiting)
		_, err := n.co.Put(t.Context(), key, distrib.Value{}, quorum.WriteOptions{})
		require.ErrorIs(t, err, core.ErrRefused)
		require.ErrorIs(t, n.Merge(t.Context(), 1, &core.MergeRequest{Key: key, HintFor: 2}), core.ErrRefused)
		c.setIdle(false)
		c.settled()
		require.Len(t, c.requirePlaced(key), 1)
	})
}

// TestOnlyAHint: a write that only who stands in for an owner has stored, and of which nobody else has heard, comes to all owners.
func TestOnlyAHint(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 1, 4)
		defer c.stop()
		c.join("n4")
		c.settled()
		key, _ := c.foreign(1)
		n := c.node(1)
		owner := n.mover.views.current.Load().view.Replicas(ring.TokenOf(key))[1].Node
		_, err := n.hints.Put(&core.PutRequest{Key: key, HintFor: owner})
		require.NoError(t, err)
		time.Sleep(time.Minute)
		require.Empty(t, n.hints.Backlogs())
		require.Len(t, c.requirePlaced(key), 2, "and what one owner alone held")
	})
}

// TestDeadKnewWhatDiffers: what only a node knew to differ between others is found when it was taken out as dead.
func TestDeadKnewWhatDiffers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 1, 4)
		defer c.stop()
		c.join("n4")
		c.settled()
		key, _ := c.foreign(2)
		c.kill(2)
		time.Sleep(2 * suspicion)
		c.change(&api.Change{Kind: "leave", Node: "n2"})
		c.settled()
		require.Len(t, c.requirePlaced(key), 1)
	})
}

// TestStragglers: what comes to an old owner late is found by the comparison as long as reads ask the old owners, and
// given to the new ones before it is removed.
func TestStragglers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 1, 4)
		defer c.stop()
		c.preload(50)
		c.join("n4")
		c.until(core.StageStream)
		for !c.node(4).mover.report().Done {
			time.Sleep(time.Millisecond)
		}
		view, release := c.node(1).mover.View()
		release()
		late := func(name string, e ring.ConfigSet) (key []byte) {
			for i := 0; ; i++ {
				key = fmt.Appendf(nil, "%s %d", name, i)
				seats := view.Replicas(ring.TokenOf(key))
				at := slices.IndexFunc(seats, func(s ring.Replica) bool { return s.Configs == e })
				if len(seats) == 3 || at < 0 {
					continue
				}
				_, err := c.node(seats[at].Node).own.Merge(key, core.Record{{Dot: c.strange()}}, core.SyncNow)
				require.NoError(t, err)
				return key
			}
		}
		stays := late("stays", ring.BothConfigs)
		c.until(core.StageSwitch)
		held, err := c.node(4).own.Read(stays)
		require.NoError(t, err)
		require.Len(t, held, 1, "before anybody reads it there")
		goes := late("goes", ring.Outgoing)
		c.settled()
		require.Len(t, c.requirePlaced(stays), 1)
		require.Len(t, c.requirePlaced(goes), 1)
	})
}

// TestRemovedIsDurable: what a node that does not own it gives to the owners is durable there before it removes it.
func TestRemovedIsDurable(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 1, 4)
		defer c.stop()
		c.join("n4")
		c.settled()
		view, release := c.node(1).mover.View()
		release()
		key := keyOf(0)
		for i := 1; slices.ContainsFunc(view.Replicas(ring.TokenOf(key)), func(s ring.Replica) bool { return s.Node == 1 }); i++ {
			key = keyOf(i)
		}
		n := c.node(1)
		_, err := n.own.Merge(key, core.Record{{Dot: c.strange()}}, core.SyncNow)
		require.NoError(t, err)
		require.NoError(t, n.mover.sweep(t.Context()))
		held, err := n.own.Read(key)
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

// TestDeliveredIsDurable: what was kept for a node is there after a crash of that node, since who kept it forgets it.
func TestDeliveredIsDurable(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 1, 3)
		defer c.stop()
		record := core.Record{{Dot: c.strange(), Value: distrib.Value{Data: []byte("kept")}}}
		require.NoError(t, c.node(1).mover.DeliverHint(t.Context(), 2, keyOf(0), record))
		c.kill(2)
		c.restart(2, 0)
		held, err := c.node(2).own.Read(keyOf(0))
		require.NoError(t, err)
		require.Len(t, held, 1)
	})
}

// TestPlansAreForgotten: those for an epoch that is gone are not kept, and of one epoch so many.
func TestPlansAreForgotten(t *testing.T) {
	var p plans
	for epoch := uint64(1); epoch < 10; epoch++ {
		for i := range int64(100) {
			p.keep(&Plan{ID: fmt.Sprintf("%d-%d", epoch, i), Epoch: epoch}, i)
			require.Contains(t, p.bytes, fmt.Sprintf("%d-%d", epoch, i))
		}
		p.keep(&Plan{ID: "old", Epoch: epoch - 1}, 1)
		require.NotContains(t, p.bytes, "old")
		require.LessOrEqual(t, len(p.bytes), plansKept)
	}
}

// TestRemovalHoldsStage: a change does not go on while a node removes what it may be given by it.
func TestRemovalHoldsStage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 1, 4)
		defer c.stop()
		c.preload(50)
		p := c.join("n4")
		c.until(core.StageVerify)
		gate := make(chan struct{})
		c.shut(gate)
		_, err := c.node(1).mover.Abort(t.Context(), &api.AbortRequest{Id: p.Id})
		require.NoError(t, err)
		time.Sleep(time.Minute)
		c.join("n4")
		time.Sleep(time.Minute)
		require.Equal(t, core.StageWriteBoth, c.topology().Change.Stage)
		require.Contains(t, c.node(1).mover.Status(t.Context()).Waiting[0], "n4: operations of epoch")
		c.shut(nil)
		close(gate)
		c.settled()
		c.requireEach(50)
	})
}

// TestReadsCountFirst: no read asks a node that may lack something.
func TestReadsCountFirst(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 1, 4)
		defer c.stop()
		c.setLacks(4)
		c.join("n4")
		time.Sleep(time.Minute)
		require.Equal(t, core.StageVerify, c.topology().Change.Stage)
		require.Contains(t, c.node(1).mover.Status(t.Context()).Waiting[0], "n4: 253 of 253 ranges: its reads do not count yet")
		c.setLacks(0)
		c.settled()
		require.Len(t, c.topology().Members, 4)
	})
}

// TestLossAfterStream: a new owner that loses its store when it had been given the registers is given them again before it counts.
func TestLossAfterStream(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 1, 4)
		defer c.stop()
		ballot := register.Ballot{Epoch: 1, Time: 1, Node: 1, Incarnation: 1}
		state := register.State{Promised: ballot, Accepted: ballot}
		registers := func(id uint64) int {
			list, err := c.node(id).own.Keys(&core.KeysRequest{Last: math.MaxUint64, Limit: 99, Bytes: 1 << 20, Registers: true})
			require.NoError(t, err)
			return len(list)
		}
		for id := uint64(1); id <= 3; id++ {
			for i := range 50 {
				_, err := c.node(id).own.Adopt(keyOf(i), register.AppendState(nil, &state))
				require.NoError(t, err)
			}
		}
		c.setLacks(4)
		c.join("n4")
		time.Sleep(time.Minute)
		require.Equal(t, core.StageVerify, c.topology().Change.Stage)
		given := registers(4)
		require.NotZero(t, given)
		c.kill(4)
		c.node(4).store = storetest.NewMem()
		c.restart(4, 0)
		c.setLacks(0)
		c.settled()
		require.Len(t, c.topology().Members, 4)
		require.Equal(t, given, registers(4))
	})
}

// TestRecallElsewhere: a plan can be committed at a node that did not make it, once.
func TestRecallElsewhere(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 1, 4)
		defer c.stop()
		c.preload(50)
		p, err := c.node(1).mover.Plan(t.Context(), &api.PlanRequest{Changes: []*api.Change{{Kind: "join", Node: "n4"}}})
		require.NoError(t, err)
		first, err := c.node(2).mover.Commit(t.Context(), &api.CommitRequest{Id: p.Id})
		require.NoError(t, err)
		require.EqualValues(t, p.Bytes, c.topology().Change.Bytes, "measured again")
		again, err := c.node(2).mover.Commit(t.Context(), &api.CommitRequest{Id: p.Id})
		require.NoError(t, err)
		require.GreaterOrEqual(t, again.Epoch, first.Epoch)
		c.settled()
		for _, id := range []string{"", "x", "1-grow:n4-0", p.Id, fmt.Sprintf("%d-join:n4-00000000", c.topology().Epoch)} {
			_, err := c.node(2).mover.Commit(t.Context(), &api.CommitRequest{Id: id})
			require.Error(t, err, "%q", id)
		}
	})
}
