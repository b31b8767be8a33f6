package server

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/core"
	"github.com/cambiumdb/cambium/distrib/internal/recovery"
	"github.com/cambiumdb/cambium/distrib/internal/topology"
)

// completePeers is a network of nodes that have all of their data.
type completePeers struct{ slowNetwork }

func (completePeers) Stage(_ context.Context, _ string, r *api.StageRequest) (*api.StageResponse, error) {
	return &api.StageResponse{Epoch: r.Epoch, OldestEpoch: r.Epoch}, nil
}

func (emptyReplicas) Keys(context.Context, uint64, *core.KeysRequest) ([]core.KeyDots, error) {
	return nil, nil
}

// TestDiskLostDuringForcedRecovery empties n1 while a forced recovery removes n3. Together they may
// have granted a lock that n2 has missed, and the operator has accepted only the loss of n3.
func TestDiskLostDuringForcedRecovery(t *testing.T) {
	s, ctx := connectedServer(t, n1, completePeers{}), t.Context()
	s.background = emptyReplicas{}
	forced, err := topology.ForceRecovery(threeNodes(), []uint64{3}, n2.ID, time.Now())
	require.NoError(t, err)
	s.started.Store(true)
	s.loss.Store(&recovery.Loss{})
	require.NoError(t, errors.Join(s.setView(forced, 0), s.setRebuildState(recovery.RebuildFromAll), s.Registers.Rejoin(forced.Epoch)))

	require.ErrorContains(t, s.copyRegisters(ctx), "too few owners")
	s.checkLoss(ctx)
	require.NotZero(t, s.LostRanges())

	s.lossAccepted.Store(true) // the operator repeats the recovery
	s.checkLoss(ctx)
	require.NoError(t, s.copyRegisters(ctx))
}
