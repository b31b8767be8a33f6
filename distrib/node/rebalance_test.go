package node

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
	"github.com/cambiumdb/cambium/distrib/internal/model/vclock"
	"github.com/cambiumdb/cambium/distrib/node/internal/peers/meta"
	"github.com/cambiumdb/cambium/internal/testing/testenv"
)

func (c *testCluster) cluster(name string) api.ClusterClient {
	conn, err := grpc.NewClient(c.nodes[name].Addr(), grpc.WithTransportCredentials(insecure.NewCredentials()))
	require.NoError(c.t, err)
	c.t.Cleanup(func() { _ = conn.Close() })
	return api.NewClusterClient(conn)
}

// members waits until a node sees no rebalance in progress, and returns the member names in its
// view.
func (c *testCluster) members(at string) (names []string) {
	c.eventually("the rebalance ends", func() bool {
		t := c.nodes[at].view().Topology
		return t.Change == nil
	})
	for _, m := range c.nodes[at].view().Topology.Members {
		names = append(names, m.Name)
	}
	return names
}

// change plans a topology change on one node and commits it on another.
func (c *testCluster) change(at, other string, changes ...*api.Change) (p *api.PlanResponse) {
	c.t.Helper()
	var committed *api.CommitResponse
	c.eventually("the change is committed", func() bool {
		var err error
		p, err = c.cluster(at).Plan(c.t.Context(), &api.PlanRequest{Changes: changes})
		require.NoError(c.t, err)
		committed, err = c.cluster(other).Commit(c.t.Context(), &api.CommitRequest{Id: p.Id})
		if status.Code(err) == codes.Aborted || strings.HasSuffix(status.Convert(err).Message(), "; plan again") {
			return false // a reaping round or a change of the etcd members has begun a new epoch
		}
		require.NoError(c.t, err)
		return true
	})
	c.eventually("the planning node has the new epoch", func() bool { return c.nodes[at].view().Topology.Epoch >= committed.Epoch })
	return p
}

// crashAndDetect crashes a node, and waits until the observer considers it down.
func (c *testCluster) crashAndDetect(name, observer string) {
	id := c.nodes[name].server.Self().ID
	c.crash(name)
	c.eventually(name+" is down", func() bool { return c.nodes[observer].server.Gossip.Liveness(id) == core.Down })
}

// TestJoinAndLeave adds a fourth node and then removes the first, with reads and writes in between.
// One node crashes during the second rebalance.
func TestJoinAndLeave(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	c := newTestCluster(t, 3)
	const keys = 100
	for i := range keys {
		c.put("n1", fmt.Sprintf("k%d", i), "v", nil)
	}
	n4 := c.start("n4")
	_, err := c.cluster("n2").Plan(t.Context(), &api.PlanRequest{Changes: []*api.Change{{Kind: "leave", Node: "n4"}}})
	require.ErrorContains(t, err, "n4 is not a member")
	p := c.change("n2", "n3", &api.Change{Kind: "join", Node: "n4"})
	c.put("n4", "meanwhile", "v", nil)
	require.Equal(t, []string{"v"}, c.values("n1", "meanwhile"))
	status, err := c.cluster("n1").Status(t.Context(), &api.StatusRequest{})
	require.NoError(t, err)
	require.InDelta(t, time.Now().UnixMilli(), status.Members[0].SinceMs, float64(time.Hour.Milliseconds()))
	if status.Transition != nil { // the rebalance may already have finished
		require.Equal(t, p.Id, status.Transition.Id)
		require.Equal(t, p.Bytes, status.Transition.BytesPlanned)
	}
	require.Equal(t, []string{"n1", "n2", "n3", "n4"}, c.members("n2"))
	c.eventually("n4 is rebuilt", func() bool { return n4.server.Recovery.State().HasRecords() })
	held := 0
	for i := range keys {
		if c.holds("n4", fmt.Sprintf("k%d", i), "v") {
			held++
		}
		require.Equal(t, []string{"v"}, c.values("n4", fmt.Sprintf("k%d", i)))
	}
	require.Greater(t, held, keys/2)

	c.change("n4", "n1", &api.Change{Kind: "leave", Node: "n1"})
	c.crash("n3")
	c.put("n2", "meanwhile", "w", c.get("n2", "meanwhile"))
	c.start("n3")
	require.Equal(t, []string{"n2", "n3", "n4"}, c.members("n4"))
	require.False(t, meta.HasMember(c.nodes["n1"].metaDir()), "n1 must leave etcd before it leaves the cluster")
	c.eventually("n1 stops watching the metadata", c.nodes["n1"].server.HasLeft)
	c.stop("n1")
	delete(c.addrs, "n1")
	for i := range keys {
		key := fmt.Sprintf("k%d", i)
		require.Equal(t, []string{"v"}, c.values("n3", key))
		c.eventually("all replicas have "+key, func() bool { return c.holds("n2", key, "v") && c.holds("n3", key, "v") && c.holds("n4", key, "v") })
	}
	require.Equal(t, []string{"w"}, c.values("n3", "meanwhile"))
	require.Equal(t, []string{"n2", "n3", "n4"}, c.members("n2"))
}

