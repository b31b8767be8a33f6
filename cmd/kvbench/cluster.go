package main

import (
	"os"
	"strings"

	"github.com/spf13/cobra"

	"github.com/cambiumdb/cambium/perf/cluster"
)

func clusterCommand(parsed *bool) *cobra.Command {
	c := &cluster.Command{Config: cluster.DefaultConfig(), Args: os.Args, Stdout: os.Stdout, Stderr: os.Stderr}
	cfg := &c.Config
	var chaos, phases, mix string
	cmd := &cobra.Command{
		Use:   "cluster (--scenario NAME | --start N | --endpoint HOST:PORT,..)",
		Short: "benchmark a cluster, optionally compared with etcd, NATS and Redis",
		Long: `Generates load on a cluster through the Go client. Reports throughput, latency,
operation outcomes, stale or missing reads, and CPU time per operation. --start
runs local nodes in a temporary directory, using the kvnode binary in the same
directory as kvbench.

--scenario mission measures p99 latency during faults and under overload, and
--scenario upkeep measures the cost of routine events. kvbench help mission and
kvbench help upkeep describe them. kvbench help outcomes explains the report.

With --rate half, each phase first runs as fast as possible. It then runs in an
open loop at half that rate, with latency measured from the scheduled start.

--chaos kills (SIGKILL) or pauses (SIGSTOP) the servers n1, n2, ... during a phase.
With --rate half, it applies only to the open loop. Afterwards all servers are
restored, and the report shows how long the replicas took to converge and whether
any acknowledged write was lost.

--hot-key puts half of all requests on one key, for gets, plain puts and linearizable
puts. The p99 of the other keys should be less than twice that of the same load
spread evenly. An error on any other key fails the run.

After the phases plain-put and shared-put, kvbench puts each key once more. Unless
--consistency is one, the run fails if a key then has any other value. plain-put
should reach 0.8 times the throughput of put.

With several sizes in --start, the last table compares them, and --json writes one
document for each. All processes share one machine, so throughput does not grow with
the size. --zone-delay applies to replication, Paxos and repair, but not to clients,
gossip or etcd.

--peer also measures etcd, NATS KV or Redis. kvbench help systems compares their
guarantees and lists the targets.`,
		Example: "  kvbench cluster --scenario mission\n" +
			"  kvbench cluster --scenario upkeep --keys 500000 --phases restart,rebuild\n" +
			"  kvbench cluster --start 3 --peer etcd,nats,redis --runs 3\n" +
			"  kvbench cluster --start 3 --peer etcd --consistency linearizable --phases put,get,cas --clients 16\n" +
			"  kvbench cluster --start 3 --mix put=50,get=50 --rate 2000 --duration 30s --chaos kill:n3@10s+5s,stop:n2@20s+3s\n" +
			"  kvbench cluster --start 3 --keys 100 --phases shared-put,plain-put,put --rate max --duration 60s\n" +
			"  kvbench cluster --start 3 --hot-key\n" +
			"  kvbench cluster --start 3,7,15 --zones 3 --zone-delay 1ms --mix put=50,get=50 --duration 30s --chaos kill:n3@5s+5s,stop:n2@20s+3s\n" +
			"  kvbench cluster --endpoint 10.0.0.1:7800 --rate 5000 --duration 60s",
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) (err error) {
			*parsed = true
			if err = cfg.SetChaos(chaos); err != nil {
				return err
			}
			if cfg.Scenario != "" {
				applyScenario(c, cmd.Flags().Changed, phases)
			} else if cfg.Mixes, err = cluster.ParsePhases(phases); err != nil {
				return err
			}
			if mix != "" {
				one, err := cluster.ParseMix(mix)
				if err != nil {
					return err
				}
				cfg.Mixes = []cluster.Mix{one}
			}
			if cfg.HotKey && !cmd.Flags().Changed("runs") {
				cfg.Rounds = 3
			}
			return c.Run(cmd.Context())
		},
	}
	f := cmd.Flags()
	f.StringVar(&cfg.Scenario, "scenario", "", "run the scenario of this name, mission or upkeep, which has its own defaults")
	f.StringSliceVar(&cfg.Endpoints, "endpoint", nil, "addresses of the nodes of a running cluster (TLS is not supported)")
	f.IntSliceVar(&c.Sizes, "start", nil, "number of local nodes to start, or several numbers to compare, such as 3,7,15")
	f.IntVar(&cfg.Zones, "zones", 0, "number of zones over which the started nodes are spread")
	f.DurationVar(&cfg.ZoneDelay, "zone-delay", 0, "time added to each round trip between nodes in different zones, in whole milliseconds")
	f.StringSliceVar(&cfg.Peers, "peer", nil, "other systems to measure: etcd, nats, redis")
	f.StringVar(&cfg.Consistency, "consistency", cfg.Consistency, "consistency level of puts and gets: one, quorum, all, linearizable")
	f.StringVar(&cfg.Sync, "sync", cfg.Sync, "WAL sync policy of the started servers: per-write, per-second")
	f.Var(&cfg.Memory, "memory", "memory budget of each started node")
	f.IntVar(&cfg.Clients, "clients", cfg.Clients, "number of concurrent clients, each with one operation in flight")
	f.Int64SliceVar(&c.KeyCounts, "keys", []int64{cfg.Keys},
		"number of keys, all of which are written before the measurement; --scenario upkeep compares several numbers")
	f.BoolVar(&cfg.Partition, "partition", false, "with --scenario upkeep, put all keys into one partition of an ordered namespace")
	f.Var(&cfg.ValueSize, "value-size", "value size in bytes, such as 1000 or 64KiB")
	f.Float64Var(&cfg.Compressible, "compressible", cfg.Compressible, "compression ratio of the values; 1 is incompressible")
	f.StringVar(&phases, "phases", "put,get", "phases to run in order: put, plain-put (no causal context), "+
		"shared-put (no context, and all clients write all keys), "+
		"get, cas (all clients increment one key; needs --consistency linearizable), "+
		"txn (uncontended transactions that write two keys; needs it too); "+
		"with --scenario mission, some of "+strings.Join(cluster.ScenarioSteps("mission"), ", ")+
		"; with --scenario upkeep, some of "+strings.Join(cluster.ScenarioSteps("upkeep"), ", "))
	f.StringVar(&mix, "mix", "", "run one mixed phase instead of --phases, with percentages such as put=50,get=50")
	f.BoolVar(&cfg.HotKey, "hot-key", false,
		"measure the effect of a hot key on other keys instead of --phases; --runs defaults to 3")
	f.Var(&cfg.Rate, "rate", "operations per second, issued on a fixed schedule (open loop); "+
		"max runs as fast as possible (closed loop); half runs at max and then at half of that rate")
	f.DurationVar(&cfg.Duration, "duration", cfg.Duration, "how long each phase is measured")
	f.IntVar(&cfg.Rounds, "runs", cfg.Rounds, "number of rounds; each round measures every system with new servers")
	f.StringVar(&chaos, "chaos", "",
		"faults to inject, as ACTION:SERVER@START[+DURATION], such as kill:n3@30s,stop:n2@5s+3s; without a duration, a fault lasts until the phase ends")
	f.Uint64Var(&cfg.Seed, "seed", cfg.Seed, "seed for the generated operations and values")
	f.BoolVar(&c.Strict, "strict", false, "exit with 1 when a target is missed")
	f.StringVar(&c.Dir, "dir", "",
		"parent directory for the servers' data; the directory is kept, but the data is removed unless --reuse is set (default: a temporary directory)")
	f.BoolVar(&cfg.Reuse, "reuse", false, "keep the scenario's data in --dir, and start from it in later rounds and runs instead of writing the keys")
	f.StringVar(&c.Profile, "profile", "",
		"directory for CPU profiles of the clients and the started nodes, one for each phase of the last round; profiling lowers throughput")
	f.StringVar(&c.JSON, "json", "", "write the report as JSON to this file; with -, JSON goes to stdout and the text to stderr")
	f.StringVar(&c.SVG, "svg", "", "write the scenario's chart to this file (default: mission.svg or upkeep.svg)")
	f.StringVar(&c.Markdown, "markdown", "", "write the result tables to this Markdown file, as the section named by --title")
	f.StringVar(&c.Title, "title", "", "section title for --markdown; an existing section is replaced (default: the command line)")
	cmd.MarkFlagsMutuallyExclusive("hot-key", "phases")
	cmd.MarkFlagsMutuallyExclusive("hot-key", "mix")
	cmd.MarkFlagsMutuallyExclusive("scenario", "mix")
	return cmd
}

