// Package runner executes workloads against a storage engine, verifies the results of its reads,
// and measures latency, write amplification and resource use.
//
//	workloads, err := workload.Find("fillrandom,readrandom")
//	b := runner.Bench{Open: adapter.OpenCambium, Config: cfg}
//	run, err := b.Run(ctx, dir, workloads)
//
// A run is a sequence of phases. In each phase, Config.Threads workers take operations from a
// shared scheduler, while a sampler records disk usage and the shape of the LSM tree. After a
// workload that writes, the runner settles the engine, so that the phase is charged for the
// compactions that it caused.
//
// A Bench is not safe for concurrent use. The resource counters cover the whole process,
// so concurrent runs in one process distort each other's results.
package runner
