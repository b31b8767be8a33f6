package node

import (
	"context"
	"slices"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/certs"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
	"github.com/cambiumdb/cambium/distrib/node/internal/frontend/console"
	"github.com/cambiumdb/cambium/distrib/node/internal/local/hint"
	"github.com/cambiumdb/cambium/distrib/node/internal/monitor/health"
	"github.com/cambiumdb/cambium/distrib/node/internal/server"
)

// clusterServer implements api.ClusterServer, the service for ring information and cluster
// administration.
type clusterServer struct {
	api.UnimplementedClusterServer
	*Node
}

// Ring implements api.ClusterServer.
func (s clusterServer) Ring(_ context.Context, r *api.RingRequest) (*api.RingResponse, error) {
	response := ringToAPI(s.view().Topology, r.KnownEpoch)
	response.Node = s.cfg.Name
	for _, m := range response.Members { // the topology lags while etcd is unavailable
		if addr, ok := s.server.Peers.AddrOf(m.Id); ok {
			m.Addr = addr
		}
	}
	if now, err := s.server.Time.Checked(); err == nil {
		response.TimeMs = now.Earliest.UnixMilli()
	}
	return response, nil
}

// ringToAPI converts a topology. It omits the members and namespaces if the caller already has this
// epoch.
func ringToAPI(t *core.Topology, known uint64) *api.RingResponse {
	r := &api.RingResponse{ClusterId: t.ClusterID, Epoch: t.Epoch, Replicas: uint32(t.Replicas), Vnodes: uint32(t.VNodes)}
	r.ClusterVersion = t.ClusterVersion()
	if t.Epoch == known {
		return r
	}
	for i := range t.Members {
		r.Members = append(r.Members, server.MemberToAPI(t.Members[i]))
	}
	for _, n := range t.Namespaces {
		r.Namespaces = append(r.Namespaces, namespaceToAPI(n))
	}
	if c := t.Change; c != nil {
		r.Stage = string(c.Stage)
		for i := range c.Next {
			r.Next = append(r.Next, server.MemberToAPI(c.Next[i]))
		}
	}
	return r
}

// Status implements api.ClusterServer.
func (s clusterServer) Status(ctx context.Context, q *api.StatusRequest) (*api.StatusResponse, error) {
	response := &api.StatusResponse{Self: server.MemberToAPI(s.server.Self())}
	probe, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	_ = s.probeMetadata(probe) // metadataStatus reports the result, or a later one that c has seen
	// The members' states and the problems both come from c, so that they agree.
	var c health.Cluster
	if q.GetFresh() {
		c, _ = s.freshClusterState(ctx)
	} else {
		c = s.clusterState()
	}
	response.Metadata = s.metadataStatus()
	response.Ring = ringToAPI(c.Topology, 0)
	response.DirtySlots = uint64(s.server.Dirty.Count())
	response.Hints = slices.DeleteFunc(s.hintStats(), func(h *api.HintStats) bool { return h.Bytes == 0 })
	response.Transition = s.server.Rebalancer.Status(ctx)
	response.Copies = s.server.Copies(ctx, q.GetFresh())
	response.Members = s.memberStates(c)
	s.addClocks(response)
	s.addHealth(response, c)
	if !certs.PeerOf(ctx).CanAdminister() {
		console.Redact(response)
	}
	return response, nil
}

func (s clusterServer) memberStates(c health.Cluster) (list []*api.MemberState) {
	shares := map[uint64]float64{}
	for i, share := range c.Ring.Load() {
		shares[c.Ring.Node(int32(i)).ID] = share
	}
	peers := s.server.Gossip.Members()
	for _, m := range slices.Concat(c.Topology.Members, c.Topology.Joining) {
		node := c.Nodes[slices.IndexFunc(c.Nodes, func(n health.Node) bool { return n.ID == m.ID })]
		state := &api.MemberState{Member: server.MemberToAPI(m), Share: shares[m.ID], State: node.State(), Reason: node.Reason}
		if m.ID == s.server.Self().ID {
			s.ownState(state)
		} else if at := slices.IndexFunc(peers, func(g core.Peer) bool { return g.Node == m.ID }); at >= 0 {
			stateToAPI(state, peers[at])
		}
		if node.Disputed {
			state.SinceMs = 0 // the time from gossip belongs to another state
		}
		list = append(list, state)
	}
	return list
}

