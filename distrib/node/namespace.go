package node

import (
	"context"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/core"
	"github.com/cambiumdb/cambium/distrib/internal/server"
)

// These are the time limit and the polling interval of awaitPropagation.
const propagateTimeout, propagatePollInterval = 2 * time.Second, 20 * time.Millisecond

// CreateNamespace implements api.ClusterServer.
func (s clusterServer) CreateNamespace(ctx context.Context, r *api.Namespace) (*api.Namespace, error) {
	ns, err := distrib.NewNamespace(r.Name, r.Resolver, distrib.Promote(r.Promote))
	if err != nil {
		return nil, status.Error(codes.InvalidArgument, err.Error())
	}
	var refused error
	err = s.server.UpdateTopology(ctx, func(t *core.Topology) *core.Topology {
		next := *t
		if next.Namespaces, refused = t.Namespaces.With(core.Namespace(ns)); len(next.Namespaces) == len(t.Namespaces) {
			return nil
		}
		next.Epoch++
		return &next
	})
	switch {
	case err != nil:
		return nil, status.Error(codes.Unavailable, err.Error())
	case refused != nil:
		return nil, status.Error(codes.FailedPrecondition, refused.Error())
	}
	s.awaitPropagation(ctx, s.view())
	return namespaceToAPI(core.Namespace(ns)), nil
}

// awaitPropagation waits until every reachable node has the topology of v. Otherwise the first
// request for a new namespace could fail on a node that does not know it yet. It returns the names
// of the nodes that have not confirmed the topology.
func (n *Node) awaitPropagation(ctx context.Context, v *server.View) (unconfirmed []string) {
	ctx, cancel := context.WithTimeout(ctx, propagateTimeout)
	defer cancel()
	q := &api.StageRequest{ClusterId: v.Topology.ClusterID, Epoch: v.Topology.Epoch}
	others := v.Others(n.server.Self().ID)
	unconfirmed = make([]string, len(others))
	var all sync.WaitGroup
	for i, m := range others {
		all.Go(func() {
			for {
				r, err := n.server.QueryStage(ctx, m, q)
				if err != nil {
					unconfirmed[i] = m.Name
				}
				if err != nil || r.Epoch >= q.Epoch {
					return
				}
				time.Sleep(propagatePollInterval)
			}
		})
	}
	all.Wait()
	return slices.DeleteFunc(unconfirmed, func(name string) bool { return name == "" })
}

func namespaceToAPI(n core.Namespace) *api.Namespace {
	return &api.Namespace{Name: n.Name, Resolver: n.Resolver, Promote: string(n.Promote)}
}
