package runbook

import (
	"testing"

	"github.com/stretchr/testify/require"
)

// TestDeadNode kills a node that comes back with its directory. It then replaces a node whose
// machine is gone, and finally shrinks the cluster by another dead node.
func TestDeadNode(t *testing.T) {
	c := startCluster(t, options{procedure: "Dead node", nodes: 4})
	data, load := c.writeDataset(1000), c.startLoad()

	n2 := c.node("n2")
	n2.kill()
	n2.waitState("down")
	load.waitProgress()
	n2.start()
	c.waitHealthy()

	c.node("n1").loseDisk()
	c.node("n1").waitState("down")
	n5 := c.add("n5")
	n5.start()
	n5.waitState("up")
	plan := c.step("kvctl cluster plan --replace OLD=NEW", "OLD", "n1", "NEW", "n5")
	require.Contains(t, plan, "n1 is down")
	c.commit(plan)
	c.waitHealthy()

	n2.kill()
	n2.waitState("down")
	c.commit(c.step("kvctl cluster plan --leave OLD", "OLD", "n2"))
	require.ElementsMatch(t, []string{"n3", "n4", "n5"}, n5.status().members())
	require.Error(t, n2.tryStart(), "a removed node started with its old directory")

	load.verify()
	data.verify(c)
}
