// Package runbook tests the procedures of docs/operating/runbook.md and the monitoring files in
// deploy/ with real kvnode and kvctl processes. It also renders the Helm chart. It contains only
// tests. Those that start a cluster run in make acceptance.
//
//	c := startCluster(t, options{procedure: "Dead node"})
//	data, load := c.writeDataset(1000), c.startLoad()
//	c.node("n2").kill()
//	plan := c.step("kvctl cluster plan --leave OLD", "OLD", "n2")
//	...
//	load.verify()
//	data.verify(c)
//
// A step fails unless the procedure's section of the runbook contains its command, so the runbook
// and the tests cannot drift apart. The load and its checks are those of package chaos.
//
// The tests build the binaries once per run. Set CAMBIUM_TEST_BIN to a directory with kvnode and
// kvctl to use those instead. Run go test with -artifacts to keep the nodes' logs and directories.
package runbook
