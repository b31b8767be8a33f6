package service

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/flow/admission"
)

func TestAppliedSwapForcesOnlyItsOwnValue(t *testing.T) {
	cl := newCluster(t, 3, Limits{})
	defer cl.exhaustMemory(t)()
	respond := func(writer string) (*api.Failure, int) {
		current := &api.GetResponse{Siblings: []*api.Sibling{{OpId: []byte(writer), Value: make([]byte, 1<<20)}}}
		c := &call{server: cl.server}
		swap := &api.CompareAndSwapResponse{Swapped: true, OpId: []byte("own"), Current: current}
		c.response.Result = &api.SessionResponse_CompareAndSwap{CompareAndSwap: swap}
		memory := cl.server.opts.Memory.Reservation()
		defer memory.Release()
		c.reserveResponse(&memory)
		return c.response.GetFailure(), memory.Bytes()
	}
	f, _ := respond("own")
	require.Nil(t, f)
	f, reserved := respond("later")
	require.Equal(t, api.Failure_UNKNOWN, f.GetOutcome())
	require.Zero(t, reserved)
}

func TestBatchMismatchesNeedMemory(t *testing.T) {
	budget := admission.NewBudget(1 << 20)
	others, own := budget.Reservation(), budget.Reservation()
	others.Force(1 << 20)
	b, admitted := &batchMemory{memory: &own}, 0
	for range api.MaxBatchKeys {
		if b.admits(&api.GetResponse{Context: make([]byte, 1<<10)}) {
			admitted++
		}
	}
	require.InDelta(t, admission.LargeBytes>>10, admitted, 10)
}
