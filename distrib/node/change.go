package node

import (
	"context"
	"errors"
	"sync"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/core"
	"github.com/cambiumdb/cambium/distrib/internal/meta"
	"github.com/cambiumdb/cambium/distrib/internal/recovery"
	"github.com/cambiumdb/cambium/distrib/internal/topology"
)

// newRebalancer makes the node's part in changes of owners.
func (n *Node) newRebalancer(p *components, s core.Store) (*topology.Rebalancer, error) {
	m, err := topology.New(topology.Options{
		Self: n.self.Load().ID, Store: s, Replica: p.data, Hints: p.hints, Dirty: p.dirty, Meta: n.meta, Transport: timeoutTransport{p.client},
		Liveness: p.gossip.Liveness, QueryStage: n.queryStage, PersistEpoch: n.registers.RaiseFence, Rebuilt: func() bool { return n.rebuildState() == recovery.RebuildNone && n.registers.RejoinEpoch() == 0 }, CanLeave: n.canLeave,
		ReapAfter: n.cfg.ReapAfter, Now: n.cfg.hooks.now, Logger: n.cfg.Logger,
	})
	if err != nil {
		return nil, err
	}
	n.rebalancer.Store(m)
	n.onClose(n.conns.close)
	return m, m.Adopt(n.view().topology)
}

// canLeave says why the node cannot leave the cluster yet.
func (n *Node) canLeave() error {
	if meta.HasMember(n.metaDir()) {
		return errors.New("its seat of the ring metadata goes to another node first")
	}
	return nil
}

// admit lets a request of another node in.
func (n *Node) admit(from, epoch uint64) (release func(), err error) {
	return n.rebalancer.Load().Admit(from, epoch)
}

// queryStage asks another node how far it is with a change of owners.
func (n *Node) queryStage(ctx context.Context, m core.Member, r *api.StageRequest) (*api.StageResponse, error) {
	if other, known := n.view().members[m.ID]; known {
		m = other // where it is by now
	}
	conn, err := n.conns.get(m.Addr, n.cfg)
	if err != nil {
		return nil, err
	}
	return api.NewMembershipClient(conn).Stage(ctx, r)
}

// Stage implements api.MembershipServer.
func (s membershipServer) Stage(ctx context.Context, r *api.StageRequest) (*api.StageResponse, error) {
	m, v := s.rebalancer.Load(), s.view()
	switch {
	case m == nil || v == nil:
		return nil, status.Errorf(codes.Unavailable, "node %s is starting", s.cfg.Name)
	case r.ClusterId != v.topology.ClusterID:
		return nil, status.Errorf(codes.FailedPrecondition, "this is cluster %s, who asks is of cluster %s: it was given an address of another cluster", v.topology.ClusterID, r.ClusterId)
	}
	s.onPeerEpoch(r.Epoch)
	return m.Stage(ctx, r)
}

// Plan implements api.ClusterServer.
func (s clusterServer) Plan(ctx context.Context, r *api.PlanRequest) (*api.PlanResponse, error) {
	return s.rebalancer.Load().Plan(ctx, r)
}

// Commit implements api.ClusterServer.
func (s clusterServer) Commit(ctx context.Context, r *api.CommitRequest) (*api.CommitResponse, error) {
	return s.rebalancer.Load().Commit(ctx, r)
}

// Abort implements api.ClusterServer.
func (s clusterServer) Abort(ctx context.Context, r *api.AbortRequest) (*api.AbortResponse, error) {
	return s.rebalancer.Load().Abort(ctx, r)
}

// connPool are connections to other nodes for what is not carried by the transport.
type connPool struct {
	mu   sync.Mutex // guards what follows
	open map[string]*grpc.ClientConn
}

func (c *connPool) get(addr string, o Config) (*grpc.ClientConn, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if conn := c.open[addr]; conn != nil {
		return conn, nil
	}
	conn, err := grpc.NewClient(addr, grpc.WithTransportCredentials(o.credentials()))
	if err == nil && c.open == nil {
		c.open = map[string]*grpc.ClientConn{}
	}
	if err == nil {
		c.open[addr] = conn
	}
	return conn, err
}

// prune closes all but those to nodes of v.
func (c *connPool) prune(v *view) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.open) == 0 {
		return
	}
	known := map[string]bool{}
	for _, m := range v.members {
		known[m.Addr] = true
	}
	for addr, conn := range c.open {
		if !known[addr] {
			_ = conn.Close() // a question on its way is asked again
			delete(c.open, addr)
		}
	}
}

func (c *connPool) close() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, conn := range c.open {
		_ = conn.Close() // nothing is under way
	}
	c.open = nil
	return nil
}
