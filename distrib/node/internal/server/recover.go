package server

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/base/sched"
	"github.com/cambiumdb/cambium/distrib/internal/model/clockoffset"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/node/internal/local/recovery"
	"github.com/cambiumdb/cambium/distrib/node/internal/upkeep/topology"
)

// Overview of forced recovery
//
//  1. The node takes the newest topology of the metadata store and the other nodes. It checks that
//     no node named as lost answers, and that all others do.
//  2. It publishes the result of topology.ForceRecovery. If the metadata store has no quorum, the
//     node creates a new one for that. The others learn of the epoch through gossip, fetch the
//     topology, discard their old etcd members and join the new store.
//  3. It asks the nodes that it reports as emptied to accept the loss of their data; see
//     repair/loss.go.
//  4. An ordinary rebalance copies the ranges of the lost nodes from the owners that are left.
//
// Nothing serves a range that has lost its majority before the versions have been raised in step 2.
// If the node fails in between, the operator repeats the whole procedure on any node.
//
// A lost node that comes back learns from the first survivor that it reaches that it was removed,
// and records that in its store. Until then the survivors refuse its requests.

// recoverAttempts limits how often Recover repeats a step that depends on other nodes.
const recoverAttempts = 100

// metadataGrace is how long the metadata store must stay unavailable before Recover replaces it.
// The store may only be electing a leader, or this node may still be connecting to the store of an
// earlier recovery. Such a store would go on changing the topology.
const metadataGrace = 5 * tick

// Recover implements api.RecoveryServer. It may be called while Start is waiting for other nodes.
func (s *Server) Recover(ctx context.Context, r *api.RecoverRequest) (response *api.RecoverResponse, err error) {
	if !s.recovering.CompareAndSwap(false, true) {
		return nil, status.Errorf(codes.Aborted, "node %s is already running a recovery", s.opts.Self.Name)
	}
	defer s.recovering.Store(false)
	for attempt := 1; ; attempt++ {
		response, err = s.tryRecover(ctx, r)
		if !errors.Is(err, errRetry) || attempt == recoverAttempts || sched.Sleep(ctx, s.sched, startRetryInterval) != nil {
			break
		}
	}
	if err != nil && status.Code(err) == codes.Unknown {
		err = status.Error(codes.Unavailable, err.Error())
	}
	return response, err
}

var errRetry = errors.New("run the command again")

func (s *Server) tryRecover(ctx context.Context, r *api.RecoverRequest) (*api.RecoverResponse, error) {
	if s.View() == nil {
		return nil, fmt.Errorf("node %s has not found its cluster yet: %w", s.opts.Self.Name, errRetry)
	}
	if own := s.View().Topology.ClusterID; r.ClusterId != "" && r.ClusterId != own {
		return nil, status.Errorf(codes.FailedPrecondition, "node %s belongs to cluster %s, not %s", s.opts.Self.Name, own, r.ClusterId)
	}
	stored, err := s.refreshView(ctx)
	if err != nil {
		return nil, err
	}
	v := s.View()
	self, _ := v.ByName(s.opts.Self.Name)
	lost, survivors, err := s.partitionNodes(ctx, v, r.Lost)
	if err != nil {
		return nil, status.Error(codes.FailedPrecondition, err.Error())
	}
	y := s.survey(ctx, survivors)
	if err := checkSurvivors(v, survivors, y); err != nil {
		return nil, err
	}
	if s.epoch() != v.Topology.Epoch || slices.ContainsFunc(survivors, func(id uint64) bool { return y[id].Epoch > v.Topology.Epoch }) {
		return nil, fmt.Errorf("%w: %w", core.ErrTopologyChanged, errRetry)
	}
	next, err := topology.ForceRecovery(v.Topology, lost, self.ID, s.versionTime())
	if err != nil {
		return nil, status.Error(codes.FailedPrecondition, err.Error())
	}
	report, err := recoveryReport(v, next, lost, survivors, y)
	if err != nil {
		return nil, err
	}
	report.NewMetadata = stored.revision == 0 || stored.rolledBack
	switch allPresent := !report.NewMetadata && len(lost) == 0; {
	case allPresent && len(report.Ranges) == 0:
		return &api.RecoverResponse{}, nil
	case allPresent && len(report.Emptied) == 0:
		return nil, status.Errorf(codes.FailedPrecondition,
			"no node is lost, but some ranges are corrupt on %s: if they do not heal, run kvctl repair --accept-loss",
			strings.Join(report.Ranges[0].Corrupt, ","))
	case r.DryRun:
		return report, nil
	}
	if err := s.publishRecovery(ctx, next, stored.revision); err != nil {
		return nil, err
	}
	s.opts.Logger.Warn("forced recovery", "epoch", next.Epoch, "removed", report.Removed, "emptied", report.Emptied,
		"affected_ranges", len(report.Ranges), "new_metadata", report.NewMetadata, "min_version", report.MinVersion)
	emptied := slices.DeleteFunc(slices.Clone(survivors), func(id uint64) bool { return !slices.Contains(report.Emptied, v.NameOf(id)) })
	return report, s.announceRecovery(ctx, survivors, emptied, next.Epoch)
}