// applyScenario gives the flags that the user has not changed the defaults of the scenario.
func applyScenario(c *cluster.Command, changed func(flag string) bool, phases string) {
	cfg := &c.Config
	scenario := cluster.ScenarioDefaults(cfg.Scenario)
	defaults := scenario.Config
	cfg.Keys = defaults.Keys
	cfg.Nodes = defaults.Nodes
	for flag, apply := range map[string]func(){
		"memory":       func() { cfg.Memory = defaults.Memory },
		"keys":         func() { c.KeyCounts = scenario.KeyCounts },
		"compressible": func() { cfg.Compressible = defaults.Compressible },
		"rate":         func() { cfg.Rate = defaults.Rate },
		"value-size":   func() { cfg.ValueSize = defaults.ValueSize },
		"clients":      func() { cfg.Clients = defaults.Clients },
		"duration":     func() { cfg.Duration = defaults.Duration },
		"svg":          func() { c.SVG = scenario.SVG },
	} {
		if !changed(flag) {
			apply()
		}
	}
	if changed("phases") {
		cfg.Steps = strings.Split(phases, ",")
	}
}

// clientsCommand returns the hidden command with which kvbench runs its cluster load generator in a
// child process.
func clientsCommand(parsed *bool) *cobra.Command {
	return &cobra.Command{
		Use:    cluster.LoadCommand,
		Hidden: true,
		Args:   cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			*parsed = true
			return cluster.ServeLoad(cmd.Context(), os.Stdin, os.Stdout)
		},
	}
}
