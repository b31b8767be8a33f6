package topology

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/cambiumdb/cambium/distrib/internal/antientropy"
	"github.com/cambiumdb/cambium/distrib/internal/core"
	"github.com/cambiumdb/cambium/distrib/internal/replica"
	"github.com/cambiumdb/cambium/distrib/internal/ring"
	"github.com/cambiumdb/cambium/distrib/internal/sched"
	"github.com/cambiumdb/cambium/internal/mutants"
)

// DefaultReapAfter is the default for Options.ReapAfter.
const DefaultReapAfter = 6 * time.Hour

// reapProgress records how far a node is in a reaping round. It is deliberately not persisted. A
// restarted node may have lost tombstones that it received, and may again have hints that it had
// delivered, so its earlier stages no longer count.
type reapProgress struct {
	doneEpoch    uint64       // epoch of the last completed stage
	voidReason   string       // if not empty, why the round must be abandoned
	dead         replica.Dead // found in the mark stage
	segmentsDone int          // ring segments finished in the current stage
	hintsServed  int64        // Hints.Served at the end of the share stage
}

// fillReport adds the reaping progress to r. r.Epoch must be the epoch of the given stage.
func (p *reapProgress) fillReport(r *nodeReport, stage core.Stage) {
	r.Change, r.Stage, r.Done, r.Keys = reapTaskID(r.Epoch), stage, p.doneEpoch == r.Epoch, p.dead.Count
	r.DeadTime, r.DeadVersion = p.dead.Time, p.dead.Version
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
// first member always drives. No failover is needed, because a round cannot finish while any node
// is down.
func (m *Rebalancer) shouldDriveReaping(t *core.Topology) bool {
	if t == nil || t.Change != nil || t.Members[0].ID != m.opts.Self {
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
// all nodes are ready. It does nothing unless this node is the first member.
func (m *Rebalancer) driveReaping(ctx context.Context) error {
	if !m.shouldDriveReaping(m.topology()) {
		return nil
	}
	t, revision, err := m.opts.Meta.Load(ctx)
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
		next, blockers = stepReaping(t, m.collectReports(ctx, t))
	default:
		next = beginReaping(t, m.opts.Time.Wall().UnixMilli())
	}
	if next == nil {
		m.reapWaitLog.Do(func() { m.opts.Logger.Info("tombstone reaping is waiting for nodes", "nodes", blockers) })
		return m.adoptIfPresent(t)
	}
	if _, err := m.opts.Meta.Update(ctx, next, revision); err != nil {
		return err
	}
	if len(blockers) > 0 {
		m.opts.Logger.Warn("tombstone reaping round abandoned; the next round will retry", "reason", blockers)
	}
	return m.adoptIfPresent(next)
}

// reapTask does this node's work for the current stage of the reaping round in t.
func (m *Rebalancer) reapTask(ctx context.Context, t *core.Topology) (err error) {
	if oldest := m.views.oldest(); oldest < t.Epoch {
		return fmt.Errorf("waiting for operations from epoch %d to finish", oldest)
	}
	now, err := m.opts.Time.Measured()
	if err != nil {
		return err
	}
	m.mu.Lock()
	p := m.reaping
	m.mu.Unlock()
	data, floor := m.opts.Replica, t.Reaping.Floor
	pace := func(bytes int) error { return m.throttle(ctx, bytes) }
	switch stage := t.Reaping.Stage; {
	case p.doneEpoch == t.Epoch:
	case stage == reapMark && !m.opts.Rebuilt(): // a copy in flight may hold an overwritten value
		err = errors.New("node is still rebuilding its data")
	case stage == reapMark:
		p = reapProgress{}
		p.dead, err = data.MarkDead(now.Earliest.Add(-m.opts.ReapAfter).UnixMilli(), pace)
	case p.doneEpoch != t.Epoch-1:
		p.voidReason = "node restarted during the round"
	case stage == reapShare:
		err = m.shareTombstones(ctx, t, &p)
		p.hintsServed = m.opts.Hints.Served()
	case stage == reapSettle:
		err = data.MarkRegisters(floor, pace)
	case stage == reapDrain:
		if err = m.dropUnowned(ctx); err == nil && len(m.opts.Hints.Backlogs()) > 0 {
			err = errors.New("node still has undelivered hints")
		}
		if err == nil {
			err = m.visitMarked(ctx, t, &p, data.ShareMark)
		}
	case stage == reapConfirm && m.opts.Hints.Served() != p.hintsServed:
		p.voidReason = "node served a hint during the round"
	case stage == reapFence:
		if err = m.visitMarked(ctx, t, &p, func(k core.KeyDots) error { return data.CompareMark(k, floor) }); err == nil {
			err = data.Sync()
		}
	case stage == reapRemove:
		err = m.removeMarked(ctx, floor)
	}
	if err == nil {
		p.doneEpoch, p.segmentsDone = t.Epoch, 0
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.reaping = p
	return err
}

// forEachSegment calls do for each segment of the ring in t. It resumes at p.segmentsDone.
func (p *reapProgress) forEachSegment(t *core.Topology, do func(ring.Segment) error) error {
	r, err := ringOf(t)
	if err != nil {
		return err
	}
	for _, s := range r.Segments()[p.segmentsDone:] {
		if err := do(s); err != nil {
			return err
		}
		p.segmentsDone++
	}
	return nil
}

// shareTombstones repairs each ring segment of which this node is the first owner.
func (m *Rebalancer) shareTombstones(ctx context.Context, t *core.Topology, p *reapProgress) error {
	return p.forEachSegment(t, func(s ring.Segment) (err error) {
		if s.Nodes[0] == m.opts.Self {
			_, _, err = m.exchange(ctx, s.First.Hi, s.Last.Hi, s.Nodes[1:])
		}
		return err
	})
}

// visitMarked visits the keys of this node that each of their other owners has marked.
func (m *Rebalancer) visitMarked(ctx context.Context, t *core.Topology, p *reapProgress, visit func(core.KeyDots) error) error {
	return p.forEachSegment(t, func(s ring.Segment) error {
		if !slices.Contains(s.Nodes, m.opts.Self) || mutants.Enabled(mutants.ReapRegisterAlone) {
			return nil
		}
		for _, node := range s.Nodes {
			if node == m.opts.Self {
				continue
			}
			if err := antientropy.ListMarked(ctx, m.opts.Transport, node, s.First.Hi, s.Last.Hi, m.throttle, visit); err != nil {
				return err
			}
		}
		return nil
	})
}

// removeMarked deletes the records and registers that the earlier stages have cleared for removal.
func (m *Rebalancer) removeMarked(ctx context.Context, floor ring.Floor) error {
	records := 0
	defer func() { m.opts.Logger.Info("dead records are reaped", "records", records) }()
	return m.opts.Replica.Reap(ctx, floor, func(key []byte, record core.Record) {
		records++
		m.opts.OnReap(key, record)
	})
}
