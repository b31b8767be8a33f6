package runbook

import (
	"encoding/json"
	"fmt"
	"os"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/client"
)

const lostQuorum = "Lost etcd quorum"

// recoveryReport holds the fields of kvctl cluster recover -o json that the tests use.
type recoveryReport struct {
	Needed      bool
	Emptied     []string
	NewMetadata bool `json:"new_metadata"`
	Ranges      []struct {
		Share     float64
		Survivors []string
	}
}

// previewRecovery returns the report of a dry run.
func (c *cluster) previewRecovery(flags ...string) (r recoveryReport) {
	c.t.Helper()
	out := c.kvctl(append([]string{"cluster", "recover", "--dry-run", "-o", "json"}, flags...)...)
	require.NoError(c.t, json.Unmarshal([]byte(out), &r))
	return r
}

// fence writes a linearizable key and returns its new version.
func (c *cluster) fence(key string) uint64 {
	c.t.Helper()
	kv := c.client("")
	defer kv.Close()
	put, err := kv.Put(c.t.Context(), []byte(key), []byte("holder"), client.PutOptions{Level: client.Level{Consistency: client.Linearizable}})
	require.NoError(c.t, err)
	return put.Version
}

// TestLostEtcdQuorum recovers from the one node of three that has missed the latest writes, and
// that cannot finish its start without the others. The other two then come back with intact disks.
func TestLostEtcdQuorum(t *testing.T) {
	c := startCluster(t, options{procedure: lostQuorum})
	n1, n2, n3 := c.nodes[0], c.nodes[1], c.nodes[2]
	data := c.writeDataset(500)
	c.fence("known")
	require.False(t, c.previewRecovery().Needed)
	require.Contains(t, c.tryKvctl("cluster", "recover", "--lost", "n2").stderr, "n2 is running")

	n1.kill()
	unseen := max(c.fence("known"), c.fence("known"), c.fence("unknown"))
	n2.kill()
	n3.kill()
	started := make(chan error, 1)
	go func() { started <- n1.tryStart() }()
	var refusal string
	for refusal = "connect"; strings.HasPrefix(refusal, "connect") && len(started) == 0; { // until n1 listens
		refusal = c.tryKvctl("cluster", "recover", "--endpoint", n1.addr, "--lost", "n2").stderr
	}
	require.Contains(t, refusal, "no answer from n3")
	at := " --endpoint " + n1.addr
	require.Contains(t, c.step("kvctl cluster recover --lost NODES --dry-run", "NODES", "n2,n3"+at), "100.0%")
	require.Empty(t, started, "a dry run has changed the cluster")
	c.step("kvctl cluster recover --lost NODES", "NODES", "n2,n3"+at)
	require.NoError(t, <-started)

	require.Equal(t, []string{"n1"}, n1.status().members())
	require.Greater(t, c.fence("known"), unseen)
	require.Greater(t, c.fence("unknown"), unseen)
	c.kvctl("namespace", "create", "after")

	// The lost nodes cannot reach the survivor at first, and revive their own etcd.
	n1.stop()
	c.start(n2, n3)
	c.eventually("the lost nodes change their topology", func() error { return c.tryKvctl("namespace", "create", "split").err() })
	c.eventually("the lost nodes accept a write", func() error { return c.tryKvctl("put", "split", "x").err() })
	n1.start()
	for _, n := range []*node{n2, n3} {
		c.eventually(n.name+" stops serving", func() error { return contains(n.log(), "has left the cluster") })
		n.kill()
	}
	require.Equal(t, 1, c.tryKvctl("get", "split").code)
	require.NotContains(t, c.kvctl("namespace", "list"), "split")
	n1.stop()
	c.requireDocumented("was removed from cluster")
	require.ErrorContains(t, n2.tryStart(), "was removed from cluster")

	n1.start()
	for _, n := range []*node{n2, n3} {
		n.loseDisk()
		n.start()
	}
	c.waitHealthy()
	n1.kill()
	c.eventually("the new etcd survives its first member", func() error { return c.tryKvctl("namespace", "create", "last").err() })
	data.verify(c)
}

// TestLostEtcdQuorumWithEmptyDisks brings two of three nodes back under their old names.
func TestLostEtcdQuorumWithEmptyDisks(t *testing.T) {
	c := startCluster(t, options{procedure: lostQuorum, tls: true})
	data, before := c.writeDataset(500), c.fence("lock")
	emptied := c.nodes[:2]
	for _, n := range emptied {
		n.loseDisk()
	}
	c.start(emptied...)
	for _, n := range emptied {
		n.waitLog("refuses to finish its rebuild")
	}
	r := c.previewRecovery()
	require.ElementsMatch(t, []string{"n1", "n2"}, r.Emptied)
	require.True(t, r.NewMetadata)
	require.Len(t, r.Ranges, 1)
	require.Equal(t, []string{"n3"}, r.Ranges[0].Survivors)

	c.step("kvctl cluster recover")
	require.Greater(t, c.fence("lock"), before)
	data.verify(c)
	c.waitHealthy()
	require.False(t, c.previewRecovery().Needed)
}

// TestLostReplicaMajority loses two of five nodes, but not the etcd quorum.
func TestLostReplicaMajority(t *testing.T) {
	c := startCluster(t, options{procedure: lostQuorum, nodes: 5})
	data := c.writeDataset(500)
	var lost []*node
	for _, n := range c.nodes {
		if !n.runsEtcd() {
			n.loseDisk()
			lost = append(lost, n)
		}
	}
	require.Len(t, lost, 2)
	lost[0].waitState("down")
	lost[1].waitState("down")
	names := lost[0].name + "," + lost[1].name
	const refusal = "acknowledged writes could be lost"
	c.requireDocumented(refusal)
	require.Contains(t, c.tryKvctl("cluster", "plan", "--leave", names).stderr, refusal)

	r, share := c.previewRecovery("--lost", names), 0.0
	require.False(t, r.NewMetadata)
	for _, affected := range r.Ranges {
		require.Len(t, affected.Survivors, 1)
		share += affected.Share
	}
	require.InDelta(t, 0.3, share, 0.1, "3 of the 10 sets of replicas include both nodes")
	c.step("kvctl cluster recover --lost NODES", "NODES", names)
	data.verify(c)
}

// TestRestoredDirectories puts back copies that were made node by node. All but the last one are
// stale, so some ranges have no replica until the recovery salvages them.
func TestRestoredDirectories(t *testing.T) {
	c := startCluster(t, options{procedure: lostQuorum, nodes: 4})
	data := c.writeDataset(500)
	for _, n := range c.nodes {
		n.stop()
		require.NoError(t, os.CopyFS(n.dir+".copy", os.DirFS(n.dir)))
		n.start()
	}
	for _, n := range c.nodes {
		n.loseDisk()
		require.NoError(t, os.Rename(n.dir+".copy", n.dir))
	}
	c.start(c.nodes[2:]...) // the last copy shows that the others are stale
	c.start(c.nodes[:2]...)
	for _, n := range c.nodes[:3] {
		n.waitLog("refuses to finish its rebuild")
		require.NotContains(t, n.log(), "rebuild complete")
	}
	for _, level := range []string{"one", "quorum"} {
		r := c.tryKvctl("scan", "--count", "--consistency", level)
		require.Error(t, r.err(), fmt.Sprint("a scan at ", level, " has counted ", r.stdout))
	}
	require.Contains(t, c.step("kvctl cluster recover"), "data.aside-N")
	data.verify(c)
}
