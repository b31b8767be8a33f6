// Package perf implements the storage engine benchmarks of cmd/kvbench. It exists for that command
// and carries no compatibility promise.
//
//	c := perf.NewCommand()
//	c.Config.Keys, c.JSON = 100_000, "report.json"
//	err := c.RunWorkloads(ctx, "fillrandom", "readrandom")
//
// A Command runs one subcommand and is not safe for concurrent use. It chooses the directories,
// decides whether each measurement gets its own process, and writes the reports. The work is done
// by the packages under internal:
//
//	workload  configuration, and deterministic keys, values and operations
//	adapter   the interface to a storage engine, and its implementation for Cambium
//	runner    executes workloads against an engine and measures them
//	scorecard fixed comparisons with other engines, and their targets
//	report    result types, and their text, JSON, HTML and Markdown forms
//	host      process counters, cgroups and working directories
//	child     runs a measurement in a child process
//
// Package perf/cluster benchmarks clusters. Package perf/peers, a separate module, adds third-party
// engines.
//
// # Comparability
//
// Every engine runs exactly the same operations, and reports include a hash of them. The benchmark
// itself counts the user bytes written and the disk space used. It checks an engine's own write
// counters against the kernel's.
package perf
