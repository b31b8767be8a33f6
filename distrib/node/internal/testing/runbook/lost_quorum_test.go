package runbook

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"slices"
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

// fence makes a linearizable write and returns its version.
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
	refusal := "connect"
	for (strings.HasPrefix(refusal, "connect") || strings.Contains(refusal, "n1 is starting")) && len(started) == 0 { // until n1 has opened its store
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

// TestLostEtcdQuorumDuringChange loses two of four members while a fifth node is joining. Both
// survivors then get the command at the same time.
func TestLostEtcdQuorumDuringChange(t *testing.T) {
	c := startCluster(t, options{procedure: lostQuorum, nodes: 4})
	data, before := c.writeDataset(300), c.fence("lock")
	lost := slices.DeleteFunc(slices.Clone(c.nodes), func(n *node) bool { return !n.runsEtcd() })[:2]
	survivors := slices.DeleteFunc(slices.Clone(c.nodes), func(n *node) bool { return slices.Contains(lost, n) })
	n5 := c.add("n5")
	n5.start()
	lost[0].kill() // the change waits for this node
	lost[0].waitState("down")
	var plan struct{ ID string }
	c.eventually("the join is committed", func() error {
		r := survivors[0].tryKvctl("cluster", "plan", "--join", "n5", "-o", "json")
		if r.err() != nil {
			return r.err()
		}
		require.NoError(t, json.Unmarshal([]byte(r.stdout), &plan))
		return survivors[0].tryKvctl("cluster", "commit", plan.ID).err()
	})
	lost[1].kill()

	names := lost[0].name + "," + lost[1].name
	require.Contains(t, n5.tryKvctl("cluster", "recover", "--lost", names).stderr, "n5 is joining or leaving")
	results := make([]result, len(survivors))
	c.forEach(len(survivors), func(_ context.Context, i int) error {
		results[i] = survivors[i].tryKvctl("cluster", "recover", "--lost", names)
		return nil
	})
	results = slices.DeleteFunc(results, func(r result) bool {
		return strings.Contains(r.stderr, "is already running a recovery") || strings.Contains(r.stderr, "leave it out")
	})
	if len(results) == 0 { // each has seen the other
		results = append(results, survivors[0].tryKvctl("cluster", "recover", "--lost", names))
	}
	for _, r := range results {
		require.NoError(t, r.err())
	}
	require.Contains(t, fmt.Sprint(results), plan.ID, "the report names the interrupted change")

	c.waitChange()
	require.ElementsMatch(t, []string{survivors[0].name, survivors[1].name}, n5.status().members())
	require.Greater(t, c.fence("lock"), before)
	data.verify(c)
	c.requireDocumented("under_replicated")
	require.Contains(t, c.tryKvctl("doctor").stdout, "warning under_replicated")
	c.step("kvctl cluster join NODE", "NODE", "n5")
	c.waitChange()
	c.kvctl("doctor", "--wait", "3m")
	data.verify(c)
}

// TestLostNodeAndCorruptSurvivor leaves one intact replica of a few keys.
func TestLostNodeAndCorruptSurvivor(t *testing.T) {
	c := startCluster(t, options{procedure: lostQuorum, flags: []string{"--scrub-interval", "1s"}})
	data, n1 := c.writeDataset(300), c.node("n1")
	c.node("n3").kill()
	n1.stop()
	n1.compact()
	n1.damageTable(50)
	n1.start()
	c.eventually("n1 cannot heal", func() error { return contains(n1.log(), "too few healthy replicas") })
	require.Contains(t, c.step("kvctl cluster recover --lost NODES --dry-run", "NODES", "n3"), "corrupt on n1")

	recovered := make(chan result, 1)
	go func() { recovered <- n1.tryKvctl("cluster", "recover", "--lost", "n3") }()
	c.eventually("the recovery has begun", func() error { return contains(n1.log(), "min_version") })
	c.tryStep("kvctl repair --accept-loss") // its exit code depends on whether n3 is still a member
	require.NoError(t, (<-recovered).err())
	data.verify(c)
}
