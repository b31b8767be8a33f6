package server

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
)

// Overview of reusing a namespace's name
//
// A node that has missed a drop would store the writes for a new namespace of the same name in the
// dropped one. Every node must therefore confirm the drop first:
//
//  1. A node confirms a drop once it uses a topology with that drop, and would restart from one.
//  2. When all nodes have confirmed, ConfirmDrops records that in the topology. A later failure of
//     a node then does not block the name.
//  3. UpdateTopology asks all nodes before it adds a namespace whose name is still in doubt.

// PropagationTimeout is the time that a node has to confirm a new topology.
const PropagationTimeout = 2 * time.Second

// persistView caches the node's topology on disk, which is step 1 of the overview.
func (s *Server) persistView() (*api.StageResponse, error) {
	t := s.Topology()
	if err := s.opts.Metadata.Save(t); err != nil {
		return nil, status.Errorf(codes.Unavailable, "node %s: %v", s.opts.Self.Name, err)
	}
	return &api.StageResponse{Epoch: t.Epoch}, nil
}

// awaitPersisted returns the names of the nodes that do not confirm the drops in t. Joining nodes
// count, because they serve clients too.
func (s *Server) awaitPersisted(ctx context.Context, t *core.Topology) (unconfirmed []string) {
	ctx, cancel := s.sched.WithTimeout(ctx, PropagationTimeout)
	defer cancel()
	q := &api.StageRequest{ClusterId: t.ClusterID, Epoch: t.Epoch, PersistTopology: true}
	return s.Peers.AwaitEpoch(ctx, slices.Concat(t.Members, t.Joining), q, (*api.StageResponse).GetEpoch)
}

// ConfirmDrops performs step 2 for the node's current topology. It returns the names of the nodes
// that have not confirmed.
func (s *Server) ConfirmDrops(ctx context.Context) (unconfirmed []string) {
	asked := s.Topology()
	unconfirmed = s.awaitPersisted(ctx, asked)
	if len(unconfirmed) == 0 {
		// After a failure, confirmMissedDrops tries again.
		_ = s.UpdateTopology(ctx, func(t *core.Topology) *core.Topology { return t.WithConfirmedDrops(asked.NamespaceDrops) })
	}
	return unconfirmed
}

// confirmMissedDrops repeats step 2 on the first member, once no node is down.
func (s *Server) confirmMissedDrops(ctx context.Context) {
	v, self := s.View(), s.Self().ID
	t := v.Topology
	if t.ConfirmedDrops == t.NamespaceDrops || t.Members[0].ID != self {
		return
	}
	if !slices.ContainsFunc(v.Others(self), func(m core.Member) bool { return s.Gossip.Liveness(m.ID) == core.Down }) {
		s.ConfirmDrops(ctx)
	}
}

// checkReuse performs step 3 for an update from t to next. A starting node creates no namespaces,
// but it may write existing ones back; see repairRollback.
func (s *Server) checkReuse(ctx context.Context, t, next *core.Topology) error {
	name := t.UnconfirmedReuse(next)
	if name == "" || !s.started.Load() {
		return nil
	}
	if unconfirmed := s.awaitPersisted(ctx, t); len(unconfirmed) > 0 {
		return fmt.Errorf("cannot create namespace %s: %s did not confirm an earlier drop, and may still serve a dropped namespace of that name; "+
			"start or reconnect those nodes, or remove them from the cluster", name, strings.Join(unconfirmed, ", "))
	}
	return nil
}
