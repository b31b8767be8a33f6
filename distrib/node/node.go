// Package node runs a Cambium cluster node inside a Go program. The kvnode command is a thin
// wrapper around it.
//
//	n, err := node.Start(ctx, node.Config{Name: "n1", Dir: dir, BootstrapExpect: 1})
//	if err != nil {
//		return err
//	}
//	defer n.Close(ctx)
//
// [Config.BootstrapExpect] creates a cluster, and further nodes join it through [Config.Join]. Each
// node opens and closes its own storage engine. To read and write, connect to [Node.Addr] with
// package client. To accept kvnode's flags, environment variables and configuration file, use
// [AddFlags] and [LoadConfig].
//
// All methods of [Node] are safe for concurrent use. A process may run several nodes, each with its
// own directory and ports. If it has proxy variables, NO_PROXY must cover the other nodes, because
// the embedded etcd obeys them while it joins.
//
// # Startup
//
// [Start] performs these steps:
//
//  1. It starts to answer health checks, and then opens the store.
//  2. It finds the cluster's topology in the metadata store, on other nodes or in its own
//     directory. If there is none, it waits for the expected nodes and creates a cluster.
//  3. It registers the node in the topology.
//  4. It starts a new incarnation, a number above all earlier ones that it can learn of. The
//     metadata store and the other nodes remember it.
//  5. It starts serving, along with gossip, hinted handoff, repair and rebalancing.
//
// The incarnation lets a node detect that it has lost its data or was restored from an old copy.
// Such a node rebuilds its data from the other replicas. Until then it accepts writes and
// coordinates requests, but its own replica does not count toward read quorums.
//
// # Files
//
//	DIR/VERSION       the version of the stored formats
//	DIR/data          the storage engine's directory
//	DIR/reserve       disk space for deletes and etcd, released when the disk is full
//	DIR/meta          the embedded etcd member, if the node runs one
//	DIR/topology      the latest topology, so that the node can start without etcd
//	DIR/revoked       the revoked certificates, if there are any
//	DIR/history       the console's samples and events; may be deleted
//	DIR/data.aside-N  a stale store from incarnation N, which the node no longer uses
//	DIR/meta.aside-N  likewise, a stale etcd member
//	DIR/meta.obsolete the etcd member from before a forced recovery
package node

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"google.golang.org/grpc"
	"google.golang.org/grpc/health"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/reflection"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/base/rpcutil"
	"github.com/cambiumdb/cambium/distrib/internal/base/workers"
	"github.com/cambiumdb/cambium/distrib/internal/flow/admission"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/node/internal/coord/coordinator"
	"github.com/cambiumdb/cambium/distrib/node/internal/frontend/console"
	"github.com/cambiumdb/cambium/distrib/node/internal/frontend/service"
	"github.com/cambiumdb/cambium/distrib/node/internal/monitor/history"
	"github.com/cambiumdb/cambium/distrib/node/internal/monitor/observe"
	"github.com/cambiumdb/cambium/distrib/node/internal/peers/gossip"
	"github.com/cambiumdb/cambium/distrib/node/internal/peers/meta"
	"github.com/cambiumdb/cambium/distrib/node/internal/peers/transport"
	"github.com/cambiumdb/cambium/distrib/node/internal/server"
	"github.com/cambiumdb/cambium/distrib/node/internal/upkeep/repair"
	"github.com/cambiumdb/cambium/internal/base/vfs"
	"github.com/cambiumdb/cambium/internal/lsm/filename"
)

// Node is a running cluster node. Create one with Start and stop it with Close.
type Node struct {
	cfg       Config
	server    *server.Server // nil until listen has run
	store     store          // nil if the node failed to replace a stale store
	reserve   diskReserve
	meta      metaClient
	faults    transport.Faults
	listener  net.Listener // of the gRPC server
	startTime time.Time

	listenHost  string // the IP address that Config.Listen resolved to
	httpAddr    string
	metricsAddr string

	versionFile   *meta.VersionFile
	refused       sync.Map // member ID to the version.Window with which it last failed to start
	storage       atomic.Pointer[storageSample]
	lastProbe     atomic.Pointer[metadataProbe]
	catchUp       catchUp
	probeTimer    writeTimer    // measures diskProbe
	reconcileWake chan struct{} // triggers reconcileEtcd ahead of its interval
	headroom      headroomGate
	sampleWake    chan struct{} // triggers sampleStorage
	// reconcileFailing is the start of the current series of failures to join etcd, or the time of
	// the last warning about it. Only reconcileEtcd uses it.
	reconcileFailing time.Time
	// rotationBlockers is a string that names the voters for which rotateAfterRevocation waits.
	rotationBlockers atomic.Value

	registry   *prometheus.Registry
	operations *observe.Operations

	revoked revocationList
	memory  *admission.Budget
	console *console.Console
	history *history.Recorder

	grpc   grpcServer
	health *health.Server
	kv     struct{ api.KVServer } // registered before the service exists
	redis  redisServer
	peers  *transport.Server
	conns  connPool
	gossip *gossip.Gossip

	activity activity
	opened   atomic.Bool // the server has its store
	ready    atomic.Bool

	halted context.Context // done once the node must stop; its cause is the reason
	halt   context.CancelCauseFunc

	serving  sync.WaitGroup
	closers  []func() error // run in reverse order
	closing  sync.Once
	closeErr error
}

