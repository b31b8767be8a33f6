package server

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync/atomic"
	"time"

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

// Recoverer runs forced recoveries, and surveys which nodes still have their data.
type Recoverer struct {
	api.UnimplementedRecoveryServer

	name     string // of this node
	node     recoveringNode
	peers    *PeerClient
	metadata Metadata
	time     *clockoffset.Monitor
	sched    sched.Scheduler
	logger   *slog.Logger

	running      atomic.Bool // Recover is running
	lossAccepted atomic.Bool // a forced recovery has asked the node to continue without its data
}

// recoveringNode is the part of a Server that a Recoverer uses.
type recoveringNode interface {
	membership
	Started() bool
	setView(t *core.Topology, revision int64) error
	onTopology(t *core.Topology, revision int64)
	ownState(v *View) recovery.Owner
}

// LossAccepted implements repair.Recoverer.
func (rc *Recoverer) LossAccepted() bool { return rc.lossAccepted.Load() }

func (rc *Recoverer) epoch() uint64 { return rc.node.View().Topology.Epoch }

// Recover implements api.RecoveryServer. It may be called while Start is waiting for other nodes.
func (rc *Recoverer) Recover(ctx context.Context, r *api.RecoverRequest) (response *api.RecoverResponse, err error) {
	if !rc.running.CompareAndSwap(false, true) {
		return nil, status.Errorf(codes.Aborted, "node %s is already running a recovery", rc.name)
	}
	defer rc.running.Store(false)
	for attempt := 1; ; attempt++ {
		response, err = rc.tryRecover(ctx, r)
		if !errors.Is(err, errRetry) || attempt == recoverAttempts || sched.Sleep(ctx, rc.sched, startRetryInterval) != nil {
			break
		}
	}
	if err != nil && status.Code(err) == codes.Unknown {
		err = status.Error(codes.Unavailable, err.Error())
	}
	return response, err
}

var errRetry = errors.New("run the command again")

func (rc *Recoverer) tryRecover(ctx context.Context, r *api.RecoverRequest) (*api.RecoverResponse, error) {
	if rc.node.View() == nil {
		return nil, fmt.Errorf("node %s has not found its cluster yet: %w", rc.name, errRetry)
	}
	if own := rc.node.View().Topology.ClusterID; r.ClusterId != "" && r.ClusterId != own {
		return nil, status.Errorf(codes.FailedPrecondition, "node %s belongs to cluster %s, not %s", rc.name, own, r.ClusterId)
	}
	stored, err := rc.refreshView(ctx)
	if err != nil {
		return nil, err
	}
	v := rc.node.View()
	self, _ := v.ByName(rc.name)
	lost, survivors, err := rc.partitionNodes(ctx, v, r.Lost)
	if err != nil {
		return nil, status.Error(codes.FailedPrecondition, err.Error())
	}
	y := rc.Survey(ctx, survivors)
	if err := checkSurvivors(v, survivors, y); err != nil {
		return nil, err
	}
	if rc.epoch() != v.Topology.Epoch || slices.ContainsFunc(survivors, func(id uint64) bool { return y[id].Epoch > v.Topology.Epoch }) {
		return nil, fmt.Errorf("%w: %w", core.ErrTopologyChanged, errRetry)
	}
	next, err := topology.ForceRecovery(v.Topology, lost, self.ID, rc.VersionTime())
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
	if err := rc.publishRecovery(ctx, next, stored.revision); err != nil {
		return nil, err
	}
	rc.logger.Warn("forced recovery", "epoch", next.Epoch, "removed", report.Removed, "emptied", report.Emptied,
		"affected_ranges", len(report.Ranges), "new_metadata", report.NewMetadata, "min_version", report.MinVersion)
	emptied := slices.DeleteFunc(slices.Clone(survivors), func(id uint64) bool { return !slices.Contains(report.Emptied, v.NameOf(id)) })
	return report, rc.announceRecovery(ctx, survivors, emptied, next.Epoch)
}

// storedState describes the contents of the metadata store.
type storedState struct {
	revision   int64 // 0 if the store is unavailable or empty
	rolledBack bool  // the store is older than a topology that this node has seen
}

// refreshView adopts the newest topology that the metadata store or any node has. It returns
// errRetry if that changes the epoch, because the newer topology may name another store, or may
// show that this one was rolled back.
func (rc *Recoverer) refreshView(ctx context.Context) (storedState, error) {
	before := rc.epoch()
	stored, err := rc.awaitMetadata(ctx)
	if err != nil {
		return storedState{}, err
	}
	t := rc.node.View().Topology
	list, _ := rc.peers.helloAll(ctx, rc.peers.peerAddrs(t), t.ClusterID, false) // checkSurvivors reports failures
	if err := errors.Join(ctx.Err(), rc.node.setView(newestTopology(t, list), 0)); err != nil {
		return storedState{}, err
	}
	if rc.epoch() != before {
		return storedState{}, fmt.Errorf("%w: %w", core.ErrTopologyChanged, errRetry)
	}
	return stored, nil
}