// TestReplaceAllMembers replaces all three nodes in one change, one of them dead. The other two
// cannot leave until etcd has moved, and etcd admits no member while it has the dead one.
func TestReplaceAllMembers(t *testing.T) {
	testenv.Acceptance(t)
	t.Parallel()
	c := newTestCluster(t, 3)
	c.put("n1", "k", "v", nil)
	c.eventually("etcd has three members", c.hasThreeEtcdMembers)
	var changes []*api.Change
	for i := 1; i <= 3; i++ {
		name := fmt.Sprintf("n%d", i+3)
		c.start(name)
		changes = append(changes, &api.Change{Kind: "leave", Node: fmt.Sprintf("n%d", i)}, &api.Change{Kind: "join", Node: name})
	}
	c.awaitRegisters()
	c.awaitGossip()
	c.crashAndDetect("n3", "n4")
	c.change("n4", "n4", changes...)
	require.Equal(t, []string{"n4", "n5", "n6"}, c.members("n4"))
	for name, n := range c.nodes {
		require.Equal(t, name >= "n4", meta.HasMember(n.metaDir()), name)
	}
	require.Equal(t, []string{"v"}, c.values("n4", "k"))
}

// TestAbort starts a join that waits for a crashed member, and aborts it through a different node.
func TestAbort(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	c := newTestCluster(t, 3)
	c.put("n1", "k", "v", nil)
	c.start("n4")
	c.eventually("etcd has three members", c.hasThreeEtcdMembers)
	c.awaitGossip()
	c.crashAndDetect("n3", "n1")
	p := c.change("n1", "n1", &api.Change{Kind: "join", Node: "n4"})
	_, err := c.cluster("n2").Abort(t.Context(), &api.AbortRequest{Id: "other"})
	require.ErrorContains(t, err, "the change in progress is "+p.Id)
	_, err = c.cluster("n2").Abort(t.Context(), &api.AbortRequest{Id: p.Id})
	require.NoError(t, err)
	require.Equal(t, []string{"n1", "n2", "n3"}, c.members("n1"))
	require.Equal(t, []string{"v"}, c.values("n2", "k"))
}

// TestRepairOfUnownedRange checks that a node also repairs dirty ranges that it does not replicate.
// It may have coordinated a write there that missed some replicas.
func TestRepairOfUnownedRange(t *testing.T) {
	t.Parallel()
	c := newTestCluster(t, 3)
	n4 := c.start("n4")
	c.change("n2", "n3", &api.Change{Kind: "join", Node: "n4"})
	require.Len(t, c.members("n2"), 4)
	c.eventually("n4 has no dirty ranges", func() bool { return c.members("n4") != nil && n4.server.Dirty.Count() == 0 })
	key, names := "", []string(nil)
	for i := 0; names == nil; i++ {
		key = fmt.Sprintf("k%d", i)
		r := n4.server.ReadRing()
		for _, j := range r.Replicas(ring.TokenOf([]byte(key))) {
			names = append(names, r.Node(j).Name)
		}
		if slices.Contains(names, "n4") {
			names = nil
		}
	}
	record := core.Record{{Dot: vclock.Dot{Actor: vclock.Actor{Node: 9, ActorEpoch: 1}, Counter: 1}, Value: distrib.Value{Data: []byte("v")}}}
	_, err := c.nodes[names[0]].server.Data.Merge([]byte(key), record, core.SyncNow)
	require.NoError(t, err)
	require.NoError(t, n4.server.Dirty.Mark(ring.TokenOf([]byte(key)).Hi))
	for _, name := range names {
		c.eventually(name+" has the value", func() bool { return c.holds(name, key, "v") })
	}
}
