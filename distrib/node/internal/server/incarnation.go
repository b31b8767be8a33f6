package server

import (
	"context"
	"errors"
	"maps"
	"slices"

	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/node/internal/local/recovery"
	"github.com/cambiumdb/cambium/distrib/node/internal/upkeep/topology"
)

const (
	// maxIncarnationSeconds keeps wrong clocks from using up the 32 bits of an incarnation.
	maxIncarnationSeconds = 3 << 30
	// helloClockError is the difference up to which two clocks that Hello has read agree.
	helloClockError = 2 * helloTimeout
)

var errNoUsableTime = errors.New("too few nodes agree on a time after this node's last start: " +
	"correct the clocks, or start etcd and all nodes; if nodes are lost for good, run kvctl cluster recover against this node")

// decideStart sets s.Decision. It returns a number that the new incarnation must exceed, and the
// latest replies of the peers.
func (s *Server) decideStart(ctx context.Context) (floor uint64, replies []*helloReply, err error) {
	m := s.Self()
	info := recovery.ClusterInfo{ClusterID: s.Topology().ClusterID, ID: m.ID, Incarnation: m.Incarnation}
	// Recover reads the flag while queryLastIncarnation waits.
	s.storeIsStale.Store(s.stored.IsStale(withView(info, s.View())))
	for attempt := 0; ; attempt++ {
		if replies, err = s.queryLastIncarnation(ctx, attempt > 0); err != nil {
			return 0, nil, err
		}
		v := s.View()
		info = withReplies(withView(info, v), replies)
		if s.Decision, err = recovery.Decide(s.stored, m.Name, info); err != nil {
			return 0, nil, err
		}
		// The cluster was created while this node was running, so the node has nothing to rebuild.
		s.founder = s.founder && !s.justJoined && info.Incarnation == 0
		if s.founder {
			s.Decision = recovery.Decision{}
		}
		s.storeIsStale.Store(s.Decision.MoveAside)
		if floor, ok := s.incarnationFloor(v, max(info.Incarnation, s.stored.Incarnation), replies); ok {
			return floor, replies, nil
		}
		cause := errors.Join(errNoUsableTime, s.retryMetadata(ctx))
		if err := s.waitToRetry(ctx, attempt, "waiting for the time, which a node without its store needs", cause); err != nil {
			return 0, nil, err
		}
	}
}

// withView is like withReplies, for the records in a view.
func withView(info recovery.ClusterInfo, v *View) recovery.ClusterInfo {
	info.HasPeers = len(v.Others(info.ID)) > 0
	info.MinStoreEpoch = max(info.MinStoreEpoch, topology.MinStoreEpoch(v.Topology, info.ID))
	for m := range nodesOf(v.Topology) {
		if m.ID == info.ID {
			info.Incarnation = max(info.Incarnation, m.Incarnation)
		}
	}
	if last := topology.LastHandOff(v.Topology, info.ID); last.End > info.HandOff.End {
		info.HandOff = last
	}
	return info
}

// incarnationFloor returns an upper bound on this node's earlier incarnations, if there is one yet.
// known is the highest one that the store, v or a reply reports.
//
// After the loss of a store, all nodes that know of an earlier loss may be down. If they later
// reported a higher incarnation, the node would mistake its new store for an old copy. The node
// therefore orders its losses by the Unix time in seconds. Without a usable time, it needs the
// records of the metadata store and of all nodes. Dots and ballots do not depend on that order; see
// replica.ActorEpochs.StartFor.
func (s *Server) incarnationFloor(v *View, known uint64, replies []*helloReply) (floor uint64, ok bool) {
	// Without the metadata store, an empty node cannot tell that this is its first start.
	mayHaveLost := s.stored.Identity == nil && !s.founder && !s.justJoined && !s.isConfirmed(v)
	self := s.Self()
	others := slices.DeleteFunc(v.Others(self.ID), func(m core.Member) bool { return topology.IsExpelled(v.Topology, m.ID) })
	if (!s.Decision.Lost && !mayHaveLost) || len(others) == 0 {
		return known, true
	}
	clocks := map[string]int64{self.Name: s.opts.Now().UnixMilli()}
	hasRecord := map[string]bool{}
	for _, h := range replies {
		hasRecord[h.Self.GetName()] = h.KnownId == self.ID
		clocks[h.Self.GetName()] = h.NowMs
	}
	if now, ok := agreedSeconds(slices.Sorted(maps.Values(clocks))); ok && int64(known) < now && now <= maxIncarnationSeconds {
		return uint64(now), true
	}
	return known, s.isConfirmed(v) && !slices.ContainsFunc(others, func(m core.Member) bool { return !hasRecord[m.Name] })
}

// agreedSeconds returns the median of sorted Unix times in milliseconds, as seconds. It reports
// whether most of the times, and at least two, agree with the median.
func agreedSeconds(millis []int64) (seconds int64, ok bool) {
	median := millis[len(millis)/2]
	agreeing := 0
	for _, ms := range millis {
		if max(ms-median, median-ms) <= helloClockError.Milliseconds() {
			agreeing++
		}
	}
	return median / 1000, agreeing >= 2 && 2*agreeing > len(millis)
}