// storedState describes the contents of the metadata store.
type storedState struct {
	revision   int64 // 0 if the store is unavailable or empty
	rolledBack bool  // the store is older than a topology that this node has seen
}

// refreshView adopts the newest topology that the metadata store or any node has. It returns
// errRetry if that changes the epoch, because the newer topology may name another store, or may
// show that this one was rolled back.
func (s *Server) refreshView(ctx context.Context) (storedState, error) {
	before := s.epoch()
	stored, err := s.awaitMetadata(ctx)
	if err != nil {
		return storedState{}, err
	}
	t := s.View().Topology
	list, _ := s.helloAll(ctx, s.peerAddrs(t), t.ClusterID, false) // checkSurvivors reports failures
	if err := errors.Join(ctx.Err(), s.setView(newestTopology(t, list), 0)); err != nil {
		return storedState{}, err
	}
	if s.epoch() != before {
		return storedState{}, fmt.Errorf("%w: %w", core.ErrTopologyChanged, errRetry)
	}
	return stored, nil
}

// awaitMetadata adopts the stored topology. It gives up after metadataGrace.
func (s *Server) awaitMetadata(ctx context.Context) (storedState, error) {
	seen := s.epoch()
	for end := s.sched.Now().Add(metadataGrace); s.sched.Now().Before(end); {
		if t, revision, err := s.opts.Metadata.Load(ctx); err == nil && s.opts.Metadata.Stale() == nil && t != nil {
			return storedState{revision: revision, rolledBack: t.Epoch < seen}, s.setView(t, revision)
		}
		if err := sched.Sleep(ctx, s.sched, startRetryInterval); err != nil {
			return storedState{}, err
		}
	}
	return storedState{}, nil
}

// partitionNodes returns the IDs of the lost nodes and of all others. The lost nodes are those with
// the given names, and those that an earlier forced recovery is still removing.
func (s *Server) partitionNodes(ctx context.Context, v *View, names []string) (lost, survivors []uint64, err error) {
	t := v.Topology
	all := slices.Concat(t.Members, t.Joining)
	for _, name := range names {
		if _, ok := v.ByName(name); !ok {
			return nil, nil, fmt.Errorf("the cluster has no node %s; if an earlier recovery has removed it, leave it out", name)
		}
	}
	for _, m := range all {
		switch {
		case topology.IsExpelled(t, m.ID):
			lost = append(lost, m.ID)
		case !slices.Contains(names, m.Name):
			survivors = append(survivors, m.ID)
		default:
			if addr, known := s.AddrOf(m.ID); known { // without etcd, the topology has the old address
				m.Addr = addr
			}
			if h, err := s.hello(ctx, m.Addr, t.ClusterID, false); m.Name == s.opts.Self.Name || (err == nil && h.Self.GetName() == m.Name) {
				return nil, nil, fmt.Errorf("node %s is running at %s: stop it for good, or do not name it as lost", m.Name, m.Addr)
			}
			lost = append(lost, m.ID)
		}
	}
	return lost, survivors, nil
}

// checkSurvivors returns an error unless all survivors have answered the survey y, and are ready
// for topology.ForceRecovery.
func checkSurvivors(v *View, survivors []uint64, y recovery.Survey) error {
	var silent []string
	for _, id := range survivors {
		if y[id].Err != nil {
			silent = append(silent, v.NameOf(id))
		}
	}
	if len(silent) > 0 {
		return status.Errorf(codes.FailedPrecondition, "no answer from %s: start these nodes, or add them to --lost if they are gone for good",
			strings.Join(silent, ","))
	}
	c := v.Topology.Change
	for _, id := range survivors {
		// Each node sets its flag before its survey, so two of them cannot both create a new store.
		if y[id].Recovering {
			return status.Errorf(codes.Aborted, "node %s is already running a recovery", v.NameOf(id))
		}
		if c != nil && c.Stage == core.StageSwitch && y[id].OldestEpoch < c.StageEpoch {
			return fmt.Errorf("node %s has not finished the switch stage of change %s: %w", v.NameOf(id), c.ID, errRetry)
		}
	}
	return nil
}

