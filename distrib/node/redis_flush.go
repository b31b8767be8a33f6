package node

import (
	"context"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/model/clockoffset"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
	"github.com/cambiumdb/cambium/distrib/node/internal/frontend/resp"
	"github.com/cambiumdb/cambium/distrib/node/internal/frontend/service"
	"github.com/cambiumdb/cambium/distrib/node/internal/peers/transport/peer"
)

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
	announcer := resp.Announcer{Cluster: flushCluster{s.n}, Table: &s.n.redis.flushes}
	a, err := announcer.Receive(ctx, resp.Announcement{
		ID: q.Id, Namespaces: q.Namespaces, Cutoff: service.Cutoff(q.Cutoff), Ended: q.Ended, RelayTo: q.RelayTo, Silent: q.Silent,
	})
	if err != nil {
		return nil, status.FromContextError(err).Err()
	}
	return &peer.AnnounceFlushResponse{Nodes: a.Nodes, Clock: uint64(a.Clock), Unaware: uint64(a.Unaware)}, nil
}

// flushCluster implements resp.Cluster.
type flushCluster struct{ *Node }

func (n flushCluster) Nodes() (self uint64, others []uint64) {
	self = n.server.Self().ID
	for _, m := range n.view().Others(self) {
		others = append(others, m.ID)
	}
	return self, others
}

func (n flushCluster) Send(ctx context.Context, to uint64, q resp.Announcement) (resp.Answer, error) {
	addr, known := n.server.Peers.AddrOf(to)
	if !known || n.server.Gossip.Liveness(to) == core.Down {
		return resp.Answer{}, core.ErrUnreachable
	}
	conn, err := n.conns.get(addr, n.cfg)
	if err != nil {
		return resp.Answer{}, err
	}
	r, err := peer.NewFlushesClient(conn).AnnounceFlush(ctx, &peer.AnnounceFlushRequest{
		ClusterId: n.ClusterID(), Id: q.ID, Namespaces: q.Namespaces, Cutoff: uint64(q.Cutoff), Ended: q.Ended, RelayTo: q.RelayTo, Silent: q.Silent,
	})
	if err != nil {
		return resp.Answer{}, err
	}
	if len(r.Nodes) == 0 { // from release 0.3.0
		r.Nodes = []uint64{to}
	}
	return resp.Answer{Nodes: r.Nodes, Clock: distrib.Timestamp(r.Clock), Unaware: distrib.Timestamp(r.Unaware)}, nil
}

func (n flushCluster) Tick() distrib.Timestamp { return n.server.Clock.Tick() }

func (n flushCluster) Time() *clockoffset.Monitor { return n.server.Time }

func (n flushCluster) LastRequest(from uint64) time.Time { return n.peers.LastRequest(from) }

func (n flushCluster) Ring() *ring.Ring {
	v, release := n.server.Rebalancer.View()
	defer release()
	return v.ReadRing()
}
