package cluster

import (
	"fmt"
	"os/exec"
	"slices"
	"strings"

	"github.com/cambiumdb/cambium/perf"
	"github.com/cambiumdb/cambium/perf/internal/loadgen"

	"github.com/cambiumdb/cambium/internal/proc"
)

// etcdVersion is that of perf/peers/go.mod.
const etcdVersion = "3.7.3"

// fairness says under which conditions each engine is measured.
func fairness(cfg Config) ([]perf.Condition, error) {
	servers, redis := fmt.Sprint(cfg.Nodes), ""
	if len(cfg.Endpoints) > 0 {
		servers = "as they run at " + strings.Join(cfg.Endpoints, ",")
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
	put, sync := cfg.Consistency+", with the context of the writer's last", durable
	if cfg.Consistency == linearizable {
		put, sync = linearizable, "synced before it is acknowledged"
	}
	rows := []perf.Condition{
		{Name: "version", Values: map[string]string{loadgen.Etcd: etcdVersion, loadgen.Redis: redis}},
		{Name: "servers", Values: map[string]string{loadgen.Cambium: servers + ", 3 copies of each key", loadgen.Etcd: fmt.Sprintf("%d members", cfg.Nodes), loadgen.Redis: fmt.Sprintf("a primary and %d replicas", cfg.Nodes-1)}},
		{Name: "put", Values: map[string]string{loadgen.Cambium: put, loadgen.Etcd: "put", loadgen.Redis: "SET and WAIT 1 in one message"}},
		{Name: "get", Values: map[string]string{loadgen.Cambium: cfg.Consistency, loadgen.Etcd: "linearizable", loadgen.Redis: "GET at the primary"}},
		{Name: "a write at a server", Values: map[string]string{loadgen.Cambium: sync, loadgen.Etcd: "synced before it is acknowledged (its default)", loadgen.Redis: durable + " by the primary; replicas acknowledge what they have received"}},
		{Name: "clients", Values: map[string]string{loadgen.Cambium: "distrib/client, a stream to each node", loadgen.Etcd: "clientv3, a connection to each member", loadgen.Redis: "go-redis, a connection for each client"}},
	}
	if slices.ContainsFunc(cfg.Mixes, func(m Mix) bool { return m.CAS }) {
		rows = append(rows, perf.Condition{Name: "cas", Values: map[string]string{
			loadgen.Cambium: "Update of the client: compare-and-swap of what the others are about to write", loadgen.Etcd: "a transaction: put if the revision is as it was, else get",
		}})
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
