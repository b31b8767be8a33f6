package runbook

import "testing"

// TestRestartingNodes restarts every node under load, and then kills one.
func TestRestartingNodes(t *testing.T) {
	c := startCluster(t, options{procedure: "Restarting nodes"})
	data, load := c.writeDataset(1000), c.startLoad()
	for _, n := range c.nodes {
		n.restart(load.waitProgress)
	}
	c.node("n1").kill()
	load.waitProgress()
	c.node("n1").start()
	c.waitDoctor()
	load.verify()
	data.verify(c)
}

// restart performs one step of a rolling restart. It calls whileStopped between stop and start.
func (n *node) restart(whileStopped func()) {
	n.c.t.Helper()
	n.stop()
	whileStopped()
	n.start()
	n.c.waitDoctor()
}

// waitDoctor waits as the runbook does between two steps.
func (c *cluster) waitDoctor() {
	c.t.Helper()
	if err := c.tryStep("kvctl doctor --wait 10m").err(); err != nil {
		c.t.Fatalf("%v\n%s", err, c.tryKvctl("doctor").stdout) // waitTimeout may have ended the first call
	}
}
