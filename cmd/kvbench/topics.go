package main

import "github.com/spf13/cobra"

// helpTopics returns the pages of kvbench help that do not belong to one command.
func helpTopics() []*cobra.Command {
	return []*cobra.Command{
		{Use: "method", Short: "how engines are measured", Long: methodHelp},
		{Use: "peers", Short: "peers", Long: peersHelp},
		{Use: "report", Short: "reading the report", Long: reportHelp},
		{Use: "charts", Short: "charts", Long: chartsHelp},
		{Use: "compare", Short: "comparing runs", Long: compareHelp},
		{Use: "json", Short: "JSON format", Long: jsonHelp},
		{Use: "mission", Short: "the mission scenario", Long: missionHelp},
		{Use: "upkeep", Short: "the upkeep scenario", Long: upkeepHelp},
		{Use: "systems", Short: "comparing clusters with other systems", Long: systemsHelp},
		{Use: "outcomes", Short: "reading the cluster report", Long: outcomesHelp},
	}
}

const methodHelp = `Each operation depends only on the workload, the seed and the operation's index, so
the thread count does not change the operations. The report prints a hash of the
first operations, which lets you confirm that two runs did the same work.

kvbench checks that every value it reads belongs to its key, that no written key is
missing, and that no absent key is found. It also checks that the engine's write
counters agree with the kernel's within 3 % or 1 MiB. Before Linux 6.5, cambium can
only estimate a part of its unsynced writes, so a sync by another program can fail
that check.

With several engines, several rounds or --memory, each measurement runs in a
separate process. With --memory, the process also gets its own memory cgroup, which
counts the page cache. The report lists the settings that differ between engines in
a table of conditions. It computes ratios to the best peer within each round, and
shows their median, minimum and maximum.

In a closed loop (--rate max), each thread starts an operation as soon as its
previous one returns. This measures throughput but understates tail latency, because
a stall delays only one operation per thread.

In an open loop (--rate N), operations follow a fixed schedule, and latency is
measured from the scheduled start. A one-second stall therefore delays every
operation that was due in that second. If an engine achieves less than 98 % of the
rate, the report marks the workload as NOT SUSTAINED.

--rate auto runs each workload except fills twice. The first pass is a closed loop.
The second has the suffix -open, and runs a third as many operations at 70 % of the
measured throughput. A faster engine is therefore offered more load.`

const peersHelp = `Third-party engines are linked into a separate program, kvbench-peers, which
"make peers" builds. kvbench looks for it in its own directory. The program links
RocksDB 11.8.1 if "make test-tools" has installed it, and otherwise the system's
RocksDB. --engine accepts these peers:

  pebble, rocksdb      up to four memtables, each flushed separately
  pebble-same-memory, rocksdb-same-memory
                       the same memtable memory and flush size as cambium
  pebble-unstopped     stops writes at 1000 L0 sublevels instead of 12, as
                       CockroachDB does
  pebble-filtered      also uses the last level's Bloom filters in Get
  rocksdb-direct       uses direct I/O instead of the page cache
  badger               Badger v4, which can exceed a limit of 1 GiB and be killed
  pebble-blob, rocksdb-blob, badger-blob
                       store values of at least 512 bytes outside the LSM tree, in
                       blob files or value logs with garbage collection

Cambium flushes several small memtables together, which uses more memory and saves
compaction work. The same-memory variants show how much of a difference has that
cause alone.

The peers use the page cache, Bloom filters and their own default compression. That
is Snappy, except that RocksDB 11.8 defaults to LZ4. Cambium's default is Snappy,
with zstd in the lowest levels.

A peer's block cache gets the budget minus the memtables and an eighth for buffers.
If --memory is set and the data exceeds that size, Pebble and RocksDB get only an
eighth of the budget plus room for their filters and indexes. The rest is left to
the page cache, which holds blocks compressed. --peer-cache overrides this choice.`

const reportHelp = `Write amplification is the bytes written divided by the user bytes, which are the
keys and values that the engine accepted. With compression it can be less than 1.

  before        the value when the last operation returned
  after         the value once the engine has settled, which means that it has
                flushed its memtables and finished its compactions
  kernel        the process's write_bytes from /proc/self/io
  unattributed  the part that only the kernel counted, for an engine with
                incomplete counters

Space amplification is the disk space of the directory divided by the size of the
live keys and values. The column tables excludes WAL files.

Block reads are the misses of an engine's block cache. The page cache may serve them.

Device reads are the requests that reached the block device, so they are comparable
between engines. They are not reported on a file system without its own block
device, such as overlayfs or Btrfs.

Stalls are the write delays that the engine reports.

The comparison with each peer shows the cambium policy that writes least while using
no more space than the peer. The target is at most 0.9 times the peer's write
amplification. "none" means that every policy used more space.`

