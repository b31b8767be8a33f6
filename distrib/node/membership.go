package node

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/core"
	"github.com/cambiumdb/cambium/distrib/internal/recovery"
	"github.com/cambiumdb/cambium/distrib/internal/topology"
)

// membershipServer implements api.MembershipServer, which nodes use to find the cluster and to
// follow a rebalance.
//
// It answers before this node is ready, and reports other nodes' incarnations even before this node
// has found the cluster. Nodes that start at the same time depend on each other's answers.
type membershipServer struct {
	api.UnimplementedMembershipServer
	*Node
}

// Hello implements api.MembershipServer.
func (s membershipServer) Hello(_ context.Context, r *api.HelloRequest) (*api.HelloResponse, error) {
	response := &api.HelloResponse{Self: memberToAPI(s.self.Load())}
	v, last := s.view(), s.cachedView.Load()
	if v == nil && last == nil {
		return response, nil
	}
	if v == nil { // the cached topology is enough to report other nodes' incarnations
		v = last
	}
	t := v.topology
	if r.ClusterId != "" && r.ClusterId != t.ClusterID {
		return nil, status.Errorf(codes.FailedPrecondition, "this is cluster %s, but node %s belongs to cluster %s: check that node's --join; to move a node to another cluster, start it with an empty directory", t.ClusterID, r.Self.GetName(), r.ClusterId)
	}
	response.ReapFloor = topology.ReapFloor(t)
	var err error
	if v != last {
		if response.Topology, err = json.Marshal(t); err != nil {
			return nil, status.Errorf(codes.Internal, "encode topology: %v", err)
		}
	}
	if g := s.gossip.Load(); g != nil {
		response.Gossip = g.Addr()
	}
	m, ok := v.byName(r.Self.GetName())
	if !ok {
		return response, nil
	}
	store := s.store.Load()
	if store == nil {
		return nil, status.Errorf(codes.Unavailable, "node %s is reopening its store", s.cfg.Name)
	}
	incarnation, err := recovery.PeerIncarnation(*store, m.ID)
	if err == nil && r.Started {
		err = recovery.RecordPeerIncarnation(*store, m.ID, r.Self.GetIncarnation())
	}
	if err != nil {
		return nil, status.Errorf(codes.Internal, "read or record the incarnation of node %s: %v", m.Name, err)
	}
	response.KnownId, response.KnownIncarnation = m.ID, max(incarnation, m.Incarnation)
	return response, nil
}

// helloReply is a peer's response to Hello, with the topology decoded.
type helloReply struct {
	*api.HelloResponse
	topology *core.Topology // nil if the peer has not found its cluster yet
}

// hello introduces this node to the node at addr. If started is true, the peer also records this
// node's new incarnation.
func (n *Node) hello(ctx context.Context, addr, cluster string, started bool) (*helloReply, error) {
	conn, err := grpc.NewClient(addr, grpc.WithTransportCredentials(n.cfg.credentials()))
	if err != nil {
		return nil, fmt.Errorf("%s: %w", addr, err)
	}
	defer conn.Close()
	ctx, cancel := context.WithTimeout(ctx, helloTimeout)
	defer cancel()
	response, err := api.NewMembershipClient(conn).Hello(ctx, &api.HelloRequest{ClusterId: cluster, Self: memberToAPI(n.self.Load()), Started: started})
	if err != nil {
		return nil, fmt.Errorf("%s: %w", addr, err)
	}
	h := &helloReply{HelloResponse: response}
	if len(response.Topology) > 0 {
		h.topology = &core.Topology{}
		if err := json.Unmarshal(response.Topology, h.topology); err != nil {
			return nil, fmt.Errorf("%s: decode topology: %w", addr, err)
		}
	}
	return h, nil
}

// helloAll calls hello on all addrs concurrently. It returns the replies and the joined errors.
func (n *Node) helloAll(ctx context.Context, addrs []string, cluster string, started bool) (list []*helloReply, failed error) {
	var mu sync.Mutex // guards list and errs
	var errs []error
	var all sync.WaitGroup
	for _, addr := range addrs {
		all.Go(func() {
			h, err := n.hello(ctx, addr, cluster, started)
			mu.Lock()
			defer mu.Unlock()
			if err != nil {
				errs = append(errs, err)
				return
			}
			list = append(list, h)
		})
	}
	all.Wait()
	slices.SortFunc(errs, func(a, b error) int { return strings.Compare(a.Error(), b.Error()) })
	return list, errors.Join(errs...)
}

// newestTopology returns the topology with the highest epoch among have and the replies, or nil if
// there is none.
func newestTopology(have *core.Topology, list []*helloReply) *core.Topology {
	for _, h := range list {
		if t := h.topology; t != nil && (have == nil || t.Epoch > have.Epoch) {
			have = t
		}
	}
	return have
}

// peerAddrs returns the addresses of the other nodes in t, which may be nil, and of those in
// Config.Join.
func (n *Node) peerAddrs(t *core.Topology) (list []string) {
	own := n.self.Load().Addr
	add := func(addr string) {
		if addr != own && !slices.Contains(list, addr) {
			list = append(list, addr)
		}
	}
	if t != nil {
		for _, m := range slices.Concat(t.Members, t.Joining) {
			if m.Name != n.cfg.Name {
				add(m.Addr)
			}
		}
	}
	for _, addr := range n.cfg.Join {
		add(addr)
	}
	return list
}

// waitToRetry sleeps before the next attempt of a startup step, and periodically logs the reason.
// It returns an error if ctx is done first.
func (n *Node) waitToRetry(ctx context.Context, attempt int, waiting string, cause error) error {
	if attempt%25 == 0 {
		n.cfg.Logger.Warn("starting: "+waiting, "error", cause)
	}
	select {
	case <-time.After(startRetryInterval):
		return nil
	case <-ctx.Done():
		return fmt.Errorf("%s: %w: %w", waiting, context.Cause(ctx), cause)
	}
}

func memberToAPI(m *core.Member) *api.Member {
	return &api.Member{Id: m.ID, Name: m.Name, Addr: m.Addr, Http: m.HTTP, Zone: m.Zone, Weight: m.Weight, Incarnation: m.Incarnation}
}
