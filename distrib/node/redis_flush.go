package node

import (
	"context"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/core"
	"github.com/cambiumdb/cambium/distrib/internal/service"
	"github.com/cambiumdb/cambium/distrib/internal/transport/peer"
	"github.com/cambiumdb/cambium/distrib/internal/version"
)

// announceTimeout limits one announcement of a flush. It allows for the updates in flight.
const announceTimeout = 2500 * time.Millisecond

// flushServer receives the announcements of flushes.
type flushServer struct {
	peer.UnimplementedFlushesServer
	n *Node
}

// AnnounceFlush implements peer.FlushesServer.
func (s flushServer) AnnounceFlush(ctx context.Context, q *peer.AnnounceFlushRequest) (*peer.AnnounceFlushResponse, error) {
	if !s.n.server.Started() || q.ClusterId != s.n.ClusterID() {
		return nil, status.Errorf(codes.Unavailable, "node %s is not serving cluster %.80s", s.n.cfg.Name, q.ClusterId)
	}
	if err := s.n.redis.flushes.Apply(ctx, q); err != nil {
		return nil, status.FromContextError(err).Err()
	}
	return &peer.AnnounceFlushResponse{Clock: uint64(s.n.server.Clock.Tick())}, nil
}

// flushCluster implements resp.Cluster.
type flushCluster struct{ *Node }

// Announce implements resp.Cluster. It assumes that a node without a usable answer has the fastest
// tolerated clock.
func (n flushCluster) Announce(ctx context.Context, q *peer.AnnounceFlushRequest) distrib.Timestamp {
	ctx, cancel := context.WithTimeout(ctx, announceTimeout)
	defer cancel()
	q.ClusterId = n.ClusterID()
	self := n.server.Self()
	nodes := append(n.view().Others(self.ID), self)
	clocks := make([]distrib.Timestamp, len(nodes))
	var all sync.WaitGroup
	for i, m := range nodes {
		all.Go(func() {
			r, err := n.announceTo(ctx, m.ID, q)
			clocks[i] = distrib.Timestamp(r.GetClock())
			if now := n.server.Time.Wall(); err != nil || service.IsFromWrongClock(clocks[i], now.UnixMilli()) {
				clocks[i] = distrib.TimestampOf(now.Add(n.server.Time.MaxOffset()))
			}
		})
	}
	all.Wait()
	return slices.Max(clocks)
}

func (n flushCluster) announceTo(ctx context.Context, id uint64, q *peer.AnnounceFlushRequest) (*peer.AnnounceFlushResponse, error) {
	if id == n.server.Self().ID {
		return flushServer{n: n.Node}.AnnounceFlush(ctx, q)
	}
	addr, known := n.server.AddrOf(id)
	if !known || n.server.Gossip.Liveness(id) == core.Down || n.view().Topology.ClusterVersion() < version.V14 {
		return nil, core.ErrUnreachable
	}
	conn, err := n.conns.get(addr, n.cfg)
	if err != nil {
		return nil, err
	}
	return peer.NewFlushesClient(conn).AnnounceFlush(ctx, q)
}

func (n flushCluster) SlowestClock() time.Time {
	if len(n.view().Members) == 1 {
		return n.server.Time.Wall()
	}
	return n.server.Time.Wall().Add(-n.server.Time.MaxOffset())
}
