package server

import (
	"context"
	"fmt"
	"math"
	"slices"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/base/sched"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
	"github.com/cambiumdb/cambium/distrib/node/internal/local/damage"
	"github.com/cambiumdb/cambium/distrib/node/internal/local/recovery"
	"github.com/cambiumdb/cambium/distrib/node/internal/upkeep/repair"
)

// apiHoldings translates from api.Holding.
var apiHoldings = []recovery.Holding{
	api.Holding_HOLDING_COMPLETE: recovery.Complete, api.Holding_HOLDING_PARTIAL: recovery.Partial,
	api.Holding_HOLDING_LOST: recovery.Lost, api.Holding_HOLDING_ACCEPTED: recovery.Accepted,
	api.Holding_HOLDING_UNVERIFIED: recovery.Unverified,
}

func holdingToAPI(h recovery.Holding) api.Holding { return api.Holding(slices.Index(apiHoldings, h)) }

func holdingFromAPI(h api.Holding) recovery.Holding {
	if h < 0 || int(h) >= len(apiHoldings) {
		return recovery.Unknown
	}
	return apiHoldings[h]
}

// ownHoldings returns the holdings of this node. It may be called during Start.
func (s *Server) ownHoldings() (records, registers recovery.Holding) {
	if s.started.Load() {
		return s.Recovery.State().Holdings()
	}
	if s.stored.Identity == nil || s.storeIsStale.Load() {
		return recovery.Lost, recovery.Lost
	}
	return s.stored.Holdings()
}

// corruptTokens returns this node's value of recovery.Owner.Corrupt.
func (s *Server) corruptTokens() damage.Tokens {
	store := s.store.Load()
	if store == nil { // a stale store is being replaced
		return nil
	}
	g := (*store).(*damage.Guard)
	if g.Found() {
		return damage.Tokens{{Last: math.MaxUint64}}
	}
	lost := g.Lost()
	return lost.Tokens()
}

// ownState returns this node's part of a survey in the view v.
func (s *Server) ownState(v *View) recovery.Owner {
	o := recovery.Owner{Epoch: v.Topology.Epoch, OldestEpoch: v.Topology.Epoch}
	o.Records, o.Registers = s.ownHoldings()
	o.Corrupt = s.corruptTokens()
	if s.started.Load() {
		o.OldestEpoch = s.OldestEpoch()
	}
	return o
}

// Survey queries the given nodes concurrently.
func (rc *Recoverer) Survey(ctx context.Context, nodes []uint64) recovery.Survey {
	return rc.surveyAcceptingLoss(ctx, nodes, nil)
}

// surveyAcceptingLoss is like Survey. Each other node in acceptLoss accepts its loss, if it has
// this node's epoch.
func (rc *Recoverer) surveyAcceptingLoss(ctx context.Context, nodes, acceptLoss []uint64) recovery.Survey {
	ctx, cancel := rc.sched.WithTimeout(ctx, 2*tick)
	defer cancel()
	v, states := rc.node.View(), make([]recovery.Owner, len(nodes))
	var all sched.WaitGroup
	for i, id := range nodes {
		all.Go(rc.sched, func() { states[i] = rc.queryOwner(ctx, v, id, slices.Contains(acceptLoss, id)) })
	}
	all.Wait(rc.sched)
	y := recovery.Survey{}
	for i, id := range nodes {
		y[id] = states[i]
	}
	return y
}

func (rc *Recoverer) queryOwner(ctx context.Context, v *View, id uint64, acceptLoss bool) (o recovery.Owner) {
	if id == rc.node.Self().ID {
		return rc.node.ownState(v)
	}
	r, err := rc.peers.QueryStage(ctx, v.Members[id], &api.StageRequest{ClusterId: v.Topology.ClusterID, Epoch: v.Topology.Epoch, AcceptLoss: acceptLoss})
	if err != nil {
		return recovery.Owner{Records: recovery.Unknown, Registers: recovery.Unknown, Err: fmt.Errorf("query node %s: %w", v.NameOf(id), err)}
	}
	o = recovery.Owner{
		Records: holdingFromAPI(r.Records), Registers: holdingFromAPI(r.Registers),
		Epoch: r.Epoch, OldestEpoch: r.OldestEpoch, Recovering: r.Recovering,
	}
	for _, span := range r.Corrupt {
		o.Corrupt = append(o.Corrupt, ring.Span{First: span.First, Last: span.Last})
	}
	return o
}

// Copies returns the progress of the copies on all nodes that answer within a tick. Unless askAll
// is set, it queries only the nodes whose gossip or topology suggests a copy.
func (s *Server) Copies(ctx context.Context, askAll bool) []*api.Copy {
	ctx, cancel := s.sched.WithTimeout(ctx, tick)
	defer cancel()
	t := s.Topology()
	peers := s.Gossip.Members()
	nodes := slices.Concat(t.Members, t.Joining)
	own := s.meters.List()
	// After an upgrade, all nodes start to build their index of versions at the same time.
	indexing := slices.ContainsFunc(own, func(c *api.Copy) bool { return c.Kind == repair.IndexingKind })
	lists := make([][]*api.Copy, len(nodes))
	var all sched.WaitGroup
	for i, m := range nodes {
		switch p := findPeer(peers, m.ID); {
		case m.ID == s.Self().ID:
			lists[i] = own
		case p.Liveness == core.Up && (askAll || indexing || t.Change != nil || p.State.Problems != "" || p.State.HintBytes > 0):
			all.Go(s.sched, func() {
				r, _ := s.Peers.QueryStage(ctx, m, &api.StageRequest{ClusterId: t.ClusterID, Epoch: t.Epoch}) // a node that fails is left out
				lists[i] = r.GetCopies()
			})
		}
	}
	all.Wait(s.sched)
	for i, list := range lists {
		for _, c := range list {
			c.Node = nodes[i].Name
		}
	}
	return slices.Concat(lists...)
}
