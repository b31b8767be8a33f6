package cluster

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/cambiumdb/cambium/internal/tool/cli"
	"github.com/cambiumdb/cambium/perf/internal/loadgen"
)

// Config describes a benchmark. Every report includes it.
type Config struct {
	// An existing cluster to measure instead of starting Nodes.
	Endpoints   []string `json:"endpoints,omitempty"`
	Nodes       int      `json:"nodes"`
	Peers       []string `json:"peers,omitempty"` // other systems to measure: etcd, nats, redis
	Consistency string   `json:"consistency"`     // one, quorum, all or linearizable
	// Sync mode of the started servers: per-write or per-second.
	Sync         string        `json:"sync"`
	Memory       cli.Size      `json:"memory"` // of each started Cambium node
	Clients      int           `json:"clients"`
	Keys         int64         `json:"keys"`
	ValueSize    cli.Size      `json:"value_size"`
	Compressible float64       `json:"compressible"`
	Mixes        []Mix         `json:"mixes"`
	Rate         Rate          `json:"rate"`
	Duration     time.Duration `json:"duration_ns"` // length of each step
	Rounds       int           `json:"rounds"`
	Chaos        []event       `json:"chaos,omitempty"`
	Seed         uint64        `json:"seed"`

	Zones     int           `json:"zones,omitempty"`         // number of zones of the started nodes, or 0
	ZoneDelay time.Duration `json:"zone_delay_ns,omitempty"` // added to each round trip between zones

	// HotKey replaces Mixes with the measurements in hot_key.go.
	HotKey bool `json:"hot_key,omitempty"`

	// Scenario is empty, "mission" or "upkeep". A scenario replaces Mixes with its own steps. If
	// Steps is not empty, it selects some of them.
	Scenario string   `json:"scenario,omitempty"`
	Steps    []string `json:"steps,omitempty"`
	// Reuse keeps the data of a scenario, and starts from the data that an earlier round has kept.
	Reuse bool `json:"reuse,omitempty"`
	// Partition puts all keys of the scenario "upkeep" into one partition of an ordered namespace.
	Partition bool `json:"partition,omitempty"`

	nodeEnv []string // further settings of the started nodes
}

// DefaultConfig returns the default settings. The caller must also set Nodes or Endpoints.
func DefaultConfig() Config {
	return Config{
		Consistency: "quorum", Sync: "per-write", Memory: 1 << 30, Clients: 64, Keys: 20_000, ValueSize: 1024, Compressible: 2,
		Mixes: []Mix{{Name: "put", Puts: 100}, {Name: "get", Puts: 0}}, Rate: halfRate, Duration: 10 * time.Second, Rounds: 1, Seed: 1,
	}
}

// maxNodes limits the number of servers that a benchmark starts on one machine.
const maxNodes = 32

// linearizable is the value of Config.Consistency that selects linearizable operations.
const linearizable = "linearizable"

// engines returns the names of all systems to measure, starting with Cambium.
func (c Config) engines() []string { return append([]string{loadgen.Cambium}, c.Peers...) }

// validate returns a usage error for the first invalid field.
func (c Config) validate() error {
	switch {
	case len(c.Endpoints) > 0 && c.Scenario != "":
		return c.validateScenario()
	case len(c.Endpoints) > 0 && c.Nodes > 0:
		return cli.Usagef("--endpoint and --start cannot be combined: measure either an existing cluster or a new local one")
	case len(c.Endpoints) == 0 && (c.Nodes < 1 || c.Nodes > maxNodes):
		return cli.Usagef("--start %d: want 1 to %d nodes, or --endpoint HOST:PORT for an existing cluster", c.Nodes, maxNodes)
	case c.Zones < 0 || (c.Zones > 0 && (len(c.Endpoints) > 0 || len(c.Peers) > 0)):
		return cli.Usagef("--zones %d: want a positive number, with --start and without --peer", c.Zones)
	case c.ZoneDelay != 0 && c.Zones < 2:
		return cli.Usagef("--zone-delay needs --zones 2 or more")
	case c.ZoneDelay < 0 || c.ZoneDelay > time.Second || c.ZoneDelay%time.Millisecond != 0:
		return cli.Usagef("--zone-delay %s: want whole milliseconds, up to 1s", c.ZoneDelay)
	case len(c.Endpoints) > 0 && len(c.Chaos) > 0:
		return cli.Usagef("--chaos can only signal processes that kvbench started: use it with --start")
	case c.HotKey && (len(c.Endpoints)+len(c.Peers)+len(c.Chaos) > 0 || c.Consistency == linearizable):
		return cli.Usagef("--hot-key starts its own cluster and includes linearizable puts: use it without --endpoint, --peer, --chaos and --consistency %s",
			linearizable)
	case c.HotKey && (c.Rate == maxRate || c.Clients%2 != 0):
		return cli.Usagef("--hot-key puts half of a fixed load on one key: want an even number of --clients, and a --rate other than max")
	case c.Clients < 1 || c.Clients > 4096:
		return cli.Usagef("--clients %d: want 1 to 4096", c.Clients)
	case c.Keys < int64(c.Clients) || c.Keys > 100_000_000:
		return cli.Usagef("--keys %d: want between %d (one key per client) and 100,000,000", c.Keys, c.Clients)
	case c.ValueSize < loadgen.MinValueSize || c.ValueSize > 1<<20:
		return cli.Usagef("--value-size %s: want between %d bytes (to hold the key index and version) and 1MiB", c.ValueSize, loadgen.MinValueSize)
	case c.Duration <= 0:
		return cli.Usagef("--duration %s: want a positive duration such as 10s", c.Duration)
	case c.Rounds < 1 || c.Rounds > 100:
		return cli.Usagef("--runs %d: want 1 to 100", c.Rounds)
	case len(c.Mixes) == 0:
		return cli.Usagef("--phases is empty: want one or more of put, plain-put, shared-put, get, cas, txn")
	case slices.ContainsFunc(c.Mixes, func(m Mix) bool { return m.CAS || m.Txn }) &&
		(c.Consistency != linearizable || slices.ContainsFunc(c.Peers, func(p string) bool { return p != loadgen.Etcd })):
		return cli.Usagef("--phases cas and txn require --consistency %s and support only --peer %s", linearizable, loadgen.Etcd)
	case slices.ContainsFunc(c.Mixes, func(m Mix) bool { return m.Txn }) && c.Keys < 2*int64(c.Clients):
		return cli.Usagef("--keys %d: the phase txn needs two keys for each of the %d clients", c.Keys, c.Clients)
	case slices.ContainsFunc(c.Mixes, func(m Mix) bool { return m.Plain }) && len(c.Peers) > 0:
		return cli.Usagef("--phases plain-put and shared-put apply only to Cambium and cannot be combined with --peer")
	case slices.ContainsFunc(c.Mixes, func(m Mix) bool { return m.Shared }) && len(c.Chaos) > 0:
		return cli.Usagef("--chaos cannot check for lost writes in the phase shared-put: use plain-put")
	}
	for _, p := range c.Peers {
		if p != loadgen.Etcd && p != loadgen.NATS && p != loadgen.Redis {
			return cli.Usagef("--peer %q is unknown: want %s, %s or %s", p, loadgen.Etcd, loadgen.NATS, loadgen.Redis)
		}
	}
	for _, f := range []struct {
		flag, got string
		want      []string
	}{
		{"--consistency", c.Consistency, []string{"one", "quorum", "all", linearizable}},
		{"--sync", c.Sync, []string{"per-write", "per-second"}},
	} {
		if !slices.Contains(f.want, f.got) {
			return cli.Usagef("%s %q is unknown: want one of %s", f.flag, f.got, strings.Join(f.want, ", "))
		}
	}
	for _, e := range c.Chaos {
		n := len(c.serverNames())
		if !slices.Contains(c.serverNames(), e.Node) {
			return cli.Usagef("--chaos %s: there is no %s; the servers are n1 to n%d", e, e.Node, n)
		}
	}
	return c.validateScenario()
}

