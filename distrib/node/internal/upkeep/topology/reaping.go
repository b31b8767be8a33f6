package topology

import (
	"fmt"
	"slices"
	"time"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/node/internal/local/replica"
	"github.com/cambiumdb/cambium/internal/testing/mutants"
)

// The stages of a reaping round, which the package comment explains. The strings are stored in the
// topology and sent between nodes.
const (
	reapMark    core.Stage = "mark"
	reapShare   core.Stage = "share"
	reapSettle  core.Stage = "settle"
	reapDrain   core.Stage = "drain"
	reapConfirm core.Stage = "confirm"
	reapFence   core.Stage = "fence"
	reapRemove  core.Stage = "remove"

	// reapVoid is not a stage. A node reports it when the results of its earlier stages are no
	// longer valid, and the driver then skips the node or abandons the round.
	reapVoid core.Stage = "void"
)

var reapStages = []core.Stage{reapMark, reapShare, reapSettle, reapDrain, reapConfirm, reapFence, reapRemove}

// IsReaping reports whether a reaping round is in progress in t. A new epoch with any other cause
// ends the round.
func IsReaping(t *core.Topology) bool {
	return t.Reaping.Stage != "" && t.Reaping.StageEpoch == t.Epoch
}

// MinStoreEpoch returns the lowest epoch that the store of a node must have reached to be safe to
// use. An older store could resurrect keys whose tombstones have been reaped. MinStoreEpoch returns
// 0 if keys have only one replica, because an old copy is then better than none.
func MinStoreEpoch(t *core.Topology, node uint64) uint64 {
	if min(t.Replicas, len(t.Members)) < 2 {
		return 0
	}
	return t.Reaping.MinStoreEpochs[node]
}

// LastHandOff returns the latest change in which a node had to give up ranges, unless its
// MinStoreEpoch is later. Like MinStoreEpoch, it returns zero if keys have only one replica.
func LastHandOff(t *core.Topology, node uint64) core.HandOff {
	if min(t.Replicas, len(t.Members)) < 2 {
		return core.HandOff{}
	}
	return t.Reaping.HandOffs[node]
}

// raiseMinStoreEpochs sets the MinStoreEpoch of the selected nodes in t, which must not be
// published yet. It forgets the nodes that have been removed.
func raiseMinStoreEpochs(t *core.Topology, epoch uint64, selected func(node uint64) bool) {
	epochs := map[uint64]uint64{}
	for _, m := range allNodes(t) {
		if selected(m.ID) {
			epochs[m.ID] = epoch
		} else if earlier := t.Reaping.MinStoreEpochs[m.ID]; earlier > 0 {
			epochs[m.ID] = earlier
		}
	}
	t.Reaping.MinStoreEpochs = epochs
	recordHandOffs(t, core.HandOff{}, nil)
}

// reapTaskID returns the value of nodeReport.Change for the reaping stage of an epoch. It is sent
// between nodes.
func reapTaskID(epoch uint64) string { return fmt.Sprintf("reap %d", epoch) }

// beginReaping returns a copy of t with a new round that starts at now, in Unix milliseconds.
func beginReaping(t *core.Topology, now int64) *core.Topology {
	next := *t
	next.Epoch++
	next.Reaping.StartMillis, next.Reaping.Stage, next.Reaping.StageEpoch = now, reapMark, next.Epoch
	next.Reaping.Skipped = nil
	return &next
}

// maxFloorAhead is how far the time of the floor may be ahead of the cluster's time. It gets that
// far only if the whole cluster has reaped with wrong clocks.
const maxFloorAhead = time.Hour

// lowerFloorTime returns a copy of t in which the floor has the time now, or nil unless the floor
// is over maxFloorAhead ahead. Such a floor would expire all values and refuse the writes of new
// keys. Everything that was reaped was really written before now, so now is a valid bound.
func lowerFloorTime(t *core.Topology, now time.Time) *core.Topology {
	if t.Reaping.Floor.Time <= distrib.TimestampOf(now.Add(maxFloorAhead)) {
		return nil
	}
	next := *t
	next.Epoch++
	next.Reaping.Floor.Time = distrib.TimestampOf(now)
	return &next
}