const chartsHelp = `--html writes one self-contained file. It charts write amplification by cause and
level, latency distributions, throughput with stalls, level sizes, and the flushes
and compactions. With several rounds, the time series show the round of median
duration. The chart in the README comes from this command:

  kvbench writeamp --engine cambium --keys 200000 --value-size 500 --memtable 512KiB \
      --compression none --html report.html

--svg writes the chart of growth, space or a cluster scenario.`

const compareHelp = `To check a change for regressions, run the same command before and after it with
--benchstat. Then compare the files with golang.org/x/perf/cmd/benchstat:

  kvbench run fillrandom,readrandom --runs 6 --benchstat base.txt
  kvbench run fillrandom,readrandom --runs 6 --benchstat new.txt
  benchstat base.txt new.txt`

const jsonHelp = `Engine reports have the schema cambium.kvbench/1, and cluster reports have
cambium.kvbench.cluster/3. Within a schema version, a measured figure keeps its
field. Durations are in nanoseconds (_ns) and sizes are in bytes. A value that was
not measured is absent or 0.

An engine report has these fields:

  kind, time, command, build, machine, config
              the origin of the report
  runs[]      one engine and policy in one round: name, round, config, phases,
              whole (totals), isolation, problems, setup, metadata_bytes,
              out_of_memory
  fairness[]  the table of conditions
  ratios[]    cambium's metrics divided by those of the best peer
  scale       the value of --scale
  scores[]    the rows of the scorecard: the fields of a ratio, and name, about,
              setup, medians (by engine), target, limit_ns, met
  verdicts[]  the comparison with each peer: peer, step, moment, factor, space, own,
              own_factor, own_space, ratio, met

Each element of runs[].phases[] is one workload, with these fields:

  workload, loop, rate, stream_hash, ops, elapsed_ns, throughput, settle_ns, slowest_ns
  stalls, reads, levels[], space, runs, process
              the corresponding lines of the text report
  latency[]   for each type of operation: count, mean_ns, p50_ns to max_ns, and a
              curve[] of share and ns
  at_end, settled
              write amplification: user_bytes, total, factor, kernel, and rows[] of
              cause, level, reason and bytes
  series[]    samples over time: at_ns, ops, longest_ns, disk, live, runs, debt,
              stalled_ns, levels[]
  jobs[]      flushes and compactions: kind, reason, from, to, at_ns, took_ns, read,
              written`

const missionHelp = `kvbench cluster --scenario mission measures p99 latency with more data than memory,
during node failures and under overload. It starts three nodes with 256 MiB each, and
writes a million values of 1,000 bytes. In each step, 256 clients then send operations
for 15 s, on a fixed schedule. Keys are chosen uniformly, and 80 % of the operations
are gets. A pause of 15 s follows a step with failures, so that load shedding can end.
A run takes about 35 minutes and 5 GB of disk.

Except for the overloads, each step runs at 1,000 operations per second in total, and
then with the suffix -3x at 3,000. In the project's goal, each node has its own
machine, coordinates 1,000 operations per second and is a replica for 3,000. Three
nodes that serve 1,000 in total put that load on one machine, so 3,000 are three
times the mission's load.

  healthy            quorum operations, 30 s after the keys were written
  gets               only gets
  flush              the first window of 3 s in which a node completes a flush
  killed             the last node is killed, and restarts after a third of the step
  paused             it is paused for 150 of every 200 ms
  restarted          it shuts down cleanly and starts again
  rebuilt            it starts with an empty disk
  compacting         all nodes compact, after a burst of puts
  overload           twice the capacity, which a closed loop measures first;
                     overload-onset reports the first 2 s
  linearizable       linearizable operations on the same keys
  linearizable-keys  the same on two fifths of the keys, after they were written
                     linearizably
  linearizable-gets  only gets of those keys
  linearizable-overload
                     as overload, on those keys

The steps with the suffix -3x have no targets. Those of the others are:

  - The p99 is below 10 ms for gets and 20 ms for puts, except under overload.
  - Under overload, 80 % of the capacity succeeds, with a p99 below 250 ms. In the
    other steps, no operation fails.
  - linearizable-gets takes less than 1.3 times the CPU time of gets.

After the last fault, kvbench reads every key. A lost write or a stale get fails the
run. The chart in mission.svg shows the p99 in each second of the first round.

--phases selects steps by their names without the suffix. With --rate, each runs once
at that rate, so --rate 1000 measures only the mission's load. --start, --memory,
--keys, --value-size, --duration and --sync change the setup. The systems in --peer
run healthy, killed, paused and restarted.

With --reuse, a run starts from the data that an earlier one has kept in --dir. The
first put of each key then has no causal context, and the other keys only need to be
present and intact. The data of a run that fails or has linearizable steps is not
reused, so leave those steps out with --phases.`