// Start starts a node and returns when it is ready to serve clients. It waits as long as necessary
// for the cluster to become reachable, or until ctx is done. ctx applies only to startup. Call
// Close to stop the node.
//
// The error matches [ErrInvalidConfig] if cfg is invalid, and engine.ErrLocked if another node is
// using cfg.Dir. If Start fails, it releases everything that it opened.
func Start(ctx context.Context, cfg Config) (*Node, error) {
	replicasGiven := cfg.Replicas != 0 && (cfg.origins == nil || cfg.origins["replicas"] != "")
	cfg, err := cfg.resolve()
	if err != nil {
		return nil, err
	}
	cfg.Logger.Info("memory limits", "available_mib", cfg.memoryPlan.available>>20, "engine_mib", cfg.Memory>>20,
		"operations_mib", cfg.MaxOperationBytes>>20, "script_mib", cfg.memoryPlan.script>>20)
	n := &Node{
		cfg: cfg, startTime: time.Now(), memory: admission.NewBudget(int(cfg.MaxOperationBytes)),
		reconcileWake: make(chan struct{}, 1), sampleWake: make(chan struct{}, 1),
	}
	n.activity.log = cfg.Logger
	n.halted, n.halt = context.WithCancelCause(context.Background())
	n.catchUp.wake, n.catchUp.checked = make(chan struct{}, 1), make(chan struct{})
	n.history = history.NewRecorder(cfg.Name, filepath.Join(cfg.Dir, "history"))
	n.console = console.New(consoleNode{n}, n.memory, cfg.Logger)
	n.faults.SetClockOffset(cfg.clockOffset)
	for _, step := range []func(context.Context) error{
		// Probes wait for these steps, so their work must not grow with the data.
		n.checkDirectory, n.checkUnlocked, n.checkName, n.loadRevocations, n.startHTTP, n.deferCloseStore, n.listen,

		n.openStore, n.startReserve, n.listenRESP, n.startServer,
	} {
		if err := step(ctx); err != nil {
			return nil, errors.Join(fmt.Errorf("start node %s: %w", cfg.Name, classifyConfigError(err)), n.close())
		}
	}
	n.ready.Store(true)
	n.activity.set("")
	n.server.GossipState()
	n.server.AwaitClock(ctx)
	n.startRESP()
	n.server.AwaitComplete(ctx)
	n.server.GossipState()
	n.awaitEtcdMembers(ctx)
	n.server.GossipState() // its etcd member may now vote
	n.updateHealth(ctx)
	n.server.Every(nil, n.updateHealth)
	n.server.Every(n.catchUp.wake, n.catchUpMonitor())
	v := n.view()
	if replicasGiven && cfg.Replicas != v.Topology.Replicas {
		cfg.Logger.Warn("the replicas setting differs from the cluster's replication factor and has no effect; "+
			"remove it, or change the factor with kvctl cluster plan --replicas", "setting", cfg.Replicas, "cluster", v.Topology.Replicas)
	}
	if zone := n.server.Self().Zone; cfg.Zone != "" && cfg.Zone != zone {
		cfg.Logger.Warn("the zone setting has no effect after the first start; restore it, or replace the node", "setting", cfg.Zone, "zone", zone)
	}
	cfg.Logger.Info("node is serving", "node", cfg.Name, "cluster", v.Topology.ClusterID, "epoch", v.Topology.Epoch,
		"addr", n.Addr(), "incarnation", n.server.Self().Incarnation, "rebuild", n.server.Decision.Rebuild)
	context.AfterFunc(n.halted, func() {
		cfg.Logger.Error("node is stopping", "node", cfg.Name, "error", context.Cause(n.halted))
		_ = n.Close(n.halted) // the application's call of Close returns the error
	})
	return n, nil
}

