// Package chaos injects faults into a cluster of real kvnode processes under load. The clients
// write with and without contexts, use linearizable operations and locks with a TTL, and read all
// keys at QUORUM. Package check then verifies their history.
//
//	opts := chaos.Options{Executable: kvnode, Dir: dir, Nodes: 3}
//	report, err := chaos.Run(ctx, opts, chaos.Plan(1, 3, chaos.BasicKinds, 25*time.Second))
//	fmt.Print(report) // report.Violations and report.Divergent must be empty
//
// RunChanges adds and removes nodes, and kills a node at chosen stages of each change. RunOutages
// stops the metadata store. RunCounter has many clients contend for one key. StartWorkload runs
// the same clients and checks against a cluster whose processes the caller manages.
//
// By default the nodes sync every write, like kvnode. With per-second sync, a killed node loses the
// eventual writes of its last second. Even then no loss is excused: another node has each such
// write, and the next fault begins only after the killed node has rebuilt its data. KillAll and
// Outage.RestartAll need the default.
//
// Runs share no state and may execute concurrently in different directories.
package chaos