func (s clusterServer) ownState(state *api.MemberState) {
	state.SinceMs = s.startTime.UnixMilli()
	state.Epoch = s.view().Topology.Epoch
	state.DataBytes = uint64(s.store.DiskBytes())
	for _, k := range s.server.Hints.Backlogs() {
		state.HintBytes += uint64(k.Bytes)
	}
}

func stateToAPI(state *api.MemberState, g core.Peer) {
	state.SinceMs = g.Since.UnixMilli()
	state.Epoch = g.State.Epoch
	state.DataBytes = g.State.DataBytes
	state.HintBytes = g.State.HintBytes
}

// metadataStatus returns "reachable" or the error of the latest probe of the metadata store.
func (s clusterServer) metadataStatus() string {
	if err := s.metadataError(); err != nil {
		return err.Error()
	}
	return "reachable"
}

// Where implements api.ClusterServer.
func (s clusterServer) Where(_ context.Context, r *api.WhereRequest) (*api.WhereResponse, error) {
	ns, err := s.view().Topology.Namespaces.Find(r.Namespace)
	if err == nil {
		err = ns.CheckKey(r.Key)
	}
	if err != nil {
		return nil, status.Error(codes.InvalidArgument, err.Error())
	}
	v, placement, token := s.view(), s.server.ReadRing(), ring.TokenOf(ns.Stored(r.Key))
	response := &api.WhereResponse{Token: token.Hi}
	for _, id := range placement.IDs(token) {
		m := v.Members[id]
		response.Owners = append(response.Owners, server.MemberToAPI(m))
	}
	for i := range placement.Fallbacks(token) {
		m := v.Members[placement.Node(i).ID]
		if len(response.Fallbacks) < v.Topology.Replicas {
			response.Fallbacks = append(response.Fallbacks, server.MemberToAPI(m))
		}
	}
	return response, nil
}

// Hints implements api.ClusterServer. It reports only this node's hints, so a client queries each
// node in turn.
func (s clusterServer) Hints(context.Context, *api.HintsRequest) (*api.HintsResponse, error) {
	return &api.HintsResponse{Hints: s.hintStats()}, nil
}

// hintStats returns the current backlog and the counters since startup for each target node.
func (s clusterServer) hintStats() (list []*api.HintStats) {
	backlogs := s.server.Hints.Backlogs()
	for _, c := range s.server.Hints.Counts() {
		h := &api.HintStats{
			Node: s.cfg.Name, Target: s.server.NameOf(c.Target), State: "drained",
			Stored: uint64(c.Stored), Delivered: uint64(c.Delivered), Rejected: uint64(c.Rejected),
		}
		if i := slices.IndexFunc(backlogs, func(k hint.Backlog) bool { return k.Target == c.Target }); i >= 0 {
			h.Bytes, h.OldestMs, h.State = uint64(backlogs[i].Bytes), backlogs[i].Oldest.UnixMilli(), "draining"
			if s.server.Gossip.Liveness(c.Target) == core.Down {
				h.State = "waiting"
			}
		}
		list = append(list, h)
	}
	return list
}

// hotKeysServer implements api.HotKeysServer.
type hotKeysServer struct {
	api.UnimplementedHotKeysServer
	node *Node
}

// Top implements api.HotKeysServer.
func (s hotKeysServer) Top(ctx context.Context, r *api.TopRequest) (*api.TopResponse, error) {
	return s.node.server.Service.Top(ctx, r)
}

// Repair implements api.ClusterServer.
func (s clusterServer) Repair(r *api.RepairRequest, stream api.Cluster_RepairServer) error {
	return s.server.Repairer.Repair(stream.Context(), r, stream.Send)
}

// Plan implements api.ClusterServer.
func (s clusterServer) Plan(ctx context.Context, r *api.PlanRequest) (*api.PlanResponse, error) {
	return s.server.Rebalancer.Plan(ctx, r)
}

// Commit implements api.ClusterServer.
func (s clusterServer) Commit(ctx context.Context, r *api.CommitRequest) (*api.CommitResponse, error) {
	return s.server.Rebalancer.Commit(ctx, r)
}

// Abort implements api.ClusterServer.
func (s clusterServer) Abort(ctx context.Context, r *api.AbortRequest) (*api.AbortResponse, error) {
	return s.server.Rebalancer.Abort(ctx, r)
}
