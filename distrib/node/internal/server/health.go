package server

import (
	"context"
	"slices"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/base/sched"
	"github.com/cambiumdb/cambium/distrib/internal/model/clockoffset"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/node/internal/monitor/health"
)

// RebuildProblem describes the rebuild of this node's replica, if there is one.
func (s *Server) RebuildProblem() (p health.Problem, ok bool) {
	switch lost, awaited := s.Repairer.LostRanges(), s.Repairer.AwaitedOwners(); {
	case lost > 0:
		return health.New(health.RangesLost, "the node may have lost data, and %d ranges have too few other replicas to rebuild from", lost), true
	case awaited != "":
		return health.New(health.Rebuilding, "waiting for %s, to rebuild from other replicas", awaited), true
	case !s.Recovery.State().HasRecords():
		return health.New(health.Rebuilding, "rebuilding from other replicas; not serving reads yet"), true
	case !s.Rebuilt():
		return health.New(health.Rebuilding, "copying Paxos state from other replicas; not counting towards QUORUM reads yet"), true
	}
	return p, false
}

// HealthReport is a node's answer to SurveyHealth. NodeHealth is nil if there is no report.
type HealthReport struct {
	*api.NodeHealth
	Err error
}

// SurveyHealth makes all members and joining nodes check their health now, including this one. It
// returns their reports by node ID.
func (s *Server) SurveyHealth(ctx context.Context) map[uint64]HealthReport {
	ctx, cancel := s.sched.WithTimeout(ctx, clockoffset.ProbeTimeout+2*tick)
	defer cancel()
	t := s.Topology()
	nodes := slices.Concat(t.Members, t.Joining)
	reports := make([]HealthReport, len(nodes))
	var all sched.WaitGroup
	for i, m := range nodes {
		all.Go(s.sched, func() {
			if m.ID == s.Self().ID {
				reports[i].NodeHealth = s.checkHealth()
				return
			}
			r, err := s.Peers.QueryStage(ctx, m, &api.StageRequest{ClusterId: t.ClusterID, Epoch: t.Epoch, CheckHealth: true})
			reports[i] = HealthReport{r.GetHealth(), err}
		})
	}
	all.Wait(s.sched)
	byID := make(map[uint64]HealthReport, len(nodes))
	for i, m := range nodes {
		byID[m.ID] = reports[i]
	}
	return byID
}

// checkHealth probes the node's links first. A probe may take seconds, and the other results must
// be current.
func (s *Server) checkHealth() *api.NodeHealth {
	h := &api.NodeHealth{Unreachable: s.unreachableMembers()}
	h.HintTargets = s.HintSender.PendingTargets()
	var state core.NodeState
	if s.opts.Describe != nil {
		s.opts.Describe(&state)
	}
	h.Problems = state.Problems
	return h
}

// unreachableMembers returns the members that are marked down or fail a probe. Gossip does not
// detect a failed link, because it also probes through third nodes. In a large cluster, only
// startContacts members get a probe.
func (s *Server) unreachableMembers() (ids []uint64) {
	members := slices.Collect(s.View().membersAfter(s.Self().ID, 0))
	failed := make([]bool, len(members))
	var all sched.WaitGroup
	for i, id := range members {
		failed[i] = s.Gossip.Liveness(id) == core.Down
		if !failed[i] && i < startContacts {
			all.Go(s.sched, func() { failed[i] = s.probe(id) != nil })
		}
	}
	all.Wait(s.sched)
	for i, id := range members {
		if failed[i] {
			ids = append(ids, id)
		}
	}
	return ids
}

// probe sends a request to node over the connection that replication uses.
func (s *Server) probe(node uint64) (err error) {
	replied := make(chan struct{})
	s.transport.StartClock(s.sched.Now().Add(clockoffset.ProbeTimeout), node, func(_ core.ClockReply, failure error) {
		err = failure
		close(replied)
	})
	_ = s.sched.Wait(context.Background(), replied, sched.Forever) // the request has a deadline
	return err
}
