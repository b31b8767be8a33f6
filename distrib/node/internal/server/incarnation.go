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

var errNoAgreedTime = errors.New("too few running nodes of this release agree on the time: correct the clocks, or start etcd and all nodes")

// decideStart sets s.Decision. It returns a number that the new incarnation must exceed, and the
// replies on which both rest.
func (s *Server) decideStart(ctx context.Context) (floor uint64, replies []*helloReply, err error) {
	for attempt := 0; ; attempt++ {
		if replies, err = s.queryLastIncarnation(ctx, attempt > 0); err != nil {
			return 0, nil, err
		}
		v, m := s.View(), s.Self()
		info := withReplies(recovery.ClusterInfo{
			ClusterID: v.Topology.ClusterID, ID: m.ID, Incarnation: m.Incarnation, HasPeers: len(v.Others(m.ID)) > 0,
			MinStoreEpoch: topology.MinStoreEpoch(v.Topology, m.ID), HandOff: topology.LastHandOff(v.Topology, m.ID),
		}, replies)
		if recorded, ok := v.ByName(m.Name); ok && recorded.ID == m.ID { // v may be newer than m
			info.Incarnation = max(info.Incarnation, recorded.Incarnation)
		}
		if s.Decision, err = recovery.Decide(s.stored, m.Name, info); err != nil {
			return 0, nil, err
		}
		// The cluster was created while this node was running, so the node has nothing to rebuild.
		if s.founder = s.founder && !s.justJoined && info.Incarnation == 0; s.founder {
			s.Decision = recovery.Decision{}
		}
		if floor, ok := s.incarnationFloor(v, max(info.Incarnation, s.stored.Incarnation), replies); ok {
			return floor, replies, nil
		}
		cause := errors.Join(errNoAgreedTime, s.retryMetadata(ctx))
		if err := s.waitToRetry(ctx, attempt, "waiting for the time, which a node without its store needs", cause); err != nil {
			return 0, nil, err
		}
	}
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
	others := v.Others(self.ID)
	if (!s.Decision.Lost && !mayHaveLost) || len(others) == 0 {
		return known, true
	}
	clocks := map[string]int64{self.Name: s.opts.Now().UnixMilli()}
	hasRecord := map[string]bool{}
	for _, h := range replies {
		hasRecord[h.Self.GetName()] = h.KnownId == self.ID
		if h.NowMs != 0 { // release 0.2.0 does not report its time
			clocks[h.Self.GetName()] = h.NowMs
		}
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
