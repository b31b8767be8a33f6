package node

import (
	"context"
	"net"
	"net/url"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/base/version"
	"github.com/cambiumdb/cambium/distrib/node/internal/monitor/health"
	"github.com/cambiumdb/cambium/distrib/node/internal/peers/meta"
	"github.com/cambiumdb/cambium/internal/testing/testenv"
)

// clusterWithSpare returns a cluster in which n1 to n3 are the etcd voters, and n4 has no member.
func clusterWithSpare(t *testing.T) *testCluster {
	c := newTestCluster(t, 3)
	c.start("n4")
	c.awaitEtcdVoters()
	return c
}

// awaitEtcdVoters waits until every running node has cached a topology with three etcd voters.
func (c *testCluster) awaitEtcdVoters() {
	c.t.Helper()
	for name, n := range c.nodes {
		c.eventually(name+" knows three etcd voters", func() bool { return len(n.meta.Cached().MetadataEndpoints) == 3 })
	}
}

// etcdListens reports whether the etcd member in the named node's directory accepts connections.
func (c *testCluster) etcdListens(name string) bool {
	u, err := url.Parse(meta.OwnMember(meta.Options{Dir: filepath.Join(c.dir, name, "meta")}).PeerURL)
	require.NoError(c.t, err)
	conn, err := net.Dial("tcp", net.JoinHostPort(c.host, u.Port()))
	return err == nil && conn.Close() == nil
}

// startInBackground starts a node that may have to wait. The result waits for the end of the start.
func (c *testCluster) startInBackground(ctx context.Context, name string) (wait func() error) {
	var n *Node
	o, ended := c.config(name), make(chan error, 1)
	go func() {
		var err error
		n, err = Start(ctx, o)
		ended <- err
	}()
	return func() error {
		err := <-ended
		if err == nil {
			c.nodes[name] = n
		}
		return err
	}
}

// awaitView waits until a starting node has found its cluster. It has then either started its etcd
// member or decided to wait.
func (c *testCluster) awaitView(name string) {
	c.t.Helper()
	membership := api.NewMembershipClient(c.dial(c.addrs[name]))
	c.eventually(name+" has a topology", func() bool {
		r, err := membership.Hello(c.t.Context(), &api.HelloRequest{Versions: version.Supported().String()})
		return err == nil && len(r.Topology) > 0
	})
}

func hasProblem(n *Node, kind health.Kind, detail string) bool {
	return slices.ContainsFunc(n.ownProblems(), func(p health.Problem) bool { return p.Kind == kind && strings.Contains(p.Detail, detail) })
}

// TestEtcdMemberWaitsForMajority restarts one etcd voter while the other two are down.
func TestEtcdMemberWaitsForMajority(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	c := clusterWithSpare(t)
	c.put("n3", "a", "1", nil)
	c.eventually("n3 has the value", func() bool { return c.holds("n3", "a", "1") })
	for _, name := range []string{"n1", "n2", "n3"} {
		c.stop(name)
	}
	for range 2 { // the node can stop while its member waits
		n3 := c.start("n3")
		require.False(t, c.etcdListens("n3"))
		require.True(t, hasProblem(n3, health.MetadataUnavailable, "no answer from n1, n2"), n3.ownProblems())
		r, err := c.kv("n3").Get(t.Context(), &api.GetRequest{Key: []byte("a"), Level: &api.Level{Consistency: api.Consistency_ONE}})
		require.NoError(t, err)
		require.Len(t, r.Siblings, 1)
		c.stop("n3")
	}

	n3 := c.start("n3")
	c.start("n1")
	c.eventually("etcd has a quorum, and has recorded the start of n3", func() bool {
		stored, _, err := n3.meta.store.Load(t.Context())
		return err == nil && stored.Members[2].Incarnation == n3.server.Self().Incarnation
	})
	c.eventually("n3 reports no outage", func() bool { return !hasProblem(n3, health.MetadataUnavailable, "") })
}

// TestStaleCopyMeetsUninformedNode starts an old copy with the help of a node that missed the last
// incarnation. When a voter returns that knows better, the node must stop, and then rebuild.
func TestStaleCopyMeetsUninformedNode(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	c := clusterWithSpare(t)
	c.stop("n4")
	c.restoreStaleCopy()
	wait := c.startInBackground(t.Context(), "n4")
	n3 := c.start("n3")
	require.NoError(t, wait())
	require.False(t, n3.server.Decision.MoveAside)
	require.False(t, c.etcdListens("n3"))

	c.start("n1")
	<-n3.Halted()
	require.ErrorContains(t, n3.Close(t.Context()), "started from an old copy")
	delete(c.nodes, "n3")

	// The lost incarnation and the halted one have the same number, so only the mark tells.
	restarted := c.start("n3")
	require.True(t, restarted.server.Decision.MoveAside)
	require.Greater(t, restarted.server.Self().Incarnation, n3.server.Self().Incarnation)
	require.DirExists(t, filepath.Join(c.dir, "n3", "meta.aside-2"))
}

// TestLoneSurvivor restarts the last node of a cluster. Its etcd member must wait, and neither a
// shutdown nor a forced recovery may depend on that member.
func TestLoneSurvivor(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	c := newTestCluster(t, 3)
	c.awaitEtcdVoters()
	c.put("n3", "a", "1", nil)
	c.eventually("n3 has the value", func() bool { return c.holds("n3", "a", "1") })
	for name := range c.nodes {
		c.stop(name)
	}
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	wait := c.startInBackground(ctx, "n3")
	c.awaitView("n3")
	require.False(t, c.etcdListens("n3"))
	cancel()
	require.ErrorContains(t, wait(), "no answer from n1, n2")

	wait = c.startInBackground(t.Context(), "n3")
	c.awaitView("n3")
	_, err := api.NewRecoveryClient(c.dial(c.addrs["n3"])).Recover(t.Context(), &api.RecoverRequest{Lost: []string{"n1", "n2"}})
	require.NoError(t, err)
	require.NoError(t, wait())
	require.Equal(t, []string{"n3"}, c.members("n3"))

	c.stop("n3") // its join list still names the lost nodes
	require.NoError(t, c.start("n3").probeMetadata(t.Context()))
	require.True(t, c.holds("n3", "a", "1"))
}
