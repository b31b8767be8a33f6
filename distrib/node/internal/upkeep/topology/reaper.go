package topology

import (
	"context"
	"slices"
	"time"

	"github.com/cambiumdb/cambium/distrib/internal/base/sched"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/node/internal/local/hint"
	"github.com/cambiumdb/cambium/distrib/node/internal/local/replica"
)

// DefaultReapAfter is the default for Options.ReapAfter.
const DefaultReapAfter = 6 * time.Hour

// reapProgress records how far a node is in a reaping round. It is deliberately not persisted. A
// restarted node may have lost tombstones that it received, and may again have hints that it had
// delivered, so its earlier stages no longer count.
type reapProgress struct {
	doneEpoch    uint64        // epoch of the last completed stage
	failedEpoch  uint64        // epoch of the last stage in which an attempt has failed
	voidReason   string        // if not empty, why the round must skip this node
	dead         replica.Dead  // found in the mark stage
	segmentsDone int           // ring segments finished in the current stage
	hintsServed  []hint.Counts // at the end of the share stage
	// missed lists the other nodes that the round must skip, because this node could not finish a
	// stage with them or has served a hint for them.
	missed []uint64
	// failingSince has the time at which a request to each other node first failed in this round.
	failingSince map[uint64]time.Time
}

// fillReport adds the reaping progress to r. r.Epoch must be the epoch of the given stage.
func (p *reapProgress) fillReport(r *nodeReport, stage core.Stage) {
	r.Change, r.Stage, r.Done, r.Keys = reapTaskID(r.Epoch), stage, p.doneEpoch == r.Epoch, p.dead.Count
	r.DeadTime, r.DeadVersion, r.Missed = p.dead.Time, p.dead.Version, p.missed
	if r.Done && p.voidReason != "" {
		r.Stage, r.Problem = reapVoid, p.voidReason
	}
}

// reapLoop calls driveReaping periodically until ctx is done.
func (m *Rebalancer) reapLoop(ctx context.Context) {
	for ctx.Err() == nil {
		if err := m.driveReaping(ctx); err != nil {
			m.opts.Logger.Debug("could not advance tombstone reaping; retrying", "error", err)
		}
		// No faster, because a round can wait days for a node that is down.
		_ = sched.Sleep(ctx, m.opts.Scheduler, min(m.opts.ReapAfter, time.Second)) // the loop checks ctx
	}
}

// shouldDriveReaping reports whether this node should start or advance a reaping round in t. The
// first member that is not down drives. If two nodes disagree about that, the compare-and-set lets
// only one of them publish each stage.
func (m *Rebalancer) shouldDriveReaping(t *core.Topology) bool {
	if t == nil || t.Change != nil {
		return false
	}
	if i := slices.IndexFunc(t.Members, func(n core.Member) bool { return !m.down(n.ID) }); i < 0 || t.Members[i].ID != m.opts.Self {
		return false
	}
	last := m.started
	if t.Reaping.StartMillis != 0 {
		last = time.UnixMilli(t.Reaping.StartMillis)
	}
	// Abs keeps a start time from a fast clock from postponing the next round.
	return IsReaping(t) || m.opts.Time.Wall().Sub(last).Abs() >= m.opts.ReapAfter || m.correctedFloor(t) != nil
}

// correctedFloor returns the result of lowerFloorTime, or nil if the time is not known.
func (m *Rebalancer) correctedFloor(t *core.Topology) *core.Topology {
	now, err := m.opts.Time.Measured()
	if err != nil {
		return nil
	}
	return lowerFloorTime(t, now.Latest)
}

// driveReaping starts a reaping round if one is due, or advances the current round by one stage if
// the nodes are ready. It does nothing unless this node drives reaping.
func (m *Rebalancer) driveReaping(ctx context.Context) error {
	if !m.shouldDriveReaping(m.topology()) {
		return nil
	}
	t, revision, err := m.opts.Meta.Load(ctx)
	if err != nil || t == nil {
		return err
	}
	p, err := m.opts.Placements.get(t)
	if err != nil {
		return err
	}
	var next *core.Topology
	var blockers []blocker
	switch {
	case !m.shouldDriveReaping(t):
	case m.correctedFloor(t) != nil:
		next = m.correctedFloor(t)
	case IsReaping(t):
		next, blockers = stepReaping(p, m.poll(ctx, &m.reapPoll, t, reapParticipants(t), func(r nodeReport) nodeState {
			switch current := r.Change == reapTaskID(t.Epoch); {
			case current && r.Done:
				return nodeFinished
			case current && r.Problem == "":
				return nodeWorking
			}
			return nodeStuck
		}))
	default:
		next = beginReaping(t, m.opts.Time.Wall().UnixMilli())
	}
	if next == nil {
		if blocked := slices.DeleteFunc(blockers, func(b blocker) bool { return b.Reason == "" }); len(blocked) > 0 {
			m.reapWaitLog.Do(func() { m.opts.Logger.Info("tombstone reaping is waiting for nodes", "nodes", blocked) })
		}
		return m.Adopt(t)
	}
	if _, err := m.opts.Meta.Update(ctx, next, revision); err != nil {
		return err
	}
	if len(blockers) > 0 {
		m.opts.Logger.Warn("tombstone reaping round abandoned; the next round will retry", "reason", blockers)
	} else if r := next.Reaping; r.Stage == reapRemove && len(r.Skipped) > 0 {
		m.opts.Logger.Info("tombstone reaping leaves the ranges of some nodes to the next round", "nodes",
			joinNames(slices.DeleteFunc(allNodes(t), func(n core.Member) bool { return !slices.Contains(r.Skipped, n.ID) })))
	}
	return m.Adopt(next)
}
