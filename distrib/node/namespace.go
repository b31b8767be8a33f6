package node

import (
	"context"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/node/internal/server"
)

// CreateNamespace implements api.ClusterServer.
func (s clusterServer) CreateNamespace(ctx context.Context, r *api.Namespace) (*api.Namespace, error) {
	ns, err := distrib.NewNamespace(r.Name, r.Resolver, distrib.Promote(r.Promote))
	if err != nil {
		return nil, status.Error(codes.InvalidArgument, err.Error())
	}
	ns.Ordered = r.Ordered
	var created core.Namespace
	var refused error
	err = s.server.UpdateTopology(ctx, func(t *core.Topology) *core.Topology {
		var exists bool
		if created, exists, refused = t.NewNamespace(ns); exists || refused != nil {
			return nil
		}
		next := *t
		next.Epoch++
		next.Namespaces = t.Namespaces.With(created)
		return &next
	})
	switch {
	case err != nil:
		return nil, status.Error(codes.Unavailable, err.Error())
	case refused != nil:
		return nil, status.Error(codes.FailedPrecondition, refused.Error())
	}
	s.awaitPropagation(ctx, s.view())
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
// request for a new namespace could fail on a node that does not know it yet. It returns the names
// of the nodes that have not confirmed the topology.
func (n *Node) awaitPropagation(ctx context.Context, v *server.View) (unconfirmed []string) {
	return n.awaitNodes(ctx, v, v.Others(n.server.Self().ID))
}

// awaitNodes is like awaitPropagation for some of the other nodes.
func (n *Node) awaitNodes(ctx context.Context, v *server.View, others []core.Member) (unconfirmed []string) {
	ctx, cancel := context.WithTimeout(ctx, server.PropagationTimeout)
	defer cancel()
	q := &api.StageRequest{ClusterId: v.Topology.ClusterID, Epoch: v.Topology.Epoch}
	return n.server.AwaitEpoch(ctx, others, q, (*api.StageResponse).GetEpoch)
}

func namespaceToAPI(n core.Namespace) *api.Namespace {
	return &api.Namespace{Name: n.Name, Resolver: n.Resolver, Promote: string(n.Promote), Ordered: n.Ordered, Generation: n.Generation}
}