// reapParticipants returns the nodes that take part in the round in t.
func reapParticipants(t *core.Topology) []core.Member {
	return slices.DeleteFunc(allNodes(t), func(m core.Member) bool { return slices.Contains(t.Reaping.Skipped, m.ID) })
}

// reapTally groups the nodes of a round by their reports for the current stage.
type reapTally struct {
	dead      replica.Dead
	done      []uint64  // have finished the stage
	failed    []uint64  // cannot continue in this round
	failures  []blocker // why they cannot
	skippable []uint64  // have not finished, and are down or stuck
	waiting   []blocker // have not finished, including the skippable ones
}

func tallyReaping(t *core.Topology, reports map[uint64]nodeReport) (y reapTally) {
	for _, m := range reapParticipants(t) {
		r := reports[m.ID]
		switch current := r.Change == reapTaskID(t.Epoch); {
		case current && r.Stage == reapVoid:
			y.failed, y.failures = append(y.failed, m.ID), append(y.failures, blocker{m.Name, r.Problem})
		case current && r.Done:
			y.dead.Add(replica.Dead{Count: r.Keys, Time: r.DeadTime, Version: r.DeadVersion})
			y.done = append(y.done, m.ID)
			if len(r.Missed) > 0 {
				y.failed = append(y.failed, r.Missed...)
				y.failures = append(y.failures, blocker{m.Name, "could not prepare the ranges of " + nameOf(t, r.Missed[0])})
			}
		default:
			y.waiting = append(y.waiting, blocker{m.Name, r.Problem})
			if r.Skippable {
				y.skippable = append(y.skippable, m.ID)
			}
		}
	}
	return y
}

// stepReaping returns the topology for the next stage of the round in p, or one that ends the
// round. If it has to wait for some nodes, it returns a nil topology and those nodes. If it
// abandons the round, it returns the topology that ends the round, and the nodes that are the
// cause.
func stepReaping(p *placement, reports map[uint64]nodeReport) (next *core.Topology, blockers []blocker) {
	t, y := p.topology, tallyReaping(p.topology, reports)
	next = new(*t)
	next.Epoch++
	r := &next.Reaping
	r.Stage, r.Skipped = "", union(r.Skipped, y.failed, y.skippable)
	switch {
	case !p.canReapAny(union(t.Reaping.Skipped, y.failed)):
		return next, y.failures
	case len(y.waiting) > len(y.skippable) || !p.canReapAny(r.Skipped):
		return nil, y.waiting
	case y.dead.Count == 0 || t.Reaping.Stage == reapRemove:
		return next, nil
	case t.Reaping.Stage == reapConfirm && len(r.Unswept) > 0: // this epoch began after the drain
		swept := func(id uint64) bool { return slices.Contains(y.done, id) }
		raiseMinStoreEpochs(next, t.Epoch, swept)
		r.Unswept = slices.DeleteFunc(slices.Clone(r.Unswept), func(id uint64) bool { return !p.accepts[id] || swept(id) })
		for _, id := range r.Unswept {
			blockers = append(blockers,
				blocker{nameOf(t, id), "node may still store keys from an interrupted topology change; start it, or remove it with kvctl cluster leave"})
		}
		if len(blockers) > 0 {
			return next, blockers
		}
	}
	next.Fence, r.StageEpoch = t.Epoch, next.Epoch
	r.Stage = reapStages[slices.Index(reapStages, t.Reaping.Stage)+1]
	if mutants.Enabled(mutants.ReapTombstonesEarly) && r.Stage == reapSettle {
		r.Stage = reapRemove
	}
	f := &r.Floor
	switch r.Stage {
	case reapShare:
		f.Epoch, f.Time, f.Version = next.Epoch, max(f.Time, y.dead.Time), max(f.Version, y.dead.Version)
	case reapRemove:
		f.Absent, f.Partial = f.Version, containsAny(r.Skipped, idsOf(t.Members))
		raiseMinStoreEpochs(next, t.Epoch, func(id uint64) bool { return !slices.Contains(r.Skipped, id) })
	}
	return next, nil
}
