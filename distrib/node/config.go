package node

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"slices"
	"strings"
	"time"

	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/cambiumdb/cambium/distrib/certs"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/node/internal/frontend/service"
	"github.com/cambiumdb/cambium/distrib/node/internal/monitor/observe"
	"github.com/cambiumdb/cambium/internal/base/vfs"
)

// Config configures a node. Name and Dir are required. The zero value of every other field selects
// the same default that kvnode uses. docs/reference/config.md lists the matching flags, environment
// variables and file keys, and the valid ranges.
type Config struct {
	// Name identifies the node. It must be unique in the cluster, and the same on every start with
	// the same Dir.
	Name string
	// Dir is the directory for the node's data and cluster metadata. Start creates it if needed.
	Dir string

	// Listen is the host:port of the gRPC server for clients and other nodes. Port 0 picks a free
	// port. The default is 127.0.0.1:7800.
	Listen string
	// Advertise is the host:port at which clients and other nodes reach the gRPC server. The
	// default is the listen address. If that is a wildcard, the default is the IP address that the
	// machine uses to reach the nodes in Join, or else that of its default route.
	Advertise string
	// HTTP is the host:port that serves the HTTP API, the web console, health checks, metrics and
	// profiles. Port 0 picks a free port. If HTTP is empty, the node runs no HTTP server.
	HTTP string
	// HTTPHosts lists further host names under which a node without TLS serves its HTTP port. To
	// prevent DNS rebinding, it otherwise accepts only IP addresses, localhost and the hosts of
	// HTTP, Listen and Advertise. Health checks and the Metrics port work under any name.
	HTTPHosts []string
	// Metrics is the host:port that serves only metrics and the status codes of the health checks.
	// It uses plain HTTP and needs no credentials, even if the node uses TLS. Port 0 picks a free
	// port. If Metrics is empty, the node has no such port.
	Metrics string
	// RESP is the host:port that serves the Redis protocol. Port 0 picks a free port. If RESP is
	// empty, the node does not serve that protocol.
	RESP string
	// RESPAdvertise is the host:port at which clients reach RESP, as Sentinel commands report it.
	// The default is RESP, with the advertised gRPC host in place of a wildcard.
	RESPAdvertise string
	// RESPAllowFlush allows FLUSHALL, and FLUSHDB in database 0.
	RESPAllowFlush bool
	// RESPOrderedPipelines keeps the order between the keys of a pipeline. A connection then
	// executes one command at a time.
	RESPOrderedPipelines bool
	// ScriptWorker is the path and the arguments of a program that calls [ServeScripts]. The node
	// runs the Lua scripts of Redis clients in such processes. Without it, EVAL fails.
	ScriptWorker []string
	// Gossip is the IP:port for gossip, over both UDP and TCP. The default is a free port on the
	// host of Listen.
	Gossip string

	// Join lists the gRPC addresses of some nodes of the cluster, and may include this node's own.
	// A node that restarts finds its cluster through Dir, and needs Join only if all other nodes
	// have new addresses. A node with an empty Dir needs Join, BootstrapExpect or both.
	Join []string
	// BootstrapExpect allows the creation of a cluster once this many nodes with empty directories
	// have met, and every address in Join has answered as empty. Give all nodes the same Join and
	// BootstrapExpect, and start them concurrently. 1 creates a cluster with only this node. A node
	// that finds an existing cluster joins it, so the setting can stay in place.
	BootstrapExpect int
	// BootstrapWait is how long a node waits before it creates a cluster. If the node has lost its
	// directory, the other nodes of its cluster contact it in that time, and it rejoins them. The
	// default is 3 seconds. A negative value disables the wait, and so does port 0 in Listen.
	BootstrapWait time.Duration
	// Etcd lists the endpoints of an external etcd cluster that stores the cluster metadata. By
	// default the nodes run an embedded etcd cluster.
	Etcd []string
	// MetaClientPort and MetaPeerPort are the client and peer ports of the node's embedded etcd
	// member. The member listens on the host of Listen and advertises the host of Advertise. Port 0
	// picks a free port.
	MetaClientPort, MetaPeerPort int

	// Zone is the node's failure domain, such as a rack. The replicas of a key are placed in
	// different zones if possible. A node without a zone is its own failure domain.
	Zone string
	// Weight is the node's share of the data relative to other nodes. The default is 1.
	Weight float64
	// Replicas is the replication factor, N. It applies only if this node creates the cluster.
	// Otherwise a different value only causes a warning, because a change needs a plan. The
	// default is 3.
	Replicas int

	// Sync determines when replicas fsync the writes that this node coordinates. The default is
	// SyncPerWrite. Linearizable writes are always fsynced before they are acknowledged.
	Sync SyncPolicy
	// SyncSpacing limits the pause that a busy node leaves between the start of one fsync and the
	// next, so that more writes share each one. The pause starts at 1 ms and grows with the number
	// of linearizable operations. The default limit is 3 ms. A negative value disables the pause.
	SyncSpacing time.Duration

	// Memory is the storage engine's memory budget in bytes. The default is half of the memory of
	// the machine or cgroup. It is reduced if necessary to leave 448 MiB for the rest of the
	// process. Start fails if the settings do not fit, or if there is less than 512 MiB.
	Memory int64
	// CompressWALAndL0 compresses the WAL and L0 tables, which saves disk bandwidth and costs CPU
	// time. By default a node compresses data only when it is compacted.
	CompressWALAndL0 bool
	// DisableCompactionPacing lets compactions run at full speed. By default they pause for part of
	// the time while the node serves requests, which lowers tail latency.
	DisableCompactionPacing bool

	// HintBytes limits the hints that the node stores for each unreachable node. The default is
	// 1 GiB.
	HintBytes int64
	// HintRate limits hinted handoff, in bytes per second. The default is 64 MiB.
	HintRate int64
	// ScrubInterval is the time between two checks of all of the node's files for corruption. A
	// restart neither starts a check nor resets its progress. The default is 24 hours.
	ScrubInterval time.Duration
	// ScrubRate limits the reads of that check, in bytes per second. The default is 32 MiB.
	ScrubRate int64
	// RepairInterval is the time between two comparisons of all replicas, in addition to the repair
	// of dirty ranges. The default is 7 days.
	RepairInterval time.Duration
	// RepairRate limits the data that such a comparison covers, in bytes per second. The scans
	// that compute range digests share the limit. The default is 16 MiB.
	RepairRate int64
	// TransferRate limits the keys and values that the node copies for a topology change, in bytes
	// per second. Rebuilds, healing, repairs, backups and the reads that reclaim space share the
	// limit. The default is 128 MiB.
	TransferRate int64
	// ReapAfter is the minimum time for which a deleted or expired key is kept before it is reaped.
	// It is also the interval between searches for such keys. The default is 6 hours.
	ReapAfter time.Duration
	// MaxClockOffset is the most by which one wrong clock can move an expiry. A node whose clock
	// differs by more from those of most other nodes stops coordinating requests until the clock is
	// corrected. The default is 500 ms.
	MaxClockOffset time.Duration

	// MaxOperations limits the number of in-flight client operations, and MaxOperationBytes the
	// total size of their requests and responses. The node rejects operations beyond the first
	// limit. Beyond the second, they wait for a while before they are rejected. The node's memory
	// use grows by up to ten times MaxOperationBytes. The defaults are 4096, and 16 to 48 MiB
	// depending on the memory that the engine leaves.
	MaxOperations     int
	MaxOperationBytes int64
	// MaxConnections limits the gRPC connections of clients. At the limit, a new connection
	// replaces an idle one. If there is none, the node rejects its operations. The HTTP port has
	// its own limit of the same size. The default is 1024.
	MaxConnections int

	// DisableReadReplicas keeps the node from holding copies of hot keys in memory, and from asking
	// clients to spread their gets. Gets with a staleness bound then read the replicas like others.
	DisableReadReplicas bool

	// TLS names the files for mutual TLS. Set CA, Cert and Key together, or none of them. The
	// certificate must have been issued for Name. TLS.Logger defaults to Logger.
	TLS certs.Files
	// Insecure allows the node to listen on a non-loopback address without TLS. Any host that can
	// connect can then read and write all data.
	Insecure bool

	// Logger receives the node's log. If it is nil, the log is discarded. The node writes each
	// message at most ten times a minute.
	Logger *slog.Logger

	// Only LoadConfig sets these fields.
	logLevel    slog.Level
	allowFaults bool              // serve the fault injection service
	clockOffset time.Duration     // added to the wall clock
	origins     map[string]string // source of each setting that was given, by key

	// wrapReserveFS, if not nil, lets a test report a full disk.
	wrapReserveFS func(vfs.FS) vfs.FS

	// security holds the certificates that resolve loaded from TLS. It is nil without TLS.
	security *certs.Security

	// memoryPlan holds the limits that resolve derived.
	memoryPlan memoryPlan

	// logLimiter is the limit that resolve applied to Logger.
	logLimiter *observe.LogLimiter

	hooks testHooks
}

