package service

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/base/version"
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

// A client that does not read the results of its transactions must leave memory for other clients.
func TestTransactionsUseShareOfSession(t *testing.T) {
	c := startCluster(t, 1, Limits{})
	c.server.opts.Node.Topology().Version = version.Transactions
	key := []byte("k")
	_, err := c.client.Put(t.Context(), &api.PutRequest{Key: key, Value: make([]byte, 400<<10), Level: level(api.Consistency_LINEARIZABLE)})
	require.NoError(t, err)
	s, err := c.client.Session(t.Context())
	require.NoError(t, err)
	reserved := func() int {
		bytes, _ := c.server.opts.Memory.Usage()
		return bytes
	}
	for id := range uint64(200) {
		read := &api.TxnRequest{Items: []*api.TxnItem{{Key: key}}}
		require.NoError(t, s.Send(&api.SessionRequest{Id: 1 + id, Op: &api.SessionRequest_Txn{Txn: read}}))
		time.Sleep(time.Millisecond)
		require.Less(t, reserved(), DefaultMemory/4*3)
	}
	require.Eventually(t, func() bool { return reserved() > DefaultMemory/3 }, time.Minute, time.Millisecond, "the share fills up")
	require.Less(t, reserved(), DefaultMemory/4*3)
}
