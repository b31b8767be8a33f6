package node

import (
	"context"
	"net"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/certs"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/node/internal/server"
)

// CreateNamespace implements api.ClusterServer.
func (s clusterServer) CreateNamespace(ctx context.Context, r *api.Namespace) (*api.Namespace, error) {
	return s.createNamespace(ctx, r, func() {})
}

// createRedisNamespace implements resp.Options.CreateNamespace. The client need not be an
// administrator, so only a call that gets as far as changing the topology is audited. Refused calls
// could flood the log.
func (n *Node) createRedisNamespace(ctx context.Context, r *api.Namespace, caller *certs.Identity, from net.Addr) error {
	audit := n.newAuditEntry(api.Cluster_CreateNamespace_FullMethodName, caller, from.String())
	_, err := n.createNamespace(ctx, r, func() { audit.beginWith(r) })
	if audit.begun {
		audit.finish(err)
	}
	return err
}

// createNamespace calls beforeChange before each attempt to change the topology.
func (n *Node) createNamespace(ctx context.Context, r *api.Namespace, beforeChange func()) (*api.Namespace, error) {
	ns, err := distrib.NewNamespace(r.Name, r.Resolver, distrib.Promote(r.Promote))
	if err != nil {
		return nil, status.Error(codes.InvalidArgument, err.Error())
	}
	ns.Ordered = r.Ordered
	var created core.Namespace
	var refused error
	err = n.server.UpdateTopology(ctx, func(t *core.Topology) *core.Topology {
		var exists bool
		if created, exists, refused = t.NewNamespace(ns); exists || refused != nil {
			return nil
		}
		beforeChange()
		return t.WithNamespace(created)
	})
	switch {
	case err != nil:
		return nil, status.Error(codes.Unavailable, err.Error())
	case refused != nil:
		return nil, status.Error(codes.FailedPrecondition, refused.Error())
	}
	n.awaitPropagation(ctx, n.view())
	return namespaceToAPI(created), nil
}

// DropNamespace implements api.ClusterServer.
func (s clusterServer) DropNamespace(ctx context.Context, r *api.DropNamespaceRequest) (*api.DropNamespaceResponse, error) {
	var restoring, missing error
	err := s.server.UpdateTopology(ctx, func(t *core.Topology) (next *core.Topology) {
		if restoring = t.Restoring(); restoring == nil {
			next, missing = t.WithoutNamespace(r.Name)
		}
		return next
	})
	switch {
	case err != nil:
		return nil, status.Error(codes.Unavailable, err.Error())
	case restoring != nil:
		return nil, status.Error(codes.FailedPrecondition, restoring.Error())
	case missing != nil:
		return nil, status.Error(codes.NotFound, missing.Error())
	}
	return &api.DropNamespaceResponse{Unconfirmed: s.server.ConfirmDrops(ctx)}, nil
}

// awaitPropagation waits until every reachable node has the topology of v. Otherwise the first
// request for a new namespace could fail on a node that does not know it yet.
func (n *Node) awaitPropagation(ctx context.Context, v *server.View) {
	n.awaitNodes(ctx, v, v.Others(n.server.Self().ID))
}

// awaitNodes is like awaitPropagation for some of the other nodes. It returns the names of those
// that have not confirmed the topology.
func (n *Node) awaitNodes(ctx context.Context, v *server.View, others []core.Member) (unconfirmed []string) {
	ctx, cancel := context.WithTimeout(ctx, server.PropagationTimeout)
	defer cancel()
	q := &api.StageRequest{ClusterId: v.Topology.ClusterID, Epoch: v.Topology.Epoch}
	return n.server.Peers.AwaitEpoch(ctx, others, q, (*api.StageResponse).GetEpoch)
}

func namespaceToAPI(n core.Namespace) *api.Namespace {
	return &api.Namespace{Name: n.Name, Resolver: n.Resolver, Promote: string(n.Promote), Ordered: n.Ordered, Generation: n.Generation}
}
