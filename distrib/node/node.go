// Package node is a node of a cluster: it wires the parts of the distributed store together and serves them.
//
//	n, err := node.Start(ctx, node.Options{Name: "n1", Dir: dir, Listen: "127.0.0.1:7800", OpenStore: open, Join: seeds})
//	n.Addr()                // where it serves api.KV and api.Cluster
//	err = n.Close(ctx)      // refuses new work, finishes what is under way, closes the store
//
// # How a node starts
//
// It opens its store, listens, finds its cluster (found.go, membership.go), takes its place there, and begins a run: a number
// that no start of the node had before, which the metadata and the other nodes remember. distrib/internal/recovery says from that whether
// the store is whose it should be and holds what it held: a node that comes back without its data, or with an old copy
// of it, is refilled from the others before its reads count. Then all parts begin to work (parts.go), and what goes
// on in the background (background.go).
//
// # Files
//
//	DIR/data           the store
//	DIR/data.aside-N   a store that was put aside when run N had been its last
//	DIR/meta           of the etcd member, where the node has one
//	DIR/topology       the last ring metadata seen, so that a node starts without etcd
package node

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/health"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/reflection"
	"google.golang.org/grpc/status"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/antientropy"
	"github.com/cambiumdb/cambium/distrib/internal/core"
	"github.com/cambiumdb/cambium/distrib/internal/gossip"
	"github.com/cambiumdb/cambium/distrib/internal/hlc"
	"github.com/cambiumdb/cambium/distrib/internal/meta"
	"github.com/cambiumdb/cambium/distrib/internal/observe"
	"github.com/cambiumdb/cambium/distrib/internal/recovery"
	"github.com/cambiumdb/cambium/distrib/internal/replica"
	"github.com/cambiumdb/cambium/distrib/internal/rpcutil"
	"github.com/cambiumdb/cambium/distrib/internal/service"
	"github.com/cambiumdb/cambium/distrib/internal/topology"
	"github.com/cambiumdb/cambium/distrib/internal/transport"
)

// Node is a running node.
type Node struct {
	cfg        Config
	self       atomic.Pointer[core.Member]
	views      viewHolder
	cachedView atomic.Pointer[view] // of the file when it starts; nil: there was none
	store      atomic.Pointer[store]
	gossip     atomic.Pointer[gossip.Gossip]
	faults     transport.Faults
	startTime  time.Time // its start

	listenHost string // the IP that Options.Listen came to

	stored      recovery.StoredState
	decision    recovery.Decision
	actorEpochs *replica.ActorEpochs
	justJoined  bool // with this start
	repairs     antientropy.RepairTracker
	dirtyMarks  sync.WaitGroup // of late writes
	registers   *recovery.Registers
	clock       *hlc.Clock
	metaStore   *meta.Store
	meta        *meta.Cache // of seats

	registry   *prometheus.Registry
	operations *observe.Operations

	grpc       *grpc.Server
	health     *health.Server
	services   lazyServices
	components *components // nil until it begins to serve
	rebalancer atomic.Pointer[topology.Rebalancer]
	conns      connPool
	ready      atomic.Bool
	left       atomic.Bool // the cluster
	rebuild    atomic.Pointer[recovery.Rebuild]

	topologyWake     chan struct{} // the topology may have changed
	hintsWake        chan struct{} // a node may be back
	cancelBackground context.CancelFunc
	loops            sync.WaitGroup
	serving          sync.WaitGroup
	closers          []func() error // last first
	closing          sync.Once
	closeErr         error
}

// Start returns when the node serves, or with an error where that fails or ctx ends before.
func Start(ctx context.Context, cfg Config) (*Node, error) {
	cfg, err := cfg.resolve()
	if err != nil {
		return nil, err
	}
	n := &Node{cfg: cfg, startTime: time.Now(), topologyWake: make(chan struct{}, 1), hintsWake: make(chan struct{}, 1)}
	n.self.Store(&core.Member{Name: cfg.Name, Addr: cfg.Advertise, Zone: cfg.Zone, Weight: cfg.Weight})
	for _, step := range []func(context.Context) error{n.openAndInspectStore, n.startHTTP, n.listen, n.findCluster, n.register, n.startIncarnation, n.startComponents} {
		if err := step(ctx); err != nil {
			return nil, errors.Join(fmt.Errorf("start node %s: %w", cfg.Name, err), n.close())
		}
	}
	n.ready.Store(true)
	n.awaitRebuild(ctx)
	n.health.SetServingStatus("", healthpb.HealthCheckResponse_SERVING)
	v := n.view()
	cfg.Logger.Info("node serves", "node", cfg.Name, "cluster", v.topology.ClusterID, "epoch", v.topology.Epoch, "addr", n.Addr(), "run", n.actorEpochs.Incarnation(), "refill", n.decision.Rebuild)
	return n, nil
}

// view is the cluster as the node sees it now; nil until it is found.
func (n *Node) view() *view { return n.views.current.Load() }

// Addr is the host:port of gRPC, as others are told.
func (n *Node) Addr() string { return n.self.Load().Addr }

