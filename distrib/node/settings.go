package node

import (
	"cmp"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/url"
	"strconv"
	"strings"
	"time"

	"github.com/cambiumdb/cambium/distrib/certs"
	"github.com/cambiumdb/cambium/distrib/node/internal/local/replica"
	"github.com/cambiumdb/cambium/distrib/node/internal/upkeep/topology"
	"github.com/cambiumdb/cambium/internal/tool/cli"
)

// setting describes one configuration key and maps it to a field of Config.
type setting struct {
	key          string
	kind         string // type shown in help: string, host:port, list, number, bytes, duration or bool
	defaultValue string
	help         string
	// set parses text into c. If text is invalid, set leaves c unchanged and returns an error that
	// describes the valid values.
	set func(c *Config, text string) error
	// get formats the value in c in the syntax that set accepts.
	get func(c *Config) string
}

func (s setting) flagName() string { return strings.ReplaceAll(s.key, ".", "-") }

func (s setting) envName() string {
	return "CAMBIUM_" + strings.ToUpper(strings.NewReplacer(".", "_", "-", "_").Replace(s.key))
}

// Limits of the settings.
const (
	minWeight, maxWeight = 1.0 / 16, 16
	maxBootstrapExpect   = 1000
	minMemory            = 64 << 20
	minHintBytes         = 1 << 20
	minBackgroundRate    = 64 << 10
	maxOperations        = 1 << 20
	minOperationBytes    = 16 << 20 // larger than the maximum value size
	maxBytes             = 1 << 50
)

