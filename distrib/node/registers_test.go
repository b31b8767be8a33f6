package node

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/register"
	"github.com/cambiumdb/cambium/distrib/node/internal/coord/linear"
	"github.com/cambiumdb/cambium/distrib/node/internal/local/recovery"
	"github.com/cambiumdb/cambium/internal/testing/testenv"
)

// operate runs one linearizable operation on a node.
func (c *testCluster) operate(name, key string, op register.Operation) (*linear.Result, error) {
	ctx, cancel := context.WithTimeout(c.t.Context(), time.Second)
	defer cancel()
	return c.nodes[name].server.Linear.Operate(ctx, []byte(key), op)
}

// result retries a linearizable operation until it succeeds.
func (c *testCluster) result(name, key string, op register.Operation) (r *linear.Result) {
	c.t.Helper()
	c.eventually(fmt.Sprintf("an operation on %s succeeds", key), func() bool {
		var err error
		if r, err = c.operate(name, key, op); err != nil {
			c.t.Log(err)
		}
		return err == nil
	})
	return r
}

// linear is like result, but returns only the values.
func (c *testCluster) linear(name, key string, op register.Operation) (list []string) {
	c.t.Helper()
	for _, s := range c.result(name, key, op).Record {
		list = append(list, string(s.Value.Data))
	}
	return list
}

func swap(n byte, expect, value string) register.Operation {
	o := register.Operation{ID: distrib.OpID{1, n}, Kind: register.Put, If: register.IfValue, Expect: []byte(expect), Value: distrib.Value{Data: []byte(value)}}
	if expect == "" {
		o.If = register.IfAbsent
	}
	return o
}

// awaitRegisters waits until every node is a full acceptor. That needs its records too.
func (c *testCluster) awaitRegisters() {
	c.t.Helper()
	c.eventually("all nodes have restored their registers", func() bool {
		for _, n := range c.nodes {
			if n.server.Recovery.State().RejoinEpoch != 0 || n.server.Recovery.State().Rebuild == recovery.RebuildFromAll {
				return false
			}
		}
		return true
	})
}

// TestRegisters runs linearizable operations on every node, and checks that a crashed node keeps
// its acceptor state.
func TestRegisters(t *testing.T) {
	t.Parallel()
	c := newTestCluster(t, 3)
	c.awaitRegisters()
	require.Equal(t, []string{"a"}, c.linear("n1", "k", swap(1, "", "a")))
	require.Equal(t, []string{"b"}, c.linear("n2", "k", swap(2, "a", "b")))
	require.Equal(t, register.Mismatch, c.result("n3", "k", swap(3, "a", "c")).Verdict)
	c.eventually("all replicas have the decided value", func() bool { return c.holds("n1", "k", "b") && c.holds("n2", "k", "b") && c.holds("n3", "k", "b") })
	c.crash("n3")
	require.Equal(t, []string{"c"}, c.linear("n1", "k", swap(4, "b", "c")))
	n3 := c.start("n3")
	require.Zero(t, n3.server.Recovery.State().RejoinEpoch, "a crash must not lose acceptor state")
	require.Equal(t, []string{"d"}, c.linear("n3", "k", swap(5, "c", "d")))
	c.crash("n1")
	require.Equal(t, []string{"d"}, c.linear("n2", "k", register.Operation{}))

	// A node that has its records but not its registers must not count towards a quorum read.
	c.eventually("n3 has rebuilt its records", n3.server.Rebuilt)
	require.NoError(t, n3.server.Recovery.Rejoin(n3.view().Topology.Epoch))
	for q, want := range map[core.AcceptorQuery]error{core.AcceptorIgnored: nil, core.AcceptorWanted: nil, core.AcceptorRequired: core.ErrRefused} {
		_, err := n3.server.Handler.Read(t.Context(), &core.ReadRequest{Key: []byte("k"), Acceptor: q})
		require.ErrorIs(t, err, want)
		_, err = n3.server.Handler.Keys(t.Context(), &core.KeysRequest{Limit: 1, Content: core.ListRecords, Source: core.FromReadable, Acceptor: q})
		require.ErrorIs(t, err, want)
	}
}

// TestReplacedNodeForgetsNothing has two nodes accept a value. One then loses its store, and the
// other becomes unreachable. The two reachable nodes form a majority without the value, and must
// not report the key as absent.
func TestReplacedNodeForgetsNothing(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	c := newTestCluster(t, 3)
	c.awaitRegisters()
	c.eventually("etcd has three members", func() bool { return len(c.nodes["n2"].view().Topology.MetadataEndpoints) == 3 })
	c.nodes["n2"].faults.Set([]string{"n1", "n3"}, []string{"n1", "n3"}, 0)
	require.Equal(t, []string{"a"}, c.linear("n1", "k", swap(1, "", "a")))
	c.nodes["n1"].faults.Set([]string{"n2", "n3"}, []string{"n2", "n3"}, 0)
	c.nodes["n2"].faults.Set(nil, nil, 0)

	c.crash("n3")
	require.NoError(t, os.RemoveAll(filepath.Join(c.dir, "n3")))
	n3 := c.start("n3")
	require.NotZero(t, n3.server.Recovery.State().RejoinEpoch)
	for range 3 {
		r, err := c.operate("n2", "k", register.Operation{})
		require.Error(t, err, "%v", r)
	}
	require.NotZero(t, n3.server.Recovery.State().RejoinEpoch, "n3 must wait for n1")

	c.nodes["n1"].faults.Set(nil, nil, 0)
	require.Equal(t, []string{"a"}, c.linear("n2", "k", register.Operation{}))
	c.awaitRegisters()
	c.crash("n1")
	require.Equal(t, []string{"b"}, c.linear("n2", "k", swap(2, "a", "b")), "n3 must have copied the value")
	require.Greater(t, c.nodes["n2"].view().Topology.Epoch, uint64(3), "n3 must have started a new epoch")
}

// TestOldestEpochIsSent checks that a node sends the epoch of its oldest in-flight operation, so
// that peers can reject stale requests.
func TestOldestEpochIsSent(t *testing.T) {
	t.Parallel()
	c := newTestCluster(t, 1)
	c.awaitRegisters()
	n := c.nodes["n1"]
	was := n.view().Topology.Epoch
	_, release := n.server.Rebalancer.View()
	require.NoError(t, n.server.UpdateTopology(t.Context(), func(t *core.Topology) *core.Topology {
		next := *t
		next.Epoch++
		return &next
	}))
	require.Greater(t, n.view().Topology.Epoch, was)
	require.Equal(t, was, n.server.OldestEpoch())
	release()
	c.eventually("the old view is released", func() bool { return n.server.OldestEpoch() == n.view().Topology.Epoch })
}
