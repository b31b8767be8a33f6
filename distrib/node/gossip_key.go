package node

import (
	"context"
	"crypto/rand"
	"slices"
	"strings"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
)

// A rotation of the gossip key is a single update of the topology. A node that has missed it sees
// its peers as down, calls Hello on them, and so gets the new key.

func gossipKey(t *core.Topology) []byte {
	if t.GossipKey == nil {
		return t.Secret
	}
	return t.GossipKey
}

func withNewGossipKey(t *core.Topology) *core.Topology {
	next := *t
	next.Epoch++
	next.GossipKey = make([]byte, 32)
	_, _ = rand.Read(next.GossipKey) // never fails
	return &next
}

func (n *Node) followGossipKey(context.Context) {
	if err := n.gossip.FollowKey(gossipKey(n.view().Topology), time.Now()); err != nil {
		n.cfg.Logger.Error("failed to switch to the new gossip key", "error", err)
	}
}

// rotateAfterRevocation replaces the gossip key if a serial number has been revoked since the last
// such rotation. Every serial number counts, because it may belong to a node's earlier certificate.
// The etcd voters rotate only once all of them enforce the revocation, because the revoked node
// could otherwise read the new key from one.
func (n *Node) rotateAfterRevocation(ctx context.Context) {
	v := n.view()
	revoked, voters := v.Topology.Revoked, v.Topology.EtcdVoters()
	due := slices.ContainsFunc(revoked[min(v.Topology.RevokedBeforeKey, len(revoked)):], func(r core.Revocation) bool { return r.Serial != "" })
	if !due || !slices.Contains(voters, n.cfg.Name) || n.isRevoked() {
		n.rotationBlockers.Store("")
		return
	}
	others := slices.DeleteFunc(n.trustedPeers(v), func(m core.Member) bool { return !slices.Contains(voters, m.Name) })
	unconfirmed := n.awaitNodes(ctx, v, others)
	n.rotationBlockers.Store(strings.Join(unconfirmed, ", "))
	if len(unconfirmed) > 0 {
		return
	}
	_ = n.server.UpdateTopology(ctx, func(t *core.Topology) *core.Topology { // retried on the next tick
		if t.RevokedBeforeKey >= len(revoked) {
			return nil
		}
		next := withNewGossipKey(t)
		next.RevokedBeforeKey = len(revoked)
		return next
	})
}

// RotateGossipKey implements api.AccessServer.
func (s accessServer) RotateGossipKey(ctx context.Context, _ *api.RotateGossipKeyRequest) (*api.RotateGossipKeyResponse, error) {
	if err := s.server.UpdateTopology(ctx, withNewGossipKey); err != nil {
		return nil, status.Error(codes.Unavailable, err.Error())
	}
	v := s.view()
	return &api.RotateGossipKeyResponse{Unconfirmed: s.awaitNodes(ctx, v, s.trustedPeers(v))}, nil
}
