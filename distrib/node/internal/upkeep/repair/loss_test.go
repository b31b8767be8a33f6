package repair

import (
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/node/internal/local/recovery"
	"github.com/cambiumdb/cambium/distrib/node/internal/upkeep/topology"
)

// TestDiskLostDuringForcedRecovery empties n1 while a forced recovery removes n3. Together they may
// have granted a lock that n2 has missed, and the operator has accepted only the loss of n3.
func TestDiskLostDuringForcedRecovery(t *testing.T) {
	c, ctx := newCluster(t, 3), t.Context()
	forced, err := topology.ForceRecovery(c.topology, []uint64{3}, 2, time.Now())
	require.NoError(t, err)
	c.publish(forced)
	s := c.startAfterLoss(1)

	require.ErrorContains(t, s.copyRegisters(ctx), "too few owners")
	s.checkLoss(ctx)
	require.NotZero(t, s.LostRanges())

	s.lossAccepted = true // the operator repeats the recovery
	s.checkLoss(ctx)
	require.NoError(t, s.copyRegisters(ctx))
}

// TestDiskLostDuringAcceptedRebuild empties n2 before n1 has rebuilt after an accepted loss. The
// two may have granted a lock that n3 has missed.
func TestDiskLostDuringAcceptedRebuild(t *testing.T) {
	c, ctx := newCluster(t, 3), t.Context()
	s1 := c.startAfterLoss(1)
	s1.lossAccepted = true
	s1.checkLoss(ctx)
	s2 := c.startAfterLoss(2)
	s2.checkLoss(ctx)
	require.NotZero(t, s2.LostRanges())
	require.ErrorContains(t, s1.copyRegisters(ctx), "too few owners")
	require.ErrorContains(t, s2.copyRegisters(ctx), "too few owners")

	s2.lossAccepted = true
	s2.checkLoss(ctx)
	require.NoError(t, errors.Join(s1.copyRegisters(ctx), s2.copyRegisters(ctx)))
}

func TestBlockedOwner(t *testing.T) {
	for _, c := range []struct {
		first   recovery.Owner
		others  uint64 // complete owners, besides a dead one
		blocked bool
	}{
		{recovery.Owner{}, 1, false},
		{recovery.Owner{Records: recovery.Partial}, 3, true},
		{recovery.Owner{Registers: recovery.Unverified}, 1, true},
		{recovery.Owner{Registers: recovery.Unverified}, 3, false},
	} {
		const dead = 9
		owners := []uint64{dead, 1}
		y := recovery.Survey{1: c.first}
		for i := range c.others {
			owners = append(owners, 2+i)
			y[2+i] = recovery.Owner{}
		}
		_, blocked := blockedOwner(owners, y)
		require.Equal(t, c.blocked, blocked, "%+v", c)
	}
}
