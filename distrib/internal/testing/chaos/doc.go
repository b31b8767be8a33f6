// Package chaos injects faults into a cluster of real kvnode processes under load. It checks that
// no acknowledged write is lost, that no overwritten value reappears, and that linearizable
// operations have a linearizable history.
//
//	opts := chaos.Options{Executable: kvnode, Dir: dir, Nodes: 3}
//	report, err := chaos.Run(ctx, opts, chaos.Plan(1, 3, chaos.BasicKinds, 25*time.Second))
//	fmt.Print(report) // report.Violations and report.Divergent must be empty
//
// RunChanges adds and removes nodes, and kills a node at chosen stages of each change. RunOutages
// stops the metadata store. RunCounter has many clients contend for one key.
//
// By default the nodes sync every write. With per-second sync, a write that only two nodes hold may
// legitimately be lost if both are killed within a second.
//
// Runs share no state and may execute concurrently in different directories.
package chaos