// testHooks are the parts of a node that only tests replace. A zero field selects the production
// value.
type testHooks struct {
	// openStore opens or creates the store in a directory.
	openStore func(dir string) (store, error)
	// availableMemory overrides the memory limit of the container or machine.
	availableMemory int64
	// etcdGrowthTimeout overrides the constant of that name.
	etcdGrowthTimeout time.Duration
	// reapAfter overrides Config.ReapAfter and has no lower limit.
	reapAfter time.Duration
	// hotReadRate overrides service.DefaultHotReadRate.
	hotReadRate float64
	// replicaTimeout overrides the default of coordinator.Options.ReplicaTimeout.
	replicaTimeout time.Duration
}

// hotReadRate returns the value of server.Options.HotReadRate.
func (c *Config) hotReadRate() float64 {
	if c.DisableReadReplicas {
		return 0
	}
	return cmp.Or(c.hooks.hotReadRate, service.DefaultHotReadRate)
}

// SyncPolicy determines when a replica fsyncs a write.
type SyncPolicy int

const (
	// SyncPerWrite fsyncs a write before acknowledging it. Concurrent writes share an fsync.
	SyncPerWrite SyncPolicy = iota
	// SyncPerSecond acknowledges a write before it is durable, and fsyncs it within a second.
	SyncPerSecond
	// SyncNone acknowledges a write before it is durable, and requests no fsync for it.
	SyncNone
)

