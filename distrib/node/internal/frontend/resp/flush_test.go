package resp

import (
	"context"
	"io"
	"log/slog"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/model/clockoffset"
	"github.com/cambiumdb/cambium/distrib/node/internal/frontend/service"
)

// singleNode is a cluster with one old key. Its hybrid clock has reached observed.
type singleNode struct {
	scriptedService
	Cluster  // nil, for the methods that concern other nodes
	table    FlushTable
	observed distrib.Timestamp
}

func (*singleNode) Nodes() (uint64, []uint64)  { return 1, nil }
func (*singleNode) Time() *clockoffset.Monitor { return clockoffset.Trusting(time.Now) }
func (n *singleNode) Tick() distrib.Timestamp {
	return max(n.observed, distrib.TimestampOf(time.Now()))
}

func (*singleNode) Scan(_ *api.ScanRequest, stream api.KV_ScanServer) error {
	return stream.Send(&api.ScanResponse{Entries: []*api.ScanEntry{{Key: []byte("k"), Siblings: []*api.Sibling{{Time: 1}}}}})
}

func TestUpdatesRunWhileFlushAwaitsFastClock(t *testing.T) {
	n := &singleNode{}
	o := Options{Service: n, Cluster: n, Flushes: &n.table, AllowFlush: true, Logger: slog.New(slog.DiscardHandler)}
	o.AdmitCommand = func(context.Context) (func(), error) { return func() {}, nil }
	withOptions(t, o, func(c *pipeClient) {
		n.observed = distrib.TimestampOf(time.Now().Add(50 * time.Second))
		_, err := io.WriteString(c, "FLUSHDB\n")
		require.NoError(c, err)
		time.Sleep(time.Second)
		updateErr := n.table.run("", time.Now().Add(time.Second), func(service.Cutoff) error { return nil })
		reply, err := c.replies.ReadString('\n')
		require.NoError(c, err)
		require.Equal(c, "+OK\r\n", reply)
		var cutoff service.Cutoff
		for _, f := range n.table.flushes {
			cutoff = max(cutoff, f.cutoff)
		}
		require.GreaterOrEqual(c, cutoff, service.Cutoff(n.observed))
		require.NoError(c, updateErr)
	})
}

// lateWrite changes its key before the first swap, as a committed transaction does.
type lateWrite struct {
	singleNode
	time distrib.Timestamp
}

func (n *lateWrite) CompareAndSwap(_ context.Context, q *api.CompareAndSwapRequest) (*api.CompareAndSwapResponse, error) {
	n.swaps = append(n.swaps, q)
	current := &api.GetResponse{Context: []byte("late"), Siblings: []*api.Sibling{{Time: uint64(n.time)}}}
	return &api.CompareAndSwapResponse{Swapped: string(q.GetExpectContext()) == "late", Current: current}, nil
}

func TestFlushDeletesLateWriteOnlyIfCovered(t *testing.T) {
	for offset, swaps := range map[time.Duration]int{-time.Second: 2, time.Second: 1} {
		n := &lateWrite{}
		o := Options{Service: n, Cluster: n, Flushes: &n.table, AllowFlush: true}
		o.AdmitCommand = func(context.Context) (func(), error) { return func() {}, nil }
		withOptions(t, o, func(c *pipeClient) {
			n.time = distrib.TimestampOf(time.Now().Add(offset))
			require.Equal(c, "+OK\r\n", c.do("FLUSHDB\n"))
		})
		require.Len(t, n.swaps, swaps)
	}
}
