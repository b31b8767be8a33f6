package node

import (
	"context"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/peer"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/base/dial"
	"github.com/cambiumdb/cambium/distrib/internal/base/version"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/node/internal/frontend/console/query"
	"github.com/cambiumdb/cambium/distrib/node/internal/peers/gossip"
	"github.com/cambiumdb/cambium/distrib/node/internal/peers/transport"
	peerpb "github.com/cambiumdb/cambium/distrib/node/internal/peers/transport/peer"
	"github.com/cambiumdb/cambium/distrib/node/internal/server"
)

// network implements server.Network with gRPC and gossip.
type network struct{ *Node }

// Hello uses a new connection, because a pooled one may be backing off from a node that was down.
func (n network) Hello(ctx context.Context, addr string, r *api.HelloRequest) (_ *api.HelloResponse, serial string, _ error) {
	conn, err := dial.GRPC(addr, n.cfg.credentials())
	if err != nil {
		return nil, "", err
	}
	defer conn.Close()
	var callee peer.Peer
	response, err := n.hello(ctx, api.NewMembershipClient(conn), r, grpc.Peer(&callee))
	if info, ok := callee.AuthInfo.(credentials.TLSInfo); ok {
		serial = info.State.PeerCertificates[0].SerialNumber.Text(16)
	}
	return response, serial, err
}

func (n network) Stage(ctx context.Context, addr string, r *api.StageRequest) (*api.StageResponse, error) {
	conn, err := n.conns.get(addr, n.cfg)
	if err != nil {
		return nil, err
	}
	return api.NewMembershipClient(conn).Stage(ctx, r)
}

func (n network) StartGossip(seeds []string, onChange func()) (server.Gossip, error) {
	t := n.view().Topology
	bind, ip := n.gossipAddrs(context.Background(), seeds)
	g, err := gossip.Start(gossip.Options{
		ClusterID: t.ClusterID, Node: n.server.Self().ID, Name: n.cfg.Name, Bind: bind, AdvertiseIP: ip, Seeds: seeds, Key: gossipKey(t),
		Faults: &n.faults, Logger: n.cfg.Logger, OnChange: func(uint64, core.Liveness) { onChange() },
	})
	if err != nil {
		return nil, err
	}
	n.gossip = g
	n.onClose(g.Close)
	return g, nil
}

func (n network) Transport() server.Transport {
	s := n.server
	c := transport.NewClient(transport.ClientOptions{
		Node: peerNode{s}, Local: &s.Handler, Faults: &n.faults, Credentials: n.cfg.credentials(), MaxQueuedBytes: n.cfg.peerBytes(),
	})
	n.onClose(func() error {
		c.Close()
		return n.conns.close()
	})
	return c
}

// registerServices registers the services that the server implements. The interceptors reject most
// calls to them until the node is ready.
func (n *Node) registerServices() {
	s := n.server
	n.peers = transport.NewServer(transport.ServerOptions{
		Node: peerNode{s}, Handler: &s.Handler, Observer: s.DirtyMarker, Faults: &n.faults,
		Limits: transport.Limits{MaxQueued: max(n.cfg.MaxOperations, minCalls), MaxQueuedBytes: n.cfg.peerBytes()},
	})
	n.peers.Register(n.grpc)
	query.RegisterConsoleServer(n.grpc, n.console)
	api.RegisterHotKeysServer(n.grpc, hotKeysServer{node: n})
	api.RegisterMembershipServer(n.grpc, membershipServer{s, n})
	peerpb.RegisterFlushesServer(n.grpc, flushServer{n: n})
	api.RegisterAccessServer(n.grpc, accessServer{Node: n})
	api.RegisterRecoveryServer(n.grpc, s.Recoverer)
	api.RegisterKVServer(n.grpc, &n.kv)
	api.RegisterBackupServer(n.grpc, &s.Backup)
	api.RegisterClusterServer(n.grpc, clusterServer{Node: n})
}

// peerBytes returns the limit on the peer traffic in flight. It is enough for the large requests of
// two coordinators.
func (c *Config) peerBytes() int { return int(c.MaxOperationBytes / 3 * 4) }

// peerNode implements transport.Node.
type peerNode struct{ *server.Server }

func (p peerNode) Identity() transport.Identity {
	self := p.Self()
	return transport.Identity{ClusterID: p.Topology().ClusterID, Node: self.ID, Name: self.Name, Incarnation: self.Incarnation}
}

func (p peerNode) Versions() version.Window {
	if v := p.View(); v != nil {
		return version.Supported().From(v.Topology.ClusterVersion())
	}
	return version.Supported()
}

func (p peerNode) AddrOf(id uint64) (string, bool)          { return p.Peers.AddrOf(id) }
func (p peerNode) Admit(from, epoch uint64) (func(), error) { return p.Rebalancer.Admit(from, epoch) }
func (p peerNode) AnswerClock() core.ClockReply             { return p.Time.Answer() }

// connPool holds gRPC connections to other nodes, for calls that do not use the peer transport.
type connPool struct {
	mu   sync.Mutex // guards open
	open map[string]*grpc.ClientConn
}

func (c *connPool) get(addr string, cfg Config) (*grpc.ClientConn, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if conn := c.open[addr]; conn != nil {
		return conn, nil
	}
	// With gRPC's default, a node that is back would seem unreachable for up to two more minutes.
	reconnect := backoff.DefaultConfig
	reconnect.MaxDelay = 2 * time.Second
	conn, err := dial.GRPC(addr, cfg.credentials(),
		grpc.WithConnectParams(grpc.ConnectParams{Backoff: reconnect, MinConnectTimeout: 5 * time.Second}))
	if err == nil && c.open == nil {
		c.open = map[string]*grpc.ClientConn{}
	}
	if err == nil {
		c.open[addr] = conn
	}
	return conn, err
}

// prune closes the connections to addresses that are not in v.
func (c *connPool) prune(v *server.View) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.open) == 0 {
		return
	}
	known := map[string]bool{}
	for _, m := range v.Members {
		known[m.Addr] = true
	}
	for addr, conn := range c.open {
		if !known[addr] {
			_ = conn.Close() // an interrupted call is retried
			delete(c.open, addr)
		}
	}
}

func (c *connPool) close() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, conn := range c.open {
		_ = conn.Close() // no calls are in flight
	}
	c.open = nil
	return nil
}