// String returns "per-write", "per-second" or "none".
func (p SyncPolicy) String() string {
	switch p {
	case SyncPerWrite:
		return "per-write"
	case SyncPerSecond:
		return "per-second"
	case SyncNone:
		return "none"
	}
	return fmt.Sprintf("SyncPolicy(%d)", int(p))
}

func (p SyncPolicy) storeSync() core.Sync {
	switch p {
	case SyncPerSecond:
		return core.SyncSoon
	case SyncNone:
		return core.SyncLater
	}
	return core.SyncNow
}

// ErrInvalidConfig matches, with errors.Is, the errors that Start, LoadConfig and Config.Validate
// return for an invalid setting, an unusable certificate or too little memory. For Start, it also
// matches a path or a port that the process may not use.
var ErrInvalidConfig = core.ErrInvalidConfig

// Validate checks the settings and loads the certificates, as Start does, without starting a node.
// The error lists every invalid setting.
func (c Config) Validate() error {
	_, err := c.validated()
	return err
}

// withDefaults returns a copy of c in which every setting at its zero value has its default.
func (c Config) withDefaults() Config {
	var zero Config
	for _, s := range settings {
		if s.get(&c) == s.get(&zero) {
			_ = s.set(&c, s.defaultValue) // defaults are valid
		}
	}
	if c.Logger == nil {
		c.Logger = slog.New(slog.DiscardHandler)
	}
	return c
}

// validated applies the defaults, checks the settings and loads the certificates.
func (c Config) validated() (Config, error) {
	c = c.withDefaults()
	var problems []error
	for _, s := range settings {
		text := s.get(&c)
		if err := s.set(new(Config), text); err != nil {
			problems = append(problems, fmt.Errorf("%s is %q: %w", s.key, text, err))
		}
	}
	if len(problems) == 0 {
		problems = c.checkConsistency()
	}
	if len(problems) > 0 {
		return c, core.InvalidConfig(errors.Join(problems...))
	}
	err := c.checkMemory(c.availableMemory())
	if err != nil {
		return c, core.InvalidConfig(err)
	}
	if c.security, err = c.loadCertificates(); err != nil {
		return c, core.InvalidConfig(err)
	}
	return c, nil
}

// resolve returns the validated configuration with everything filled in that a running node needs.
func (c Config) resolve() (Config, error) {
	c.logLimiter = &observe.LogLimiter{}
	c.Logger = c.logLimiter.Wrap(c.withDefaults().Logger)
	c, err := c.validated()
	if err != nil {
		return c, err
	}
	if _, port, _ := parseHostPort(c.Listen); port == 0 { // no earlier cluster knows this address
		c.BootstrapWait = -1
	}
	c.memoryPlan = c.planMemory(c.availableMemory())
	c.Memory = c.memoryPlan.engine
	c.MaxOperationBytes = c.memoryPlan.operations
	if c.hooks.reapAfter != 0 {
		c.ReapAfter = c.hooks.reapAfter
	}
	return c, nil
}