// ClusterID is that of the node's cluster.
func (n *Node) ClusterID() string { return n.view().topology.ClusterID }

// Ready says why the node does not serve, nil where it does.
func (n *Node) Ready() error {
	if !n.ready.Load() {
		return errors.New("it is starting or being stopped")
	}
	return nil
}

func (n *Node) onClose(f func() error) { n.closers = append(n.closers, f) }

// close undoes what the steps of the start have done.
func (n *Node) close() (err error) {
	for _, f := range slices.Backward(n.closers) {
		err = errors.Join(err, f())
	}
	return err
}

func (n *Node) dataDir() string { return filepath.Join(n.cfg.Dir, "data") }

// openAndInspectStore opens the store and reads what it says of its node.
func (n *Node) openAndInspectStore(context.Context) error {
	if err := os.MkdirAll(n.cfg.Dir, 0o700); err != nil {
		return err
	}
	if err := n.openStore(); err != nil {
		return err
	}
	n.onClose(func() error {
		if s := n.store.Load(); s != nil {
			return (*s).Close()
		}
		return nil
	})
	var err error
	n.stored, err = recovery.Inspect(*n.store.Load())
	return err
}

func (n *Node) openStore() error {
	s, err := n.cfg.hooks.openStore(n.dataDir())
	if err != nil {
		return err
	}
	n.store.Store(&s)
	return nil
}

// listen serves what nodes that start need of each other; all else is refused until the node is ready.
func (n *Node) listen(context.Context) error {
	l, err := net.Listen("tcp", n.cfg.Listen)
	if err != nil {
		return err
	}
	n.listenHost, _, _ = net.SplitHostPort(l.Addr().String()) // a listener has both
	if n.cfg.Advertise == "" {
		m := *n.self.Load()
		m.Addr = l.Addr().String()
		n.self.Store(&m)
	}
	n.grpc = grpc.NewServer(n.serverOptions()...)
	n.health = health.NewServer()
	n.health.SetServingStatus("", healthpb.HealthCheckResponse_NOT_SERVING)
	healthpb.RegisterHealthServer(n.grpc, n.health)
	api.RegisterMembershipServer(n.nodesOnly(), membershipServer{Node: n})
	n.registerServices()
	if n.cfg.allowFaults {
		api.RegisterFaultsServer(n.grpc, &transport.FaultsService{Faults: &n.faults})
	}
	reflection.Register(n.grpc)
	n.serving.Go(func() { _ = n.grpc.Serve(l) }) // it ends when the server is stopped
	n.onClose(func() error {
		n.grpc.Stop()
		n.services.peer.Close()
		n.dirtyMarks.Wait()
		n.serving.Wait()
		return nil
	})
	return nil
}

func (n *Node) serverOptions() []grpc.ServerOption {
	options := append(service.ServerOptions(),
		// This replaces the codec in service.ServerOptions, which cannot encode peer messages.
		grpc.ForceServerCodecV2(transport.ServerCodec(rpcutil.Codec{})),
		grpc.StaticStreamWindowSize(transport.WindowBytes), grpc.StaticConnWindowSize(transport.WindowBytes),
		grpc.WaitForHandlers(true), // the store is closed behind it
		grpc.ChainUnaryInterceptor(func(ctx context.Context, r any, info *grpc.UnaryServerInfo, next grpc.UnaryHandler) (any, error) {
			if err := n.checkReady(info.FullMethod); err != nil {
				return nil, err
			}
			return next(ctx, r)
		}),
		grpc.ChainStreamInterceptor(func(srv any, stream grpc.ServerStream, info *grpc.StreamServerInfo, next grpc.StreamHandler) error {
			if err := n.checkReady(info.FullMethod); err != nil {
				return err
			}
			return next(srv, stream)
		}),
	)
	if n.cfg.security != nil {
		options = append(options, grpc.Creds(n.cfg.security.Server()))
	}
	return options
}

// earlyServices are the services that answer before the node is ready.
var earlyServices = []string{"/cambium.v1.Membership/", "/cambium.v1.Faults/", "/grpc."}

// checkReady refuses a call that comes too early.
func (n *Node) checkReady(method string) error {
	if n.ready.Load() || slices.ContainsFunc(earlyServices, func(p string) bool { return len(method) > len(p) && method[:len(p)] == p }) {
		return nil
	}
	return status.Errorf(codes.Unavailable, "node %s is starting or being stopped: try another", n.cfg.Name)
}

// Close lets work under way end for as long as ctx allows, tells the others, and closes the store. Another call waits for the
// first, and returns what that does.
func (n *Node) Close(ctx context.Context) error {
	n.closing.Do(func() {
		n.ready.Store(false)
		n.health.Shutdown()
		n.closeErr = errors.Join(n.drain(ctx), n.close())
	})
	return n.closeErr
}

const (
	// helloTimeout limits each Hello call.
	helloTimeout = time.Second
	// startRetryInterval is the delay before a starting node queries the other nodes again.
	startRetryInterval = 200 * time.Millisecond
)

// leaveTimeout bounds how long a node that stops tells so.
const leaveTimeout = 500 * time.Millisecond