// settings is the single source of the flags, the environment variables, the file format, the
// defaults and docs/reference/config.md. Settings of the same group must be adjacent.
var settings = []setting{
	stringSetting("name", "", "node name; must be unique in the cluster and the same on every start (required)",
		func(c *Config) *string { return &c.Name }, optional(certs.CheckName)),
	stringSetting("dir", "", "directory for the node's data and cluster metadata (required)",
		func(c *Config) *string { return &c.Dir }, nil),
	addressSetting("listen", "127.0.0.1:7800", "gRPC address for clients and other nodes; port 0 picks a free port",
		func(c *Config) *string { return &c.Listen }, checkListenAddr),
	addressSetting("advertise", "",
		"gRPC address at which clients and other nodes reach this node (default: the listen address, or an address of this machine if that is a wildcard)",
		func(c *Config) *string { return &c.Advertise }, optional(checkDialAddr)),
	addressSetting("http", "", "address for the HTTP API, the web console, health checks, metrics and profiles; port 0 picks a free port (default: disabled)",
		func(c *Config) *string { return &c.HTTP }, optional(checkListenAddr)),
	listSetting("http-hosts", "further host names under which a node without TLS serves its http port; "+
		"IP addresses, localhost and the hosts of http, listen and advertise always work",
		func(c *Config) *[]string { return &c.HTTPHosts }, checkHostName),
	addressSetting("metrics", "", "address for only metrics and health checks, without TLS or credentials; port 0 picks a free port (default: disabled)",
		func(c *Config) *string { return &c.Metrics }, optional(checkListenAddr)),
	addressSetting("resp", "", "address for the Redis protocol; port 0 picks a free port (default: disabled)",
		func(c *Config) *string { return &c.RESP }, optional(checkListenAddr)),
	addressSetting("resp-advertise", "", "address of this node that Redis clients in Sentinel mode receive, such as a forwarded port or a load balancer "+
		"(default: the resp address, with the advertised host if that is a wildcard)",
		func(c *Config) *string { return &c.RESPAdvertise }, optional(checkDialAddr)),
	boolSetting("resp-allow-flush", false, "allow FLUSHALL, and FLUSHDB in database 0, which delete the keys of all applications",
		func(c *Config) *bool { return &c.RESPAllowFlush }),
	boolSetting("resp-ordered-pipelines", false, "execute the commands of a Redis connection one at a time, which keeps the order between keys",
		func(c *Config) *bool { return &c.RESPOrderedPipelines }),
	addressSetting("gossip", "", "IP address and port for gossip, UDP and TCP (default: a free port on the listen host)",
		func(c *Config) *string { return &c.Gossip }, optional(checkIPAddr)),
	listSetting("join", "gRPC addresses of some nodes of the cluster; all nodes can have the same list",
		func(c *Config) *[]string { return &c.Join }, checkDialAddr),
	{"bootstrap-expect", "number", "0", "create a cluster once this many empty nodes have met and every join address has answered as empty; " +
		"1 starts a single node, and 0 never creates a cluster",
		setBootstrapExpect, func(c *Config) string { return strconv.Itoa(c.BootstrapExpect) }},
	pauseSetting("bootstrap-wait", 3*time.Second, time.Hour,
		"how long an empty node waits for its former cluster to contact it before it creates a new one; 0s disables the wait",
		func(c *Config) *time.Duration { return &c.BootstrapWait }),
	listSetting("etcd", "endpoints of an external etcd for the cluster metadata (default: the nodes run an embedded etcd)",
		func(c *Config) *[]string { return &c.Etcd }, checkEtcdEndpoint),
	stringSetting("zone", "", "failure domain of the node, such as a rack; the replicas of a key are placed in different zones",
		func(c *Config) *string { return &c.Zone }, optional(certs.CheckName)),
	{"weight", "number", "1", fmt.Sprintf("share of the data that the node stores relative to other nodes, %g to %d", minWeight, maxWeight),
		setWeight, func(c *Config) string { return strconv.FormatFloat(c.Weight, 'g', -1, 64) }},
	countSetting("replicas", "3", "replication factor of a new cluster (kvctl cluster plan --replicas changes it later)",
		func(c *Config) *int { return &c.Replicas }, topology.MaxReplicas),
	{"sync", "string", "per-write", "when replicas fsync a write: per-write (before acknowledging it), per-second or none; the last two can lose writes",
		setSync, func(c *Config) string { return c.Sync.String() }},
	pauseSetting("sync-spacing", replica.DefaultSyncIntervalLimit, time.Second,
		"longest pause that a busy node leaves between fsyncs so that more writes share each one, at most 1s; 0s disables the pause",
		func(c *Config) *time.Duration { return &c.SyncSpacing }),
	sizeSetting("memory", "0", "memory budget of the storage engine, at least 64MiB; 0 means up to half of the machine's memory or of the cgroup limit",
		func(c *Config) *int64 { return &c.Memory }, minMemory),
	boolSetting("engine.compress-wal-and-l0", false, "compress the WAL and L0 tables too; saves disk bandwidth and costs CPU time",
		func(c *Config) *bool { return &c.CompressWALAndL0 }),
	boolSetting("engine.pace-compactions", true,
		"pause compactions for part of the time while serving requests; lowers tail latency and raises read amplification",
		func(c *Config) *bool { return &c.DisableCompactionPacing }),
	sizeSetting("hints.bytes", "1GiB", "maximum size of the hints stored for each unreachable node, at least 1MiB",
		func(c *Config) *int64 { return &c.HintBytes }, minHintBytes),
	sizeSetting("hints.rate", "64MiB", "rate limit of hinted handoff in bytes per second, at least 64KiB",
		func(c *Config) *int64 { return &c.HintRate }, minBackgroundRate),
	intervalSetting("scrub.interval", "24h0m0s", "time between two checks of the node's files for corruption",
		func(c *Config) *time.Duration { return &c.ScrubInterval }),
	sizeSetting("scrub.rate", "32MiB", "rate limit of the scrub in bytes per second, at least 64KiB; a busy node uses a quarter",
		func(c *Config) *int64 { return &c.ScrubRate }, minBackgroundRate),
	intervalSetting("repair.interval", "168h0m0s", "time between two comparisons of all replicas; dirty ranges are repaired at once",
		func(c *Config) *time.Duration { return &c.RepairInterval }),
	sizeSetting("repair.rate", "16MiB",
		"bytes per second that the node scans, shared by the periodic repair and the computation of range digests, at least 64KiB",
		func(c *Config) *int64 { return &c.RepairRate }, minBackgroundRate),
	sizeSetting("transfer.rate", "128MiB",
		"bytes per second shared by the node's rebuilds, repairs, topology changes, backups and space reclamation, at least 64KiB",
		func(c *Config) *int64 { return &c.TransferRate }, minBackgroundRate),
	{"reap-after", "duration", "6h0m0s",
		"how long a deleted or expired key is kept before it is reaped, and the interval between searches for such keys; at least 1m",
		setReapAfter, func(c *Config) string { return c.ReapAfter.String() }},
	{"max-clock-offset", "duration", "500ms",
		"how far this node's clock may differ from most other nodes' clocks before it stops coordinating requests; from 10ms to 30s",
		setMaxClockOffset, func(c *Config) string { return c.MaxClockOffset.String() }},
	countSetting("operations.limit", "4096", "number of in-flight client operations above which the node rejects new ones",
		func(c *Config) *int { return &c.MaxOperations }, maxOperations),
	sizeSetting("operations.bytes", "0",
		"maximum total size of the requests and responses of in-flight client operations, at least 16MiB; 0 means up to 48MiB, as memory allows",
		func(c *Config) *int64 { return &c.MaxOperationBytes }, minOperationBytes),
	countSetting("operations.connections", "1024", "number of client connections above which the node closes idle ones or rejects the operations of new ones",
		func(c *Config) *int { return &c.MaxConnections }, maxOperations),
	boolSetting("hot-keys.read-replicas", true,
		"keep copies of hot keys in memory for gets with a staleness bound, and ask clients to spread those gets over more nodes",
		func(c *Config) *bool { return &c.DisableReadReplicas }),
	portSetting("meta.client-port", "client port of the embedded etcd member, on the listen host; 0 picks a free port",
		func(c *Config) *int { return &c.MetaClientPort }),
	portSetting("meta.peer-port", "peer (Raft) port of the embedded etcd member, on the listen host; 0 picks a free port",
		func(c *Config) *int { return &c.MetaPeerPort }),
	stringSetting("tls.ca", "", "PEM file with the trusted CA certificates",
		func(c *Config) *string { return &c.TLS.CA }, nil),
	stringSetting("tls.cert", "", "PEM file with the node's certificate",
		func(c *Config) *string { return &c.TLS.Cert }, nil),
	stringSetting("tls.key", "", "PEM file with the node's private key",
		func(c *Config) *string { return &c.TLS.Key }, nil),
	boolSetting("insecure", false, "allow listening on non-loopback addresses without TLS",
		func(c *Config) *bool { return &c.Insecure }),
	boolSetting("allow-faults", false, "let any client inject network and clock faults into this node; for demos and tests only",
		func(c *Config) *bool { return &c.allowFaults }),
	{"clock-offset", "duration", "0s", "offset added to this node's clock; for tests only, and requires allow-faults",
		setClockOffset, func(c *Config) string { return c.clockOffset.String() }},
	{"log.level", "string", "info", "minimum log level: debug, info, warn or error",
		setLogLevel, func(c *Config) string { return strings.ToLower(c.logLevel.String()) }},
}

