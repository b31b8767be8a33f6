package topology

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/node/internal/coord/quorum"
)

// growing returns a cluster whose only member has data. The other nodes have asked to join it.
func growing(nodes int) *core.Topology {
	t := Bootstrap("c", nil, 3, nil, core.Member{Name: "n1", Weight: 1})
	for i := 2; i <= nodes; i++ {
		t = AddNode(t, core.Member{Name: fmt.Sprint("n", i), Weight: 1, AutoJoin: true})
	}
	return t
}

func TestAddNode(t *testing.T) {
	forming := AddNode(growing(1), core.Member{Name: "n2", Weight: 1})
	require.Equal(t, "n1 n2", joinNames(forming.Members), "a cluster without data has nothing to copy")

	require.Equal(t, "n1", joinNames(growing(2).Members))
	require.True(t, WillAutoJoin(growing(2), 2))

	full := AddNode(AddNode(forming, core.Member{Name: "n3", Weight: 1}), core.Member{Name: "n4", Weight: 1, AutoJoin: true})
	require.Equal(t, "n4", joinNames(full.Joining))
	require.False(t, full.Joining[0].AutoJoin)
}

func TestAbortedAutoJoinIsNotRestarted(t *testing.T) {
	plan, err := NewPlan(growing(3), []Change{{Kind: Join, Node: "n2"}}, func(uint64) bool { return false })
	require.NoError(t, err)
	during := plan.Commit(2)
	aborted, err := Abort(during, plan.ID)
	require.NoError(t, err)
	require.False(t, WillAutoJoin(aborted, 2))
	require.True(t, WillAutoJoin(aborted, 3))
	require.True(t, WillAutoJoin(during, 2), "Abort must not modify its argument")
}

func TestAutoJoinWhileNodesAreDown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newClusterOf(t, 1, growing(3))
		defer c.stop()
		step := func(id uint64) { require.NoError(t, c.node(id).rebalancer.AutoJoin(t.Context())) }
		step(2)
		c.kill(2)
		time.Sleep(time.Minute)
		require.NotNil(t, c.topology().Change)
		step(1)
		require.Nil(t, c.topology().Change, "the join of a node that is down is aborted")
		_, err := c.node(1).co.Put(t.Context(), keyOf(0), distrib.Value{Data: []byte("v")}, quorum.WriteOptions{})
		require.NoError(t, err)

		c.restart(2, -1)
		time.Sleep(time.Minute)
		step(2)
		c.awaitChange()
		require.Equal(t, "n1 n2", joinNames(c.topology().Members))

		c.kill(2)
		replace := &api.PlanRequest{Changes: []*api.Change{{Kind: string(Replace), Node: "n2", Replacement: "n3"}}}
		_, err = c.node(1).rebalancer.Plan(t.Context(), replace)
		require.ErrorContains(t, err, "n2 does not answer, but is not considered down yet")
		time.Sleep(time.Minute)
		step(3)
		require.Nil(t, c.topology().Change, "a join would wait for n2, and block its replacement")
		_, err = c.node(1).rebalancer.Plan(t.Context(), replace)
		require.NoError(t, err)
	})
}

// TestAutoJoin lets three nodes wait for the two free places of a cluster.
func TestAutoJoin(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newClusterOf(t, 1, growing(4))
		defer c.stop()
		const keys = 20
		for i := range keys {
			_, err := c.node(1).co.Put(t.Context(), keyOf(i), distrib.Value{Data: []byte("v")}, quorum.WriteOptions{})
			require.NoError(t, err)
		}
		for _, want := range []string{"n1 n2", "n1 n2 n3", "n1 n2 n3"} {
			for id := uint64(1); id <= 4; id++ {
				_ = c.node(id).rebalancer.AutoJoin(t.Context()) // fails on a node that has not seen the other's change yet
			}
			c.awaitChange()
			require.Equal(t, want, joinNames(c.topology().Members))
			c.requirePreloaded(keys)
		}
		require.False(t, WillAutoJoin(c.topology(), 4))
	})
}
