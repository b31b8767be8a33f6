package topology

import (
	"errors"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
)

// TestDeliverPageToSeveralOwners delivers a page whose keys have different owners. Node 3 owns only
// some of them.
func TestDeliverPageToSeveralOwners(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newClusterOf(t, 1, &core.Topology{ClusterID: "c", Epoch: 1, Replicas: 3, Members: members(1, 2, 3, 4, 5)})
		defer c.stop()
		c.setIdle(true)
		n := c.node(1)
		view, release := n.rebalancer.View()
		release()
		owns := func(id uint64, k core.PageEntry) bool {
			return slices.ContainsFunc(view.Replicas(ring.TokenOf(k.Key)), func(o ring.Replica) bool { return o.Node == id })
		}
		var page, ofTarget []core.PageEntry
		for i := range 50 {
			k := core.PageEntry{Key: keyOf(i), Record: concurrentWrite(1)}
			page = append(page, k)
			if owns(3, k) {
				ofTarget = append(ofTarget, k)
			}
		}
		require.NoError(t, n.rebalancer.Deliver(t.Context(), 3, page))
		c.requirePreloaded(len(page))
		require.Zero(t, n.dirtySet.Count())

		c.kill(4)
		require.ErrorContains(t, n.rebalancer.Deliver(t.Context(), 3, page), "n4", "a key that the target does not own needs all owners")
		require.ErrorContains(t, n.rebalancer.Deliver(t.Context(), 0, ofTarget), "n4", "so does a key from a backup")
		require.NoError(t, n.rebalancer.Deliver(t.Context(), 3, ofTarget))
		for _, k := range ofTarget {
			token := ring.TokenOf(k.Key).Hi
			slots, ok := n.dirtySet.Next(token)
			require.Equal(t, owns(4, k), ok && slots.First <= token, "%s must be dirty if n4 has missed it", k.Key)
		}

		time.Sleep(time.Minute) // n4 is detected as down
		for _, k := range page {
			_, err := n.rebalancer.CheckDelivery(3, k.Key)
			blocked := errors.Is(err, ErrNodeDown)
			require.Equal(t, owns(4, k) && !owns(3, k), blocked, "%s", k.Key)
			require.Equal(t, blocked, n.rebalancer.Deliver(t.Context(), 3, []core.PageEntry{k}) != nil, "%s", k.Key)
		}
	})
}