// serverNames returns the names of each engine's servers: n1, n2 and so on.
func (c Config) serverNames() (names []string) {
	for i := range c.Nodes {
		names = append(names, serverName(i))
	}
	return names
}

func serverName(index int) string { return fmt.Sprintf("n%d", index+1) }

// Mix is the operation mix of one phase.
type Mix = loadgen.Mix

// ParsePhases parses a list of single-operation phases, such as "put,get,cas".
func ParsePhases(s string) (all []Mix, err error) {
	for word := range strings.SplitSeq(s, ",") {
		switch strings.TrimSpace(word) {
		case "put":
			all = append(all, Mix{Name: "put", Puts: 100})
		case "plain-put":
			all = append(all, Mix{Name: "plain-put", Puts: 100, Plain: true})
		case "shared-put":
			all = append(all, Mix{Name: "shared-put", Puts: 100, Plain: true, Shared: true})
		case "get":
			all = append(all, Mix{Name: "get", Puts: 0})
		case "cas":
			all = append(all, Mix{Name: "cas", CAS: true})
		case "txn":
			all = append(all, Mix{Name: "txn", Txn: true})
		default:
			return nil, cli.Usagef("--phases %q: unknown phase %q: want put, plain-put, shared-put, get, cas or txn", s, word)
		}
	}
	return all, nil
}

// ParseMix parses the percentages of a mixed phase, such as "put=50,get=50".
func ParseMix(s string) (Mix, error) {
	shares := map[string]int{}
	for part := range strings.SplitSeq(s, ",") {
		name, value, _ := strings.Cut(strings.TrimSpace(part), "=")
		n, err := strconv.Atoi(value)
		_, twice := shares[name]
		if err != nil || n < 0 || twice || (name != "put" && name != "get") {
			return Mix{}, cli.Usagef("--mix %q: invalid entry %q: write it like put=50,get=50", s, part)
		}
		shares[name] = n
	}
	if shares["put"]+shares["get"] != 100 {
		return Mix{}, cli.Usagef("--mix %q: the percentages add up to %d: want 100", s, shares["put"]+shares["get"])
	}
	return Mix{Name: "mix", Puts: shares["put"]}, nil
}

// Rate is the number of operations per second that all clients together start. It implements
// pflag.Value.
type Rate float64

// Special values of Rate.
const (
	maxRate  Rate = 0  // a closed loop, as fast as the servers respond
	halfRate Rate = -1 // a closed loop, then an open loop at half of its throughput
)

// Set parses a positive number, "max" or "half".
func (r *Rate) Set(s string) error {
	switch s {
	case "max":
		*r = maxRate
		return nil
	case "half", "50%":
		*r = halfRate
		return nil
	}
	n, err := strconv.ParseFloat(s, 64)
	if err != nil || !(n > 0 && n <= 1e9) {
		return cli.Usagef("invalid rate %q: want operations per second, max or half", s)
	}
	*r = Rate(n)
	return nil
}

// Type returns the name of the value in help texts.
func (r *Rate) Type() string { return "rate" }

// String formats the rate in the syntax of Set.
func (r *Rate) String() string {
	switch *r {
	case maxRate:
		return "max"
	case halfRate:
		return "half"
	}
	return strconv.FormatFloat(float64(*r), 'f', -1, 64)
}
