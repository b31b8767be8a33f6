package runbook

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"
)

// TestChangingAddresses moves the nodes to new IP addresses, first one at a time and
// then all at once. The nodes listen on a wildcard, so they find their own addresses.
func TestChangingAddresses(t *testing.T) {
	if !isolate(t) {
		return
	}
	c := newCluster(t, options{procedure: "Changing a node's address", flags: []string{"--insecure", "--listen", ":7800", "--http", "0.0.0.0:7801"}})
	w := newNetwork(t)
	c.join = nil
	for _, n := range c.nodes {
		w.place(n)
		c.join = append(c.join, n.addr)
	}
	c.start(c.nodes...)
	c.waitHealthy()
	data, id := c.writeDataset(200), c.nodes[0].clusterID()
	kv := c.client("")

	for _, n := range c.nodes {
		n.stop()
		w.place(n)
		n.start()
		c.waitHealthy()
		c.step("kvctl cluster status")
		c.eventually("the client has followed "+n.name, func() error { return contains(fmt.Sprint(kv.Members()), n.addr) })
	}
	c.createNamespace("after-rolling")

	for _, n := range c.nodes {
		n.kill()
		w.place(n)
	}
	c.join = []string{c.nodes[2].addr}
	c.start(c.nodes...)
	c.waitHealthy()
	c.createNamespace("after-all-at-once")
	for _, n := range c.nodes {
		require.Equal(t, id, n.clusterID())
	}
	data.verify(c)
}

// createNamespace proves that etcd has a quorum.
func (c *cluster) createNamespace(name string) {
	c.t.Helper()
	c.eventually("the metadata can be changed", func() error { return c.tryKvctl("namespace", "create", name).err() })
}

// TestFirstNodeWithoutJoin replaces the disk of a node that was started as a single node, and
// starts it at once with its original flags. It then starts another cluster at that address.
func TestFirstNodeWithoutJoin(t *testing.T) {
	c := newCluster(t, options{procedure: "Changing a node's address", flags: []string{"--bootstrap-expect", "0"}})
	n1, n2 := c.nodes[0], c.nodes[1]
	startAlone := func(n *node) {
		c.join, n.flags = nil, []string{"--bootstrap-expect", "1"}
		n.start()
		c.join = []string{n1.addr}
	}
	startAlone(n1)
	c.start(c.nodes[1:]...)
	c.waitHealthy()
	data, id := c.writeDataset(200), n1.clusterID()

	n1.loseDisk()
	startAlone(n1)
	require.Equal(t, id, n1.clusterID())
	c.waitHealthy()
	data.verify(c)

	n1.stop()
	stranger := c.add("stranger")
	stranger.addr = n1.addr
	startAlone(stranger)
	require.NotEqual(t, id, stranger.clusterID())
	n2.stop()
	n2.start()
	n2.waitLog("ignoring a node that does not belong to this cluster")
	c.eventually("the metadata can be changed", func() error {
		return execute(t, c.bin+"/kvctl", "--endpoint", n2.addr, "namespace", "create", "despite-stranger").err()
	})
	require.ErrorContains(t, execute(t, c.bin+"/kvctl", "--endpoint", n1.addr, "--cluster-id", id, "get", "k").err(), "not to cluster "+id)
}