// stringSetting returns a setting for a string field. check may be nil.
func stringSetting(key, defaultValue, help string, field func(*Config) *string, check func(string) error) setting {
	return setting{key, "string", defaultValue, help, func(c *Config, text string) error {
		if check != nil {
			if err := check(text); err != nil {
				return err
			}
		}
		*field(c) = text
		return nil
	}, func(c *Config) string { return *field(c) }}
}

func addressSetting(key, defaultValue, help string, field func(*Config) *string, check func(string) error) setting {
	s := stringSetting(key, defaultValue, help, field, check)
	s.kind = "host:port"
	return s
}

func portSetting(key, help string, field func(*Config) *int) setting {
	return setting{key, "number", "0", help, func(c *Config, text string) error {
		n, err := strconv.ParseUint(text, 10, 16)
		if err != nil {
			return errors.New("want a port from 0 to 65535")
		}
		*field(c) = int(n)
		return nil
	}, func(c *Config) string { return strconv.Itoa(*field(c)) }}
}

// countSetting returns a setting for an integer from 1 to limit.
func countSetting(key, defaultValue, help string, field func(*Config) *int, limit int) setting {
	return setting{key, "number", defaultValue, fmt.Sprintf("%s, 1 to %d", help, limit), func(c *Config, text string) error {
		n, err := strconv.Atoi(text)
		if err != nil || n < 1 || n > limit {
			return fmt.Errorf("want a number from 1 to %d", limit)
		}
		*field(c) = n
		return nil
	}, func(c *Config) string { return strconv.Itoa(*field(c)) }}
}