// classifyConfigError makes err match ErrInvalidConfig if the process may not use a path or a port.
// A read-only file system and an address that is missing or in use can be transient.
func classifyConfigError(err error) error {
	if errors.Is(err, syscall.EACCES) || errors.Is(err, syscall.ENOTDIR) {
		return core.InvalidConfig(err)
	}
	return err
}

// Halted returns a channel that is closed if the node stops on its own. It does so on learning that
// it started from an old copy of its directory. Close then returns the reason, and the next Start
// rebuilds the node's data.
func (n *Node) Halted() <-chan struct{} { return n.halted.Done() }

// view returns the node's current view of the cluster, or nil until the cluster is found.
func (n *Node) view() *server.View { return n.server.View() }

// Addr returns the advertised host:port of the node's gRPC server. Clients connect to it, and other
// nodes join through it.
func (n *Node) Addr() string { return n.server.Self().Addr }

// ClusterID returns the ID of the node's cluster.
func (n *Node) ClusterID() string { return n.view().Topology.ClusterID }

// updateHealth passes the result of /readyz?scope=node to the gRPC health service.
func (n *Node) updateHealth(context.Context) {
	state := healthpb.HealthCheckResponse_SERVING
	if !n.serves() {
		state = healthpb.HealthCheckResponse_NOT_SERVING
	}
	n.health.SetServingStatus("", state)
}

func (n *Node) onClose(f func() error) { n.closers = append(n.closers, f) }

// close releases, in reverse order, the resources that the startup steps acquired.
func (n *Node) close() (err error) {
	defer n.activity.set("")
	for _, f := range slices.Backward(n.closers) {
		err = errors.Join(err, f())
	}
	return err
}

func (n *Node) dataDir() string { return filepath.Join(n.cfg.Dir, "data") }

// checkUnlocked fails if another process uses the directory. A node that is started twice would
// otherwise report only that its ports are in use. openStore takes the lock, and reports any other
// problem with it.
func (n *Node) checkUnlocked(context.Context) error {
	path := filename.Path(n.dataDir(), filename.LockFile, 0)
	owner, err := os.ReadFile(path)
	if err != nil {
		return nil
	}
	lock, err := vfs.OS(nil).Lock(path)
	switch {
	case err == nil:
		return lock.Close()
	case errors.Is(err, vfs.ErrLocked):
		return fmt.Errorf("open %s: %w by %s: stop that process or use another directory",
			n.dataDir(), vfs.ErrLocked, cmp.Or(strings.TrimSpace(string(owner)), "another process"))
	}
	return nil
}

// deferCloseStore makes the store close after the gRPC server, whose handlers use it, and before
// the HTTP servers, which answer probes meanwhile.
func (n *Node) deferCloseStore(context.Context) error {
	n.onClose(func() error {
		if n.store == nil {
			return nil
		}
		n.activity.set("shutting down: closing the store")
		return n.store.Close()
	})
	return nil
}

func (n *Node) openStore(ctx context.Context) (err error) {
	if err := vfs.MakePrivateDir(n.cfg.Dir); err != nil {
		return err
	}
	if err := vfs.SyncParent(vfs.OS(nil), n.cfg.Dir); err != nil {
		return err
	}
	n.activity.begin("starting: opening the store and replaying its WAL")
	n.store, err = n.openStoreIn(ctx, n.dataDir(), func() { n.activity.begin("starting: salvaging the corrupt store, which reads all of it") })
	if err != nil {
		return err
	}
	n.server.SetStore(n.store)
	n.opened.Store(true)
	return ctx.Err()
}

// openStoreIn calls openEngineStore with the node's options, unless a test has replaced the store.
func (n *Node) openStoreIn(ctx context.Context, dir string, onSalvage func()) (store, error) {
	if open := n.cfg.hooks.openStore; open != nil {
		return open(dir)
	}
	opts := n.cfg.engineOptions()
	opts.Logger = n.cfg.Logger
	return openEngineStore(ctx, dir, opts, onSalvage)
}

// replaceStore renames a stale store and opens an empty one in its place.
func (n *Node) replaceStore(incarnation uint64) (server.Store, error) {
	stale := n.store
	n.store = nil
	if err := stale.Close(); err != nil {
		return nil, err
	}
	to := asidePath(n.dataDir(), incarnation)
	n.cfg.Logger.Warn(
		"the store is an old copy that predates the node's last start or the last tombstone reaping; moving it aside and rebuilding from the other replicas",
		"moved_to", to, "incarnation", incarnation)
	if err := os.Rename(n.dataDir(), to); err != nil {
		return nil, err
	}
	empty, err := n.openStoreIn(n.halted, n.dataDir(), func() {})
	if err == nil {
		n.store = empty
	}
	return empty, err
}

