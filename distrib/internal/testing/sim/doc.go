// Package sim is a deterministic simulator for a cluster. It runs production components one event
// at a time, in virtual time, and derives every random choice from one seed. The same seed always
// produces the same run.
//
//	r := sim.Run(sim.Options{Seed: 4711})
//	r.Violations // empty unless the run found a bug
//	r.Trace      // a hash of all events
//
// From the command line:
//
//	go test ./distrib/internal/testing/sim -run 'TestSeed$' -seed 4711 -v  # one seed, traced
//	make sim SEEDS=100000                                                  # many seeds
//
// Calls to Run are independent and may run concurrently.
//
// # Production code under test
//
// The simulator runs the real coordinators (reads, writes, hedging, read repair and Paxos
// proposers), replicas and acceptors, hints, dirty slots and anti-entropy, clocks, the ring,
// package topology and package recovery.
//
// It does not run package node. The code that mirrors it is in node.go (startup and request
// handlers), background.go (hinted handoff and repair) and acceptor.go (restoring registers).
// Background work that blocks on replies runs as tasks, one at a time; see task.go.
//
// # Workloads
//
//   - A third of the seeds use only eventual operations. The others also have linearizable keys,
//     counters, and keys that receive both kinds of operation.
//   - In a third of the seeds, an operator adds, removes, replaces and reweights nodes, up to three
//     per change, and removes dead nodes. Load and faults continue meanwhile. Keys are periodically
//     read-only for some seconds, so that new writes cannot hide a failed transfer.
//   - With Options.Reaps, which the tests set for every fourth seed, keys stay deleted for some
//     seconds and reaping rounds run back to back.
//
// No value has a TTL.
//
// # Modeled faults
//
//   - The network delays, drops and duplicates messages, and cuts links in one direction or both.
//     It never duplicates a forwarded linearizable operation.
//   - A crash loses some or all unsynced writes. A node's directory can also be wiped, or restored
//     from a copy taken before an earlier start.
//   - A paused node handles all queued events when it resumes.
//   - Clocks drift, jump, and are up to 20 s off. In every seventh seed, all clocks also jump
//     forward by minutes, one node after another.
//   - Failure detectors lag and can be wrong.
//   - The metadata store has outages, and nodes learn of its changes late. A node can start from
//     its cached topology or from a peer's.
//
// # Checks
//
//   - No acknowledged write is lost and no overwritten write is resurrected (check.Eventual).
//   - A read from owners returns every write that enough owners had acknowledged before the read
//     started, even if ownership has changed since. There are two exceptions: writes that a crash
//     lost under per-second syncing, and data read from a node that does not know that it was
//     removed as dead.
//   - No dot identifies two different writes.
//   - When reads switch to new owners, those owners have all earlier acknowledged writes and
//     decided register values.
//   - Once a tombstone is reaped, no disk has, and no node receives, a version that it overwrote.
//   - At the end, the owners of each key agree, no hints or dirty slots remain, no topology change
//     is stuck, and the owners have every version that other nodes have or had when they left.
//   - Linearizable keys are linearizable, including the eventual writes to them (check.Mixed). An
//     acknowledged eventual write must surface before the final read.
//
// The linearizability search can time out on a history with many eventual writes. Stats.Undecided
// counts those keys, and TestSeeds checks them again at the end with a timeout of 30 s. Time during
// which the test process is suspended does not count.
package sim
