// Package sim runs a cluster of the store's own parts on one goroutine, in virtual time, by one seed: the same seed
// does the same twice.
//
//	r := sim.Run(sim.Options{Seed: 4711})
//	r.Violations // none
//	r.Trace      // a hash of all that happened
//
//	go test ./distrib/internal/testing/sim -run Seed -seed 4711 -v     # one seed, with what happened
//	make sim SEEDS=100000                             # many
//
// # What runs
//
// Real: the coordinator with its reads, writes, hedges and repairs, replicas, hints, dirty slots and their comparison,
// clocks, the ring, and how a node judges the store that it finds (distrib/internal/recovery).
//
// For linearizable operations the coordinator's proposers, replica.Step and recovery.Registers. A third of the seeds have none; else keys
// are for them, for them and eventual ones beside, or are counters.
//
// In a third of the seeds an operator has nodes join, leave, take each other's place or get another weight, up to three at once, and takes
// dead ones out, under load and all faults. Plans, stages, views, what is refused by epoch, the part of each node in a change and who drives
// it are distrib/internal/topology's. There keys are only read for some seconds now and then, so that what was written before must have moved.
//
// With Options.Reaps, in each fourth seed of make sim, keys stay deleted for some seconds, and one round of reaping follows the other: once a tombstone is reaped no disk may hold
// what it has overwritten, and no node be given that.
//
// Modelled: the network, where requests and answers are late, lost, carried out twice (but operations handed on) and cut in single directions;
// disks, which lose what was not synced when a node crashes; pauses, after which a node handles all that waited;
// clocks that are up to 20 s ahead or behind, drift and jump, and in each seventh seed leap by minutes, one after the other; directories that are gone or come back as they were before the last start; each node's opinion of the others, which lags
// behind and may be wrong; the metadata, which is away at times, and of which nodes hear late: they start from the topology that they have
// on disk, or that others tell. What distrib/node does with its parts is done here as it is there: how a node finds its cluster, when hints are handed
// over, when what may differ is compared (background.go), and how registers are restored (acceptor.go). Such work waits for answers; it is a task
// (task.go), of which one runs at a time.
//
// # What is checked
//
// The history of the clients by check.Eventual: no acknowledged write is lost, none that was overwritten comes back.
// Besides: a read of owners sees what enough owners had acknowledged before it began, whoever these were then, but for what a crash under per-second took
// from one, and for what a node holds that does not know that it was taken out as dead; no dot names two writes; in
// the end all nodes of a key hold the same, nobody owes anybody anything, no change of the topology stands still, and what others hold, or
// held when they left, the owners know.
//
// Linearizable keys are judged by check.Linearizable, together with the eventual writes beside: one that was acknowledged must
// have come to light before a last read. A few histories with many such writes take longer than is waited for: Stats.Undecided.
// make sim judges these again at its end, for 30 s. Time in which the process is stopped does not count. No value has a time to live.
package sim