// openStaleStore opens the store that replaceStore renamed last for the given incarnation.
func (n *Node) openStaleStore(incarnation uint64) (repair.StaleStore, error) {
	last, _ := asidePaths(n.dataDir(), incarnation)
	if last == "" {
		return nil, os.ErrNotExist
	}
	return n.openStoreIn(n.halted, last, func() {})
}

// options returns the options of the node's server, which other nodes reach at addr.
func (n *Node) options(addr string) server.Options {
	c := &n.cfg
	// Every overwrite calls its local replica through Go. A pool saves growing a stack each time.
	pool := workers.New(math.MaxInt, func(f func()) { f() })
	n.onClose(func() error {
		pool.Close()
		return nil
	})
	return server.Options{
		Self:         core.Member{Name: c.Name, Addr: addr, HTTP: n.httpAddr, Zone: c.Zone, Weight: c.Weight},
		ReplaceStore: n.replaceStore, OpenStaleStore: n.openStaleStore, Metadata: &n.meta, Network: network{n},
		Now: n.faults.Now, Logger: c.Logger, Operations: n.operations, Describe: n.describe, OnVersion: n.versionFile.Raise,
		OnTopology: n.adoptRevocations, OnStartStep: n.activity.set, Halt: n.halt, Memory: n.memory, WriteDelay: n.writeDelay,
		Dir: c.Dir, Join: c.Join, Replicas: c.Replicas, ExternalEtcd: len(c.Etcd) > 0,
		BootstrapExpect: c.BootstrapExpect, BootstrapWait: c.BootstrapWait,
		Sync: c.Sync.storeSync(), SyncIntervalLimit: c.SyncSpacing, HintBytes: c.HintBytes, HintRate: c.HintRate,
		Bulk: n.headroom.write, BulkRoom: n.headroom.room, BackfillBytes: backfillBytes(n.cfg.Memory),
		Disk: nodeDisk{&n.reserve, n}, ScrubInterval: c.ScrubInterval, RepairInterval: c.RepairInterval, RepairRate: c.RepairRate,
		TransferRate: c.TransferRate, ReapAfter: c.ReapAfter, MaxClockOffset: c.MaxClockOffset,
		HotReadRate:  c.hotReadRate(),
		CheckRevoked: c.security.CheckRevoked, IsRevoked: n.isRevoked, Serial: n.serial,
		Coordinator: coordinator.Options{
			MaxOperations: c.MaxOperations, MaxBytes: c.MaxOperationBytes, ReplicaTimeout: c.hooks.replicaTimeout,
			Go: func(f func()) { pool.Submit([]func(){f}, nil) },
		},
	}
}

// startServer runs the server's startup, and adds the background work that concerns gRPC and etcd.
func (n *Node) startServer(ctx context.Context) error {
	s := n.server
	if err := meta.CheckCached(n.meta.cachePath()); err != nil {
		n.cfg.Logger.Error("the cached topology is corrupt; fetching it again", "file", n.meta.cachePath(), "error", err)
	}
	if err := s.Start(ctx); err != nil {
		return err
	}
	n.onClose(func() error {
		s.Watches.Close()
		s.StopBackground()
		return nil
	})
	n.kv.KVServer = s.Service
	n.sampleStorage(ctx)
	n.registerMetrics()
	n.startHistory(ctx)
	s.Every(n.sampleWake, n.sampleStorage)
	s.Every(nil, n.diskProbe())
	s.Every(nil, n.saveRevocations)
	s.Every(nil, n.followGossipKey)
	s.Every(nil, n.rotateAfterRevocation)
	s.Every(nil, n.metadataMonitor())
	s.Every(nil, n.reclaimSpace)
	s.Every(n.reconcileWake, func(ctx context.Context) {
		n.conns.prune(s.View())
		if !s.HasLeft() {
			n.reconcileEtcd(ctx)
		}
	})
	return nil
}

const (
	// maxUnauthenticated limits the gRPC connections that have not made a call yet.
	maxUnauthenticated = 512
	// minCalls is the number of open calls and of queued peer requests for which a node has room
	// even if Config.MaxOperations is lower.
	minCalls = 4096
)