// awaitMetadata adopts the stored topology. It gives up after metadataGrace.
func (rc *Recoverer) awaitMetadata(ctx context.Context) (storedState, error) {
	seen := rc.epoch()
	for end := rc.sched.Now().Add(metadataGrace); rc.sched.Now().Before(end); {
		if t, revision, err := rc.metadata.Load(ctx); err == nil && rc.metadata.Stale() == nil && t != nil {
			return storedState{revision: revision, rolledBack: t.Epoch < seen}, rc.node.setView(t, revision)
		}
		if err := sched.Sleep(ctx, rc.sched, startRetryInterval); err != nil {
			return storedState{}, err
		}
	}
	return storedState{}, nil
}

// partitionNodes returns the IDs of the lost nodes and of all others. The lost nodes are those with
// the given names, and those that an earlier forced recovery is still removing.
func (rc *Recoverer) partitionNodes(ctx context.Context, v *View, names []string) (lost, survivors []uint64, err error) {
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
			if addr, known := rc.peers.AddrOf(m.ID); known { // without etcd, the topology has the old address
				m.Addr = addr
			}
			if h, err := rc.peers.hello(ctx, m.Addr, t.ClusterID, false); m.Name == rc.name || (err == nil && h.Self.GetName() == m.Name) {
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
func (rc *Recoverer) publishRecovery(ctx context.Context, next *core.Topology, revision int64) (err error) {
	if revision == 0 {
		revision, err = rc.metadata.Recreate(ctx, next)
	} else {
		revision, err = rc.metadata.Update(ctx, next, revision)
	}
	if errors.Is(err, core.ErrTopologyChanged) {
		return fmt.Errorf("%w: %w", err, errRetry)
	}
	if err != nil {
		return err
	}
	rc.node.onTopology(next, revision)
	return nil
}

// announceRecovery waits until all survivors have reached the epoch of a forced recovery, and the
// emptied ones have been asked to accept their loss. A node that has lost its store since the
// survey must not accept that loss, because the report did not include it.
func (rc *Recoverer) announceRecovery(ctx context.Context, survivors, emptied []uint64, epoch uint64) error {
	if slices.Contains(emptied, rc.node.Self().ID) {
		rc.lossAccepted.Store(true)
	}
	for attempt := 1; ; attempt++ {
		asked := rc.epoch()
		y := rc.surveyAcceptingLoss(ctx, survivors, emptied)
		survivors = slices.DeleteFunc(survivors, func(id uint64) bool { return y[id].Epoch >= max(asked, epoch) })
		if len(survivors) == 0 {
			return nil
		}
		if attempt == recoverAttempts || sched.Sleep(ctx, rc.sched, startRetryInterval) != nil {
			return fmt.Errorf("the recovery has begun in epoch %d, but node %s has not confirmed it: run the command again",
				epoch, rc.node.View().NameOf(survivors[0]))
		}
	}
}

// Progress implements api.RecoveryServer.
func (rc *Recoverer) Progress(ctx context.Context, _ *api.RecoveryProgressRequest) (*api.RecoveryProgressResponse, error) {
	if !rc.node.Started() {
		return &api.RecoveryProgressResponse{Waiting: []string{rc.name + " is starting"}}, nil
	}
	t, r := rc.node.View().Topology, &api.RecoveryProgressResponse{}
	if c := t.Change; c != nil && c.Forced {
		r.Waiting = append(r.Waiting, fmt.Sprintf("change %s is in stage %s", c.ID, c.Stage))
	}
	// A sole survivor refuses requests until its clock monitor has noticed that it has no peers.
	if _, err := rc.time.Checked(); errors.Is(err, clockoffset.ErrUnchecked) {
		r.Waiting = append(r.Waiting, rc.name+" has not checked its clock yet")
	}
	var members []uint64
	for _, m := range t.Members {
		members = append(members, m.ID)
	}
	members = topology.Remaining(t, members)
	y := rc.Survey(ctx, members)
	for _, id := range members {
		switch o := y[id]; {
		case o.Err != nil:
			r.Waiting = append(r.Waiting, rc.node.View().NameOf(id)+" does not answer")
		case len(o.Corrupt) > 0:
			r.Waiting = append(r.Waiting, rc.node.View().NameOf(id)+" has corrupt ranges (if they do not heal, run kvctl repair --accept-loss)")
		case max(o.Records, o.Registers) == recovery.Lost:
			r.Waiting = append(r.Waiting, rc.node.View().NameOf(id)+" has lost its data (if that has happened since the recovery began, run the command again)")
		case max(o.Records, o.Registers) != recovery.Complete:
			r.Waiting = append(r.Waiting, rc.node.View().NameOf(id)+" is rebuilding")
		case o.Epoch < t.Epoch:
			r.Waiting = append(r.Waiting, rc.node.View().NameOf(id)+" has an older topology")
		}
	}
	return r, nil
}

// VersionTime returns the time for topology.RaiseVersions. It prefers the cluster's time, because a
// later restore could not outrun the versions from a clock that is ahead.
func (rc *Recoverer) VersionTime() time.Time {
	if measured, err := rc.time.Measured(); err == nil {
		return measured.Latest
	}
	return rc.time.Wall()
}
