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
//	go test ./distrib/node/internal/testing/sim -run 'TestSeed$' -seed 4711 -v  # one seed, traced
//	make sim SEEDS=100000                                                  # many seeds
//
// Calls to Run are independent and may run concurrently. RunLarge runs a different scenario, with
// up to 1,000 nodes and its own checks; see large.go. The rest of this comment describes Run.
//
// # Production code under test
//
// Each simulated process is a server.Server, the same type that package node runs. That covers
// startup (finding the cluster, registering, detecting a stale store, announcing the incarnation),
// clean shutdown, the peer request handler, hinted handoff, repair and rebuild, restoring
// registers, rebalancing and reaping, expiry, backups, restores and forced recovery, both
// coordinators, and the validation, namespaces and error mapping of package service.
//
// The server's goroutines run as tasks, one at a time; see task.go.
//
// The clients run the Go client's package retry. It decides when to retry or hedge, what each
// response means for the outcome, and when a write needs a new identity; see attempts.go.
//
// These parts are replaced or left out:
//
//   - The engine. The store is a storetest.Mem, and a random delay replaces group commit.
//   - gRPC and package transport. Requests are passed as values, so their encoding, batching and
//     queue limits do not run. A hash or key request for a range without keys is not sent.
//   - Client sessions and batches. Clients call service.Server.Start. Random choices replace the
//     Go client's routing, hedge delays, progress probes and retry tokens.
//   - etcd and the topology file. The metadata store behaves like an external etcd, so the code
//     that manages embedded members does not run. It starts with a topology that lists the first
//     nodes, so no node creates a cluster. Later nodes register themselves.
//   - Gossip and its failure detector; see gossip.go.
//   - The administrative RPCs, except for backups, restores and the commands that the runbook
//     prescribes after faults. The operator writes other plans to the metadata store directly.
//
// # Workloads
//
//   - A third of the seeds use only eventual operations. The others also have keys with only
//     linearizable operations, such as counters and locks, and keys that receive both kinds; see
//     workload.go. Half of the keys without eventual writes are in a namespace with promote always.
//   - In three of ten seeds, clients also run transactions on the linearizable and the mixed keys;
//     see txn.go.
//   - An eventual write gets a ticket and stores it, with retries and hedging in both steps.
//     Some tickets are abandoned, and some puts take one call and are never retried.
//   - After an unknown outcome, a caller may retry with the same identity, up to 15 seconds later,
//     or ask for the status of a linearizable write.
//   - Each seed chooses how many writes have no context, have a TTL, or lose their connection and
//     execute late or twice. In every 32nd seed, one key grows to the limit of siblings.
//   - In every eighth seed, clients flood one key through one node; see flood.go.
//   - Three in eight seeds have cold keys, which are written once during a fault; see cold.go.
//   - In a third of the seeds, an operator adds, removes, replaces and reweights nodes, up to three
//     per change, and removes dead nodes. Load and faults continue meanwhile. Keys are periodically
//     read-only for some seconds, so that new writes cannot hide a failed transfer.
//   - In every fifth seed, two clients with caches read one key with staleness bounds, and every
//     node is a read replica; see stale.go.
//   - In every fourth seed, keys stay deleted for some seconds and reaping rounds run back to back.
//     Most of those seeds have nine nodes, so that a round can skip a node that is down.
//   - In every seed, a page has one or two keys. Two keys share a token unless a namespace
//     separates them.
//   - In about a third of the seeds, half of the values are collections; see values.go.
//   - In every sixth seed, a namespace is dropped and recreated under load; see namespaces.go.
//   - In every third seed, a client scans the ring; see scan.go.
//   - Every sixth seed makes backups and restores the last into a second cluster; see backup.go.
//   - An operator replaces lost machines, and forces a recovery if a node asks for one; see
//     remedy.go. Every eighth seed ends with the loss of several nodes; see disaster.go.
//
// # Modeled faults
//
//   - The network delays, drops and duplicates messages, and cuts links in one direction or both.
//     It never duplicates a forwarded linearizable operation.
//   - A crash, of one node or of most, loses some or all unsynced writes. A node's directory can
//     also be wiped, or restored from a copy taken before an earlier start.
//   - A range of a node's store is damaged, and shows older entries once it has been salvaged.
//   - A crash destroys a node's last fsync, and may tear the last writes of other nodes.
//   - A node crashes after any synced call of its store, with or without a dropped tail, also while
//     it starts, rebuilds or heals; see crash_sites.go.
//   - A machine is lost for good. Its successor may take its name or its address. A node restarts
//     at another address, or with a wrong name.
//   - Any fault can hit a node that is starting, rebuilding or healing. Outside a disaster, only
//     one node at a time loses data; see harm.go. In a quarter of the seeds, faults repeat on one
//     node while etcd or its peers are down, and others hit the peers of a rebuilding node; see
//     repeated_faults.go.
//   - An entry becomes undecodable: a record, a register, a hint, a version or a digest; see
//     undecodable.go.
//   - A node's disk is nearly or entirely full; see full_disk.go.
//   - A node's disk hangs, so that the syncs of replicated writes do not finish.
//   - A paused node handles all queued events when it resumes.
//   - Clocks drift and are slightly off. One or several may be wrong by up to a year; see
//     clocks.go.
//   - Failure detectors lag and can be wrong.
//   - The metadata store has outages, and nodes learn of its changes late. A node can start from
//     its cached topology or from a peer's.
//
// # Checks
//
//   - The clients' history passes check.Verify. The exceptions to its rules are verified for each
//     write from the contents of the disks, and counted; see losses.go and expiry.go. A read at
//     ONE may be stale if its replica has been removed (unnoticedRemovals).
//   - Transactions are atomic, and strictly serializable together with the linearizable operations.
//     No intent or commit record remains at the end; see txn_check.go.
//   - No dot is issued twice, no write is applied with two dots, and each value that is read equals
//     the one written. No node stores a write that failed or was aborted; see identity.go.
//   - After each crash, a disk's indexes and digests match its records or are marked as untrusted.
//     Its stored epochs and clock ceiling are at least those that the node has used; see disk.go.
//   - A dropped tail cannot undo the end of a rebuild or of healing.
//   - A replica answers for a key whose record and register are intact, whatever else is damaged.
//   - The age of a read replica's copy includes the duration of its refresh; see stale.go.
//   - Values keep their types, and each write reports a replica's number of siblings.
//   - When reads switch to new owners, those owners have all earlier acknowledged writes and
//     decided register values.
//   - While faults last, a key is served if a majority of its owners is connected and has no fault;
//     see availability.go.
//   - A node's incarnation increases, and only an old copy of a store is moved aside; see harm.go.
//     A node that has lost its store does not start before a peer has answered.
//   - The report of a forced recovery names the destroyed nodes and ranges; see report.go.
//   - Once a tombstone is reaped, no disk has a version that it overwrote.
//   - With reaping, every key that is dead at the end disappears from all nodes, register included.
//   - At the end, the records have every acknowledged linearizable write, before any read repair.
//   - At the end, the owners of each key agree, no hints or dirty slots remain, no topology change
//     is stuck, and the owners have every version that other nodes have or had when they left.
//
// # Coverage
//
// A run counts the rare situations that it has reached, such as a crash at each synced call or a
// fault in each phase of a recovery. A large campaign fails if it misses one; see coverage.go.
package sim
