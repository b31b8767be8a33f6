package node

import (
	"context"
	"slices"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/antientropy"
	"github.com/cambiumdb/cambium/distrib/internal/core"
	"github.com/cambiumdb/cambium/distrib/internal/gossip"
	"github.com/cambiumdb/cambium/distrib/internal/hint"
	"github.com/cambiumdb/cambium/distrib/internal/recovery"
	"github.com/cambiumdb/cambium/distrib/internal/ring"
)

// clusterServer implements api.ClusterServer, the service for ring information and cluster
// administration.
type clusterServer struct {
	api.UnimplementedClusterServer
	*Node
}

// Ring implements api.ClusterServer.
func (s clusterServer) Ring(_ context.Context, r *api.RingRequest) (*api.RingResponse, error) {
	return ringToAPI(s.view().topology, r.KnownEpoch), nil
}

// ringToAPI converts a topology. It omits the members and namespaces if the caller already has this
// epoch.
func ringToAPI(t *core.Topology, known uint64) *api.RingResponse {
	r := &api.RingResponse{ClusterId: t.ClusterID, Epoch: t.Epoch, Replicas: uint32(t.Replicas), Vnodes: uint32(t.VNodes)}
	if t.Epoch == known {
		return r
	}
	for i := range t.Members {
		r.Members = append(r.Members, memberToAPI(&t.Members[i]))
	}
	for _, n := range t.Namespaces {
		r.Namespaces = append(r.Namespaces, namespaceToAPI(n))
	}
	if c := t.Change; c != nil {
		r.Stage = string(c.Stage)
		for i := range c.Next {
			r.Next = append(r.Next, memberToAPI(&c.Next[i]))
		}
	}
	return r
}

// Status implements api.ClusterServer.
func (s clusterServer) Status(ctx context.Context, _ *api.StatusRequest) (*api.StatusResponse, error) {
	v, p := s.view(), s.components
	response := &api.StatusResponse{
		Ring: ringToAPI(v.topology, 0), Self: memberToAPI(s.self.Load()), Metadata: s.metadataStatus(ctx),
		DirtySlots: uint64(p.dirty.Count()), Hints: slices.DeleteFunc(s.hintStats(), func(h *api.HintStats) bool { return h.Bytes == 0 }),
	}
	response.Transition = s.rebalancer.Load().Status(ctx)
	shares := map[uint64]float64{}
	for i, share := range v.keys.ReadRing().Load() {
		shares[v.keys.ReadRing().Node(int32(i)).ID] = share
	}
	peers := p.gossip.Members()
	for _, m := range slices.Concat(v.topology.Members, v.topology.Joining) {
		state := &api.MemberState{Member: memberToAPI(&m), Share: shares[m.ID]}
		if m.ID == s.self.Load().ID {
			s.ownState(state)
		} else if i := slices.IndexFunc(peers, func(g gossip.Member) bool { return g.Node == m.ID }); i >= 0 {
			stateToAPI(state, peers[i])
		} else {
			state.State, state.Reason = "down", "not seen in gossip yet"
		}
		response.Members = append(response.Members, state)
	}
	return response, nil
}

func (s clusterServer) ownState(state *api.MemberState) {
	state.State, state.SinceMs, state.Epoch, state.DataBytes = "up", s.startTime.UnixMilli(), s.epoch(), uint64((*s.store.Load()).DiskBytes())
	if s.rebuildState() != recovery.RebuildNone {
		state.Reason = "rebuilding from other replicas; not serving reads yet"
	}
	for _, k := range s.components.hints.Backlogs() {
		state.HintBytes += uint64(k.Bytes)
	}
}

func stateToAPI(state *api.MemberState, g gossip.Member) {
	state.State, state.Reason = [...]string{"up", "suspect", "down"}[g.Liveness], g.Reason
	state.SinceMs, state.Epoch = g.Since.UnixMilli(), g.State.Epoch
	state.DataBytes, state.HintBytes = g.State.DataBytes, g.State.HintBytes
}

// metadataStatus returns "reachable" if the metadata store responds, and otherwise the error.
func (s clusterServer) metadataStatus(ctx context.Context) string {
	ctx, cancel := context.WithTimeout(ctx, helloTimeout)
	defer cancel()
	if _, _, err := s.meta.MetaStore.Load(ctx); err != nil {
		return err.Error()
	}
	return "reachable"
}