// checkConsistency reports required settings that are missing and settings that conflict.
func (c *Config) checkConsistency() (problems []error) {
	add := func(format string, args ...any) { problems = append(problems, fmt.Errorf(format, args...)) }
	for _, required := range []struct{ key, value string }{{"name", c.Name}, {"dir", c.Dir}} {
		if required.value == "" {
			add("%[1]s is required: set --%[1]s, CAMBIUM_%[2]s, or %[1]s in the configuration", required.key, strings.ToUpper(required.key))
		}
	}
	if c.BootstrapExpect > 1 && len(c.Join) == 0 {
		add("bootstrap-expect is %d, but join is empty: set join to the addresses of the nodes, or set bootstrap-expect to 1", c.BootstrapExpect)
	}
	if c.RESPAdvertise != "" && c.RESP == "" {
		add("resp-advertise is %s, but resp is empty: set resp, or remove resp-advertise", c.RESPAdvertise)
	}
	if c.MetaClientPort != 0 && c.MetaClientPort == c.MetaPeerPort {
		add("meta.client-port and meta.peer-port are both %d: use two different ports", c.MetaPeerPort)
	}
	keyOf := map[string]string{}
	for _, l := range []struct{ key, addr string }{{"listen", c.Listen}, {"http", c.HTTP}, {"metrics", c.Metrics}, {"resp", c.RESP}, {"gossip", c.Gossip}} {
		if _, port, _ := parseHostPort(l.addr); port != 0 && keyOf[l.addr] != "" {
			add("%s and %s are both %s: use two different ports", keyOf[l.addr], l.key, l.addr)
		}
		keyOf[l.addr] = l.key
	}
	files := []string{c.TLS.CA, c.TLS.Cert, c.TLS.Key}
	if n := len(slices.DeleteFunc(files, func(f string) bool { return f == "" })); n != 0 && n != 3 {
		// Do not print the values, which may be a private key in place of a path.
		add("tls.ca is %s, tls.cert is %s and tls.key is %s: set all three or none",
			setOrMissing(c.TLS.CA), setOrMissing(c.TLS.Cert), setOrMissing(c.TLS.Key))
	}
	if c.clockOffset != 0 && !c.allowFaults {
		add("clock-offset is %v, but it is only for tests: also set allow-faults, or remove clock-offset", c.clockOffset)
	}
	if c.TLS.CA != "" && c.Insecure {
		add("insecure is true and tls.ca is set: remove one of the two settings")
	}
	if err := c.checkPlaintext(); err != nil {
		problems = append(problems, err)
	}
	return problems
}

// checkPlaintext returns an error if the node would listen on a non-loopback address without TLS,
// unless Insecure allows that.
func (c *Config) checkPlaintext() error {
	if c.TLS.CA != "" || c.Insecure {
		return nil
	}
	for _, l := range []struct{ key, addr string }{{"listen", c.Listen}, {"http", c.HTTP}, {"resp", c.RESP}, {"gossip", c.Gossip}} {
		if l.addr != "" && !isLoopback(l.addr) {
			return fmt.Errorf("%s is %s, which other machines can reach, but TLS is not configured: "+
				"set tls.ca, tls.cert and tls.key (create them with kvctl cert), or set insecure to allow unauthenticated reads and writes", l.key, l.addr)
		}
	}
	return nil
}

// isLoopback reports whether addr is reachable only from this machine. It does not resolve host
// names, so "localhost" is the only name that qualifies.
func isLoopback(addr string) bool {
	host, _, err := net.SplitHostPort(addr)
	return err == nil && (host == "localhost" || net.ParseIP(host).IsLoopback())
}

func setOrMissing(value string) string {
	if value == "" {
		return "missing"
	}
	return "set"
}

// loadCertificates loads the TLS files and checks that the certificate belongs to this node. It
// returns nil if TLS is not configured.
func (c *Config) loadCertificates() (*certs.Security, error) {
	if c.TLS.CA == "" {
		return nil, nil
	}
	files := c.TLS
	if files.Logger == nil {
		files.Logger = c.Logger
	}
	s, err := certs.Load(files)
	if err != nil {
		return nil, err
	}
	if id := s.Identity(); id.Kind != certs.Node || id.Name != c.Name {
		return nil, fmt.Errorf("certificate %s belongs to %s %s, but this is node %s; create one with kvctl cert create-node %[4]s",
			files.Cert, id.Kind, id.Name, c.Name)
	}
	return s, nil
}

// credentials returns the gRPC credentials for connections to other nodes.
func (c *Config) credentials() credentials.TransportCredentials {
	if c.security == nil {
		return insecure.NewCredentials()
	}
	return anyNode{c.security.Client()}
}

// anyNode verifies that the server is a node of the cluster, whatever its host. A node can
// therefore move to an address that its certificate does not list.
type anyNode struct {
	credentials.TransportCredentials
}

func (c anyNode) ClientHandshake(ctx context.Context, _ string, raw net.Conn) (net.Conn, credentials.AuthInfo, error) {
	return c.TransportCredentials.ClientHandshake(ctx, certs.NodeHost, raw)
}

func (c anyNode) Clone() credentials.TransportCredentials {
	return anyNode{c.TransportCredentials.Clone()}
}
