package server

import (
	"context"
	"errors"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/core"
	"github.com/cambiumdb/cambium/distrib/internal/recovery"
	"github.com/cambiumdb/cambium/distrib/internal/topology"
)

// someDown is a failure detector with a fixed set of nodes that are down.
type someDown struct {
	allUp
	down []uint64
}

func (g someDown) Liveness(id uint64) core.Liveness {
	if slices.Contains(g.down, id) {
		return core.Down
	}
	return core.Up
}

// emptyReplicas answers repairs for nodes that have no data.
type emptyReplicas struct{ core.Transport }

func (emptyReplicas) RangeHashes(context.Context, uint64, *core.RangeHashesRequest) ([]core.RangeHash, error) {
	return nil, nil
}

// TestRebuildNeedsAPeer checks that a crashed node cannot finish its rebuild while all other
// replicas are down. The rebuild completes when one returns, and the ranges stay dirty until the
// last one does.
func TestRebuildNeedsAPeer(t *testing.T) {
	s, ctx, mode := connectedServer(t, n1, slowNetwork{}), t.Context(), recovery.RebuildFromLive
	s.background = emptyReplicas{}
	require.NoError(t, s.setView(topology.AddNode(twoNodes(), core.Member{Name: "n3", Weight: 1}), 0))
	require.NoError(t, errors.Join(s.Rebalancer.Adopt(s.View().Topology), s.setRebuildState(mode), s.Dirty.MarkAll()))

	s.Gossip = someDown{down: []uint64{2, 3}}
	require.NoError(t, s.Repair(ctx, &api.RepairRequest{}, func(*api.RepairProgress) error {
		s.tryRebuild(ctx, mode) // a manual repair in progress must not hide the remaining ranges
		require.Equal(t, mode, s.RebuildState())
		return nil
	}))
	_, err := s.Handler.Read(ctx, &core.ReadRequest{Key: []byte("a")})
	require.ErrorIs(t, err, core.ErrRefused)

	s.Gossip = someDown{down: []uint64{3}}
	s.tryRebuild(ctx, mode)
	require.Equal(t, recovery.RebuildNone, s.RebuildState())
	require.Equal(t, 1<<16, s.Dirty.Count())

	s.Gossip = allUp{}
	s.repairDirty(ctx, wholeRing, recovery.RebuildNone)
	require.Zero(t, s.Dirty.Count())
}

// TestRebuildIgnoresDeadNode checks that the replacement of a dead node does not wait for that node
// to learn the topology. The change in turn waits for the rebuild.
func TestRebuildIgnoresDeadNode(t *testing.T) {
	s := connectedServer(t, n1, slowNetwork{})
	require.False(t, s.epochPropagated())
	next := twoNodes()
	next.Epoch++
	next.Change = &core.Change{Stage: core.StageVerify, Next: []core.Member{n1}, Dead: []uint64{n2.ID}}
	require.NoError(t, s.setView(next, 0))
	require.True(t, s.epochPropagated())
}
