// Package loadgen is the load generator of `kvbench cluster`. It runs as a child process: the
// parent calls Start and sends it steps, and the child calls Serve.
//
//	p, err := loadgen.Start(ctx, supervisor, []string{kvbench}, job)
//	result, err := p.Run(ctx, loadgen.Step{Op: loadgen.OpFill})
//	err = p.Close()
//
// The generator also checks the values that it reads. Each key has one writer at a time, which
// stores the next version, and every client reads all keys. A get that starts after version 7 was
// acknowledged must therefore return version 7 or later, possibly among siblings. Otherwise it
// counts as stale.
//
// In a closed loop, a client starts its next operation when the previous one returns. In an open
// loop, operations have scheduled start times and latency is measured from them, which avoids
// coordinated omission.
//
// Each client is a goroutine, and all clients share one Target.
package loadgen
