// Package report defines the results of kvbench's engine benchmarks. It formats them as text, JSON,
// HTML, Markdown and Go benchmark lines, and compares them between engines. The cluster benchmark
// has its own results, but renders them with the tables and charts of this package.
//
//	r := report.New("run", os.Args, dir, cfg, time.Now())
//	r.Runs = append(r.Runs, run)
//	report.NewText(os.Stdout).Summary(r)
//	err := r.WriteJSON(f)
//
// A Report holds one Run for each engine and round, and a Run holds one Phase for each workload. In
// JSON, durations are in nanoseconds and sizes are in bytes. See Schema for the versioning rule.
//
// The reports use these terms:
//   - User bytes are the bytes of the keys and values that the benchmark wrote. Live bytes are
//     those of the keys and values that can currently be read.
//   - An engine is settled once it has flushed its memtables and finished all compactions.
//   - In a closed loop, each thread starts an operation when its previous one returns. In an open
//     loop, operations start on a fixed schedule, and latency includes any queueing delay.
//   - A peer is a third-party engine that Cambium is compared with.
//
// The types in this package are not safe for concurrent modification.
package report