// publishRecovery stores next, in a new metadata store if revision is 0, and adopts it.
func (s *Server) publishRecovery(ctx context.Context, next *core.Topology, revision int64) (err error) {
	if revision == 0 {
		revision, err = s.opts.Metadata.Recreate(ctx, next)
	} else {
		revision, err = s.opts.Metadata.Update(ctx, next, revision)
	}
	if errors.Is(err, core.ErrTopologyChanged) {
		return fmt.Errorf("%w: %w", err, errRetry)
	}
	if err != nil {
		return err
	}
	s.onTopology(next, revision)
	return nil
}

// announceRecovery waits until all survivors have reached the epoch of a forced recovery, and the
// emptied ones have been asked to accept their loss. A node that has lost its store since the
// survey must not accept that loss, because the report did not include it.
func (s *Server) announceRecovery(ctx context.Context, survivors, emptied []uint64, epoch uint64) error {
	if slices.Contains(emptied, s.Self().ID) {
		s.lossAccepted.Store(true)
	}
	for attempt := 1; ; attempt++ {
		asked := s.epoch()
		y := s.survey(ctx, survivors, emptied...)
		survivors = slices.DeleteFunc(survivors, func(id uint64) bool { return y[id].Epoch >= max(asked, epoch) })
		if len(survivors) == 0 {
			return nil
		}
		if attempt == recoverAttempts || sched.Sleep(ctx, s.sched, startRetryInterval) != nil {
			return fmt.Errorf("the recovery has begun in epoch %d, but node %s has not confirmed it: run the command again", epoch, s.NameOf(survivors[0]))
		}
	}
}

// Progress implements api.RecoveryServer.
func (s *Server) Progress(ctx context.Context, _ *api.RecoveryProgressRequest) (*api.RecoveryProgressResponse, error) {
	if !s.started.Load() {
		return &api.RecoveryProgressResponse{Waiting: []string{s.opts.Self.Name + " is starting"}}, nil
	}
	t, r := s.View().Topology, &api.RecoveryProgressResponse{}
	if c := t.Change; c != nil && c.Forced {
		r.Waiting = append(r.Waiting, fmt.Sprintf("change %s is in stage %s", c.ID, c.Stage))
	}
	// A sole survivor refuses requests until its clock monitor has noticed that it has no peers.
	if _, err := s.Time.Checked(); errors.Is(err, clockoffset.ErrUnchecked) {
		r.Waiting = append(r.Waiting, s.opts.Self.Name+" has not checked its clock yet")
	}
	var members []uint64
	for _, m := range t.Members {
		members = append(members, m.ID)
	}
	members = topology.Remaining(t, members)
	y := s.survey(ctx, members)
	for _, id := range members {
		switch o := y[id]; {
		case o.Err != nil:
			r.Waiting = append(r.Waiting, s.NameOf(id)+" does not answer")
		case len(o.Corrupt) > 0:
			r.Waiting = append(r.Waiting, s.NameOf(id)+" has corrupt ranges (if they do not heal, run kvctl repair --accept-loss)")
		case max(o.Records, o.Registers) == recovery.Lost:
			r.Waiting = append(r.Waiting, s.NameOf(id)+" has lost its data (if that has happened since the recovery began, run the command again)")
		case max(o.Records, o.Registers) != recovery.Complete:
			r.Waiting = append(r.Waiting, s.NameOf(id)+" is rebuilding")
		case o.Epoch < t.Epoch:
			r.Waiting = append(r.Waiting, s.NameOf(id)+" has an older topology")
		}
	}
	return r, nil
}

// checkRemoved returns an error if t or an earlier topology has removed this node. t may be nil.
// It records a removal in the store, so that the node does not start again from its cached topology
// or its old etcd member while the other nodes are unreachable.
func (s *Server) checkRemoved(t *core.Topology) error {
	id := s.stored.Identity
	if s.started.Load() {
		id = &recovery.Identity{ClusterID: t.ClusterID, ID: s.Self().ID, Name: s.opts.Self.Name}
	}
	switch {
	case id == nil:
		return nil
	case s.stored.Removed:
	case t == nil || t.ClusterID != id.ClusterID || !topology.IsExpelled(t, id.ID):
		return nil
	default:
		s.logError("failed to record the removal of this node", recovery.MarkRemoved(s.Store()))
	}
	return fmt.Errorf("node %s was removed from cluster %s: to rejoin, start it with an empty directory", id.Name, id.ClusterID)
}
