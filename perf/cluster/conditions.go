package cluster

import (
	"fmt"
	"os/exec"
	"slices"
	"strings"

	"github.com/cambiumdb/cambium/perf/internal/loadgen"
	perfreport "github.com/cambiumdb/cambium/perf/internal/report"

	"github.com/cambiumdb/cambium/internal/tool/proc"
)

// The versions that perf/peers/go.mod requires.
const (
	etcdVersion = "3.7.5"
	natsVersion = "2.15.4"
)

// fairness returns the table of conditions under which each engine is measured.
func fairness(cfg Config) ([]perfreport.Condition, error) {
	servers, redis := fmt.Sprint(cfg.Nodes), ""
	if len(cfg.Endpoints) > 0 {
		servers = "existing cluster at " + strings.Join(cfg.Endpoints, ",")
	}
	if cfg.Zones > 0 {
		servers += fmt.Sprintf(" in %d zones with %s added per round trip", cfg.Zones, cfg.ZoneDelay)
	}
	for _, p := range cfg.Peers {
		if p != loadgen.Redis {
			continue
		}
		out, err := exec.Command("redis-server", "--version").Output()
		if err != nil {
			return nil, fmt.Errorf("redis-server: %w\n  try: make peers, or apt-get install redis-server", err)
		}
		redis = proc.Field(string(out), "v")
	}
	durable := map[string]string{"per-second": "synced once a second", "per-write": "synced before it is acknowledged"}[cfg.Sync]
	put, sync := cfg.Consistency+", with the causal context of the previous put", durable
	if cfg.Consistency == linearizable {
		put, sync = linearizable, "synced before it is acknowledged"
	}
	rows := []perfreport.Condition{
		{Name: "version", Values: map[string]string{loadgen.Etcd: etcdVersion, loadgen.NATS: natsVersion, loadgen.Redis: redis}},
		{Name: "servers", Values: map[string]string{
			loadgen.Cambium: servers + ", with up to 3 copies of each key",
			loadgen.NATS:    fmt.Sprintf("%d, one bucket with 3 replicas", cfg.Nodes),
			loadgen.Etcd:    fmt.Sprintf("%d members", cfg.Nodes),
			loadgen.Redis:   fmt.Sprintf("a primary and %d replicas", cfg.Nodes-1),
		}},
		{Name: "put", Values: map[string]string{
			loadgen.Cambium: put, loadgen.Etcd: "put", loadgen.NATS: "put", loadgen.Redis: "SET and WAIT 1 in one message",
		}},
		{Name: "get", Values: map[string]string{
			loadgen.Cambium: cfg.Consistency, loadgen.Etcd: "linearizable", loadgen.NATS: "at the leader, which asks no replica",
			loadgen.Redis: "GET at the primary",
		}},
		{Name: "durability", Values: map[string]string{
			loadgen.Cambium: sync,
			loadgen.Etcd:    "synced before it is acknowledged (its default)",
			loadgen.NATS:    "sync_interval: always",
			loadgen.Redis:   durable + " by the primary; replicas acknowledge what they have received",
		}},
		{Name: "clients", Values: map[string]string{
			loadgen.Cambium: "distrib/client, a stream to each node",
			loadgen.Etcd:    "clientv3, a connection to each member",
			loadgen.NATS:    "nats.go, one connection",
			loadgen.Redis:   "go-redis, a connection for each client",
		}},
	}
	if slices.ContainsFunc(cfg.Mixes, func(m Mix) bool { return m.CAS }) {
		rows = append(rows, perfreport.Condition{Name: "cas", Values: map[string]string{
			loadgen.Cambium: "Client.Update: compare-and-swap, retried on conflict", loadgen.Etcd: "transaction: put if the revision is unchanged, else get",
		}})
	}
	if cfg.Scenario == mission {
		const unlimited = "no limit, and the page cache"
		rows = append(rows, perfreport.Condition{Name: "memory", Values: map[string]string{
			loadgen.Cambium: cfg.Memory.String() + " for each engine", loadgen.Etcd: unlimited, loadgen.NATS: unlimited, loadgen.Redis: unlimited,
		}})
	}
	if cfg.Scenario == upkeep {
		rows = append(rows, perfreport.Condition{Name: "linearizable", Values: map[string]string{loadgen.Cambium: "the puts and gets of every tenth key"}})
	}
	engines := map[string]bool{}
	for _, e := range cfg.engines() {
		engines[e] = true
	}
	for _, row := range rows {
		for e := range row.Values {
			if !engines[e] || row.Values[e] == "" {
				delete(row.Values, e)
			}
		}
	}
	return rows, nil
}