const upkeepHelp = `kvbench cluster --scenario upkeep shows whether the cost of a routine event follows
the changes or the stored data. It starts three nodes with 256 MiB each, and writes
incompressible values of 1,000 bytes, a tenth of them linearizably. It runs the
events with 250,000 keys and with a million, and charts the bytes read, written and
sent in upkeep.svg. A run takes about 30 minutes and 7 GB of disk. It needs Linux,
a file system with direct I/O, and kvnode and kvctl in kvbench's directory.

  steady            only the load runs, for --duration
  restart           n3 shuts down cleanly, starts again and runs for 3 s
  missed-writes     n3 returns after a kill and 30 linearizable writes
  corrupt-values    n3 restarts with a damaged block in its largest table, and heals
  corrupt-versions  the same in its index of versions
  first-backup      kvctl backup create exports all keys
  backup            it runs again after 1 % of the keys have changed and all nodes
                    have restarted
  rebuild           n3 starts with an empty disk
  join              n4 joins the cluster
  restore           an empty cluster restores a last backup, without the load

In restart, missed-writes, backup and the corruptions, each node should read less
than 10 % of its stored bytes. In rebuild and join, the receiver should write, and the
nodes should send, less than 1.5 bytes per byte copied. These targets are meant for
several GB of data.

During an event, kvbench sends 300 operations per second to a thousandth of the keys,
and checks the gets. After an event that brings data to a node, it stops n1 and n2
and checks every value on the remaining nodes.

The figures include the load, the scrub and all compactions, so they are upper
bounds. Counting continues until the disks have been idle for --duration.

  stored              the size of the live tables and blob files afterwards
  read, written, CPU  the kernel's counters of the nodes' processes
  compacted           the part of written that compactions and backfills wrote
  sent                the nodes' gRPC traffic, without gossip and etcd
  CPU s/GB            the CPU time of all nodes per GB copied

--phases selects events, and --keys takes one number or a list. With --reuse, every
run starts from a copy of the same loaded data, which can double the disk use.`

const systemsHelp = `kvbench cluster --peer also measures other systems, with as many servers as there
are nodes. Run "make peers" first. The systems give different guarantees:

  cambium  A put carries the causal context of the client's previous write.
           --consistency and --sync set the guarantees, but a linearizable write is
           always synced.
  etcd     Every put is synced. A get is linearizable, which is stronger than a
           quorum read.
  nats     Every put is synced. A get reads only the leader, which does not confirm
           that it still leads.
  redis    A put is SET and WAIT 1, and follows --sync. A get reads only the
           primary, n1, which is weaker than a quorum read.

In the phase cas, all clients increment one key and retry on conflict. One operation
is one successful increment. Cambium's figures for this phase use the client's opt-in
UpdateOptions.AllowUncommitted, in which the update function may see a value that
never commits. They do not describe the default mode of Update.

The speed of a cloud machine varies from minute to minute. With --rate max, all
systems therefore stay up and receive load in interleaved slices of one second. At
other rates they run one after another, so compare only the medians of several rounds.

The targets are minimum ratios of cambium's throughput to that of a peer:

                     quorum, per-second  quorum, per-write  linearizable
  put / etcd         4                   2                  2
  get / etcd         3                   3                  2.5
  cas / etcd                                                10
  put or get / nats                                         1.2`

const outcomesHelp = `Except in shared-put, each key has one writer. Each value contains a version, so
kvbench can check every get.

  failed            the operation is known to have had no effect
  unknown           the operation may have taken effect
  stale             a get returned only versions older than an acknowledged one
  missing           a get found no value
  wrong             a get returned a value that was never written to its key, which
                    fails the run
  siblings read     gets that returned several values
  siblings created  puts that left several values
  cas retries       compare-and-swap attempts that lost to another client
  longest gap, median gap
                    the longest time without a success, for the worst and the median
                    client; at a fixed rate this is mostly idle time
  keys lost         keys that lost an acknowledged write, which fails the run
  successful        the share of the requests that succeeded within 5 s, including the
                    client's retries

CPU time is reported per successful operation. It determines throughput if servers
and clients share cores. It rises at lower load, because batches are smaller.

The table Costs is per successful operation too. It includes the servers' background
work, which dominates at low rates.

  disk reads/op     reads of the whole device, including those of other programs
  fsyncs/op         fsyncs of the servers' WALs
  peer messages/op  requests between the servers, without their replies
  heap bytes/op     bytes that all servers together have allocated on the Go heap

The machine's p99 is how late kvbench's main process woke from short sleeps during
the step. The servers and the clients run in other processes.
Such delays come from the hypervisor or from busy CPUs, so the measured system can
raise them too. kvbench never subtracts them.`