// listSetting returns a setting for a comma-separated list. check validates each item.
func listSetting(key, help string, field func(*Config) *[]string, check func(string) error) setting {
	return setting{key, "list", "", help, func(c *Config, text string) error {
		var items []string
		for item := range strings.SplitSeq(text, ",") {
			if item = strings.TrimSpace(item); item == "" {
				continue
			}
			if err := check(item); err != nil {
				return err
			}
			items = append(items, item)
		}
		*field(c) = items
		return nil
	}, func(c *Config) string { return strings.Join(*field(c), ",") }}
}

// boolSetting returns a boolean setting. The field is true if the setting differs from its default,
// so that the zero Config has the default. A setting that is on by default therefore maps to a
// field with a negative name, such as DisableCompactionPacing.
func boolSetting(key string, defaultValue bool, help string, field func(*Config) *bool) setting {
	return setting{key, "bool", strconv.FormatBool(defaultValue), help, func(c *Config, text string) error {
		if text != "true" && text != "false" {
			return errors.New("want true or false")
		}
		*field(c) = (text == "true") != defaultValue
		return nil
	}, func(c *Config) string { return strconv.FormatBool(*field(c) != defaultValue) }}
}

// sizeSetting returns a setting for a size of at least minBytes. If the default is 0, then 0 is
// also valid.
func sizeSetting(key, defaultValue, help string, field func(*Config) *int64, minBytes int64) setting {
	return setting{key, "bytes", defaultValue, help, func(c *Config, text string) error {
		size, err := cli.ParseSize(text)
		if err != nil {
			return errors.New("want a whole number of bytes with an optional unit, such as 4096, 64MiB or 1.5GiB")
		}
		n := int64(size)
		if (n < minBytes && (n != 0 || defaultValue != "0")) || n > maxBytes {
			return fmt.Errorf("want %s to %s", cli.Size(minBytes), cli.Size(maxBytes))
		}
		*field(c) = n
		return nil
	}, func(c *Config) string { return cli.Size(*field(c)).String() }}
}

// intervalSetting returns a setting for a duration of at least a second.
func intervalSetting(key, defaultValue, help string, field func(*Config) *time.Duration) setting {
	return setting{key, "duration", defaultValue, help + "; at least 1s", func(c *Config, text string) error {
		d, err := time.ParseDuration(text)
		if err != nil || d < time.Second {
			return errors.New("want a duration of at least 1s, such as 24h")
		}
		*field(c) = d
		return nil
	}, func(c *Config) string { return field(c).String() }}
}

func setWeight(c *Config, text string) error {
	w, err := strconv.ParseFloat(text, 64)
	if err != nil || !(w >= minWeight && w <= maxWeight) {
		return fmt.Errorf("want a number from %g to %d", minWeight, maxWeight)
	}
	c.Weight = w
	return nil
}

func setReapAfter(c *Config, text string) error {
	d, err := time.ParseDuration(text)
	if err != nil || d < time.Minute {
		return errors.New("want a duration of at least 1m, such as 6h; it must be longer than any client keeps retrying a write")
	}
	c.ReapAfter = d
	return nil
}

// setMaxClockOffset keeps two tolerated clocks within hlc.MaxAhead of each other.
func setMaxClockOffset(c *Config, text string) error {
	d, err := time.ParseDuration(text)
	if err != nil || d < 10*time.Millisecond || d > 30*time.Second {
		return errors.New("want a duration from 10ms to 30s, such as 500ms")
	}
	c.MaxClockOffset = d
	return nil
}