// Where implements api.ClusterServer.
func (s clusterServer) Where(_ context.Context, r *api.WhereRequest) (*api.WhereResponse, error) {
	ns, err := s.namespaces().Find(r.Namespace)
	if err == nil {
		err = ns.CheckKey(r.Key)
	}
	if err != nil {
		return nil, status.Error(codes.InvalidArgument, err.Error())
	}
	v, token := s.view(), ring.TokenOf(ns.Stored(r.Key))
	response := &api.WhereResponse{Token: token.Hi}
	for _, id := range owners(v.keys.ReadRing(), token) {
		m := v.members[id]
		response.Owners = append(response.Owners, memberToAPI(&m))
	}
	for i := range v.keys.ReadRing().Fallbacks(token) {
		if m := v.members[v.keys.ReadRing().Node(i).ID]; len(response.Fallbacks) < v.topology.Replicas {
			response.Fallbacks = append(response.Fallbacks, memberToAPI(&m))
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
	backlogs := s.components.hints.Backlogs()
	for _, c := range s.components.hints.Counts() {
		h := &api.HintStats{
			Node: s.cfg.Name, Target: s.nameOf(c.Target), State: "drained",
			Stored: uint64(c.Stored), Delivered: uint64(c.Delivered), Rejected: uint64(c.Rejected),
		}
		if i := slices.IndexFunc(backlogs, func(k hint.Backlog) bool { return k.Target == c.Target }); i >= 0 {
			h.Bytes, h.OldestMs, h.State = uint64(backlogs[i].Bytes), backlogs[i].Oldest.UnixMilli(), "draining"
			if s.components.gossip.Liveness(c.Target) == core.Down {
				h.State = "waiting"
			}
		}
		list = append(list, h)
	}
	return list
}

// Repair implements api.ClusterServer.
func (s clusterServer) Repair(r *api.RepairRequest, stream api.Cluster_RepairServer) error {
	began := time.Now()
	tasks := s.repairTasks(r.All)
	progress := &api.RepairProgress{TotalRanges: uint64(len(tasks))}
	// left holds the dirty ranges that are not repaired yet. A slot may span two tasks, and stays
	// dirty until both have finished.
	var left []antientropy.TokenRange
	if !r.All {
		for _, task := range tasks {
			s.components.dirty.BeginRepair(task.tokens)
			left = append(left, task.tokens)
		}
	}
	defer func() {
		s.logError("failed to mark unrepaired ranges dirty", s.components.dirty.EndRepair(false, left...))
	}()
	for _, task := range tasks {
		_, release := s.rebalancer.Load().View() // records must not move under an outdated topology
		report, err := antientropy.Exchange(stream.Context(), timeoutTransport{s.components.client}, task.nodes, task.tokens.First, task.tokens.Last, antientropy.Options{})
		release()
		progress.Compared += uint64(report.Compared)
		progress.Listed += uint64(report.Listed)
		progress.Sent += uint64(report.Sent)
		if err != nil {
			if r.All {
				s.logError("failed to mark an unrepaired range dirty", s.components.dirty.MarkRange(task.tokens))
			}
			progress.Error = err.Error()
			if err := stream.Send(progress); err != nil {
				return err
			}
			return status.Errorf(codes.Unavailable, "repaired %d of %d ranges; the rest can be repaired when all their replicas are up: %v", progress.Ranges, progress.TotalRanges, err)
		}
		if !r.All {
			s.logError("failed to record the result of a repair", s.components.dirty.EndRepair(true, task.tokens))
			left = left[1:]
		}
		progress.Ranges++
		if err := stream.Send(progress); err != nil {
			return err
		}
	}
	s.cfg.Logger.Info("manual repair finished", "ranges", progress.Ranges, "sent", progress.Sent, "took", time.Since(began))
	return nil
}

// repairTask is a token range and its replicas.
type repairTask struct {
	tokens antientropy.TokenRange
	nodes  []uint64
}

// repairTasks splits the whole ring, or only its dirty ranges, into tasks.
func (s clusterServer) repairTasks(all bool) (list []repairTask) {
	for _, segment := range s.view().keys.ReadRing().Segments() {
		for first := segment.First.Hi; ; {
			slots := antientropy.TokenRange{First: first, Last: min(segment.Last.Hi, first|(repairChunkTokens-1))}
			if !all {
				dirty, ok := s.components.dirty.Next(first)
				if !ok || dirty.First > segment.Last.Hi {
					break
				}
				slots = antientropy.TokenRange{First: max(first, dirty.First), Last: min(segment.Last.Hi, dirty.Last)}
			}
			list = append(list, repairTask{slots, segment.Nodes})
			if first = slots.Last + 1; slots.Last >= segment.Last.Hi {
				break
			}
		}
	}
	return list
}
