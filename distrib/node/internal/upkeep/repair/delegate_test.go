package repair

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/storetest"
)

func (n *node) isDirty(token uint64) bool {
	r, ok := n.opts.Dirty.Next(token)
	return ok && r.First <= token
}

func TestDelegationKeepsMarks(t *testing.T) { require.Zero(t, marksLostInDelegation(t)) }

// marksLostInDelegation counts the sampled tokens that no node has marked after a delegation. One
// owner is down, and the others lose power.
func marksLostInDelegation(t *testing.T) (lost int) {
	c := newCluster(t, 6, 6)
	s := c.start(1)
	disks := map[uint64]*storetest.Mem{}
	for id := uint64(2); id <= 6; id++ {
		disks[id] = storetest.NewMem()
		c.startOn(id, memStore{disks[id]}).repairAllDirty(t.Context())
	}
	require.NoError(t, s.opts.Dirty.MarkRange(wholeRing))
	_, all := s.delegateDirty(t.Context())
	require.False(t, all)
	require.True(t, c.nodes[2].Pending())
	for id, disk := range disks {
		c.startOn(id, memStore{disk.Crash(0)})
	}
	for _, g := range s.placement().Segments() {
		for _, token := range []uint64{g.First.Hi, g.First.Hi/2 + g.Last.Hi/2, g.Last.Hi} {
			if !s.isDirty(token) && !c.nodes[g.Nodes[0]].isDirty(token) {
				lost++
			}
		}
		if !slices.Contains(g.Nodes, 1) {
			inside := &core.RangeHashesRequest{First: g.First.Hi + 1, Last: g.Last.Hi - 1, Delegate: 1}
			require.ErrorIs(t, s.AcceptDelegation(inside), core.ErrRefused)
		}
	}
	return lost
}

func TestManualRepairDelegates(t *testing.T) {
	c := newCluster(t, 6)
	for id := range uint64(6) {
		c.start(id + 1)
	}
	require.NoError(t, c.nodes[1].opts.Dirty.MarkRange(wholeRing))
	for id := range uint64(6) {
		n := c.nodes[id+1]
		require.NoError(t, n.Repair(t.Context(), &api.RepairRequest{}, func(*api.RepairProgress) error { return nil }))
	}
	var delegations int64
	for _, n := range c.nodes {
		require.Zero(t, n.opts.Dirty.Count())
		delegations += n.delegations.Load()
	}
	require.Positive(t, delegations)
}