func setClockOffset(c *Config, text string) error {
	d, err := time.ParseDuration(text)
	if err != nil {
		return errors.New("want a duration such as -1500ms")
	}
	c.clockOffset = d
	return nil
}

func setSync(c *Config, text string) error {
	for _, p := range []SyncPolicy{SyncPerWrite, SyncPerSecond, SyncNone} {
		if text == p.String() {
			c.Sync = p
			return nil
		}
	}
	return errors.New("want per-write, per-second or none")
}

// pauseSetting returns a setting for a duration from 0 to limit. It stores "0s" as a negative
// duration, because a zero field selects the default.
func pauseSetting(key string, defaultValue, limit time.Duration, help string, field func(*Config) *time.Duration) setting {
	return setting{key, "duration", defaultValue.String(), help, func(c *Config, text string) error {
		d, err := time.ParseDuration(text)
		if err != nil || d < 0 || d > limit {
			return fmt.Errorf("want a duration from 0s to %v, such as %v", limit, defaultValue)
		}
		*field(c) = cmp.Or(d, -1)
		return nil
	}, func(c *Config) string { return max(0, cmp.Or(*field(c), defaultValue)).String() }}
}

func setBootstrapExpect(c *Config, text string) error {
	n, err := strconv.Atoi(text)
	if err != nil || n < 0 || n > maxBootstrapExpect {
		return fmt.Errorf("want the number of nodes of the new cluster, at most %d", maxBootstrapExpect)
	}
	c.BootstrapExpect = n
	return nil
}

func setLogLevel(c *Config, text string) error {
	for _, l := range []slog.Level{slog.LevelDebug, slog.LevelInfo, slog.LevelWarn, slog.LevelError} {
		if text == strings.ToLower(l.String()) {
			c.logLevel = l
			return nil
		}
	}
	return errors.New("want debug, info, warn or error")
}

// optional extends check to accept the empty string.
func optional(check func(string) error) func(string) error {
	return func(text string) error {
		if text == "" {
			return nil
		}
		return check(text)
	}
}

func parseHostPort(text string) (host string, port int, err error) {
	host, p, err := net.SplitHostPort(text)
	if err != nil {
		return "", 0, errors.New("want host:port (put an IPv6 address in brackets)")
	}
	if port, err = strconv.Atoi(p); err != nil || port < 0 || port > 65535 {
		return "", 0, fmt.Errorf("invalid port %q, want 0 to 65535", p)
	}
	return host, port, nil
}

// checkListenAddr accepts any host:port, including a wildcard host and port 0.
func checkListenAddr(text string) error {
	_, _, err := parseHostPort(text)
	return err
}

// checkDialAddr accepts a host:port that another machine could connect to.
func checkDialAddr(text string) error {
	host, port, err := parseHostPort(text)
	switch {
	case err != nil:
		return err
	case isWildcard(host):
		return errors.New("want a specific host, not a wildcard address")
	case port == 0:
		return errors.New("invalid port 0, want 1 to 65535")
	}
	return nil
}

// checkHostName rejects a port, a URL and a wildcard, which would never match a host.
func checkHostName(text string) error {
	if strings.ContainsAny(text, ":/* ") {
		return errors.New("want a host name without a port or a wildcard, such as kv.example.com")
	}
	return nil
}

// checkIPAddr accepts a host:port whose host is an IP address, or is empty for all addresses.
func checkIPAddr(text string) error {
	host, _, err := parseHostPort(text)
	if err == nil && host != "" && net.ParseIP(host) == nil {
		err = fmt.Errorf("invalid host %q, want an IP address", host)
	}
	return err
}

// checkEtcdEndpoint accepts host:port, optionally with an http or https scheme.
func checkEtcdEndpoint(text string) error {
	if u, err := url.Parse(text); err == nil && (u.Scheme == "http" || u.Scheme == "https") {
		if u.Path != "" {
			return errors.New("want host:port, http://host:port or https://host:port")
		}
		text = u.Host
	}
	return checkDialAddr(text)
}