// listen starts the gRPC server. Until the node is ready, checkReady rejects most calls.
func (n *Node) listen(ctx context.Context) error {
	l, err := net.Listen("tcp", n.cfg.Listen)
	if err != nil {
		return err
	}
	n.listenHost, _, _ = net.SplitHostPort(l.Addr().String()) // a listener's address always has a port
	n.server = server.New(n.options(cmp.Or(n.cfg.Advertise, n.cfg.advertised(ctx, l.Addr().String()))))
	n.grpc = grpcServer{grpc.NewServer(n.serverOptions()...), n}
	n.health = health.NewServer()
	n.health.SetServingStatus("", healthpb.HealthCheckResponse_NOT_SERVING)
	healthpb.RegisterHealthServer(n.grpc, healthServer{n.health})
	n.registerServices()
	if n.cfg.allowFaults {
		api.RegisterFaultsServer(n.grpc, &transport.FaultsService{Faults: &n.faults})
	}
	reflection.Register(n.grpc)
	n.listener = admission.Limit(l, admission.Limits{
		Unauthenticated: maxUnauthenticated, Authenticated: n.cfg.MaxConnections,
		CallBytes: max(n.cfg.MaxOperations, minCalls) * service.CallBytes,
	})
	n.serving.Go(func() { _ = n.grpc.Serve(n.listener) }) // Serve returns when the server is stopped
	n.onClose(func() error {
		n.grpc.Stop()
		n.peers.Close()
		n.server.DirtyMarker.Wait()
		n.serving.Wait()
		return nil
	})
	return nil
}

func (n *Node) serverOptions() []grpc.ServerOption {
	options := append(service.ServerOptions(),
		// This replaces the codec in service.ServerOptions, which cannot encode peer messages.
		grpc.ForceServerCodecV2(transport.ServerCodec(rpcutil.Codec{})),
		grpc.StaticConnWindowSize(transport.WindowBytes),
		grpc.WaitForHandlers(true), // handlers must return before the store is closed
	)
	if n.cfg.security != nil {
		options = append(options, grpc.Creds(n.cfg.security.Server()))
	}
	return options
}

// earlyServices lists the method prefixes that are served once the store is open, before the node
// is ready.
var earlyServices = []string{"/cambium.v1.Membership/", "/cambium.v1.Recovery/", "/cambium.v1.Faults/", "/cambium.peer.v1.Flushes/"}

// checkReady rejects a call to any other service while the node is not ready or is revoked, or if
// the caller expects another cluster. It rejects every call that is meant for another node.
func (n *Node) checkReady(ctx context.Context, method string) error {
	wantNode := metadata.ValueFromIncomingContext(ctx, api.NodeHeader)
	wantCluster := metadata.ValueFromIncomingContext(ctx, api.ClusterHeader)
	switch {
	case len(wantNode) > 0 && wantNode[0] != n.cfg.Name:
		return service.WrongNode(n.cfg.Name, wantNode[0])
	case strings.HasPrefix(method, "/grpc."): // health checks and reflection
		return nil
	case n.opened.Load() && slices.ContainsFunc(earlyServices, func(p string) bool { return strings.HasPrefix(method, p) }):
		return nil
	case !n.ready.Load():
		return service.NotReady(n.cfg.Name)
	case n.isRevoked():
		return service.NodeRevoked(n.cfg.Name)
	case len(wantCluster) > 0 && wantCluster[0] != n.ClusterID():
		return service.WrongCluster(n.cfg.Name, n.ClusterID(), wantCluster[0])
	}
	return nil
}

// Close stops the node. It rejects new requests, waits for in-flight work, notifies the other nodes
// and closes the store. The node remains a member of the cluster.
//
// If ctx is done before the in-flight work has finished, Close cancels that work and returns an
// error, and the next Start recovers as it would after a crash. The node is fully closed in either
// case. Further calls wait for the first call and return its result.
func (n *Node) Close(ctx context.Context) error {
	n.closing.Do(func() {
		n.activity.set("shutting down: waiting for in-flight work")
		n.ready.Store(false)
		n.health.Shutdown()
		drainErr := n.drain(ctx)
		n.closeErr = errors.Join(cmp.Or(context.Cause(n.halted), drainErr), n.close())
	})
	return n.closeErr
}

// drain stops the server after its in-flight work has finished, and records a clean shutdown in the
// store. If ctx is done first, drain cancels the remaining requests and returns an error.
func (n *Node) drain(ctx context.Context) error {
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		n.redis.stop()
		n.server.Drain(n.peers.Close)
		n.grpc.GracefulStop()
	}()
	select {
	case <-ended:
		return n.server.MarkClean()
	case <-ctx.Done():
		n.grpc.Stop()
		<-ended
		return errors.Join(errors.New("shut down node: in-flight work did not finish in time"), context.Cause(ctx))
	}
}
