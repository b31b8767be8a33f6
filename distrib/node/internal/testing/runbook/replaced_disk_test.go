package runbook

import (
	"testing"

	"github.com/stretchr/testify/require"
)

// TestReplacedDisk replaces the disk of every node in turn, so that in the end all data and all
// locks have passed through a rebuild.
func TestReplacedDisk(t *testing.T) {
	c := startCluster(t, options{procedure: "Replaced disk"})
	data, load := c.writeDataset(1000), c.startLoad()
	for _, n := range c.nodes {
		n.replaceDisk(load.waitProgress)
	}
	load.verify()
	data.verify(c)
}

// replaceDisk erases the node's directory and follows the runbook. It calls whileStopped before it
// starts the node with its original flags.
func (n *node) replaceDisk(whileStopped func()) {
	c := n.c
	c.t.Helper()
	id := n.clusterID()
	ranEtcd := n.runsEtcd()
	n.loseDisk()
	whileStopped()
	n.start()
	require.Equal(c.t, id, n.clusterID(), "%s has joined another cluster", n.name)
	c.waitDoctor()
	for _, message := range []string{"rebuild complete", "the node is now a full Paxos acceptor for all its keys"} {
		c.requireDocumented(message)
		require.NoError(c.t, contains(n.log(), message), "kvctl doctor returned before the rebuild had finished")
	}
	if ranEtcd && len(c.nodes) == 3 { // in a larger cluster, another node may take its place
		require.NoError(c.t, contains(n.log(), "step=promote"), "kvctl doctor returned before the node had rejoined etcd")
	}
}
