package topology

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/base/sched"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
)

// queryTimeout limits how long the driver waits for the participants' reports.
const queryTimeout = 2 * time.Second

// driveLoop calls driveChange periodically while a topology change is in progress. It returns when
// ctx is done.
func (m *Rebalancer) driveLoop(ctx context.Context) {
	lastErr := "" // avoids logging the same error repeatedly
	for ctx.Err() == nil {
		t := m.topology()
		if t == nil || t.Change == nil {
			_ = m.opts.Scheduler.Wait(ctx, m.driverWake, sched.Forever) // the loop checks ctx
			continue
		}
		err := m.driveChange(ctx)
		switch {
		case err == nil:
			lastErr = ""
		case err.Error() != lastErr && ctx.Err() == nil:
			lastErr = err.Error()
			m.opts.Logger.Warn("could not advance the topology change; retrying", "change", t.Change.ID, "stage", t.Change.Stage, "error", err)
		}
		wait := m.opts.Interval
		if t.Change.Driver != m.opts.Self { // only watches for a failure of the driver
			wait *= 4
		}
		_ = m.opts.Scheduler.Wait(ctx, m.driverWake, wait) // the loop checks ctx
	}
}

// shouldDrive reports whether this node should drive the change in p. A participant drives the
// change if it is the recorded driver, or if that driver is down or is not a participant.
func (m *Rebalancer) shouldDrive(p *placement) bool {
	c := p.topology.Change
	return c != nil && p.serves[m.opts.Self] && (c.Driver == m.opts.Self || !p.serves[c.Driver] || m.down(c.Driver))
}

func (m *Rebalancer) liveness(node uint64) core.Liveness {
	if node == m.opts.Self {
		return core.Up
	}
	return m.opts.Liveness(node)
}

func (m *Rebalancer) down(node uint64) bool { return m.liveness(node) == core.Down }

// driveChange advances the current topology change by one stage if stepChange allows it, or takes
// the change over from a failed driver. It does nothing unless this node should drive the change.
// If several nodes try at once, the compare-and-set lets only one succeed.
func (m *Rebalancer) driveChange(ctx context.Context) error {
	if h := m.views.current.Load(); h == nil || !m.shouldDrive(h.placement) {
		return nil
	}
	t, revision, err := m.opts.Meta.Load(ctx)
	if err != nil || t == nil {
		return err
	}
	next, err := m.nextStage(ctx, t)
	if err != nil {
		return err
	}
	if next == nil {
		return m.Adopt(t)
	}
	_, err = m.opts.Meta.Update(ctx, next, revision)
	switch {
	case errors.Is(err, core.ErrTopologyChanged):
		return nil
	case err != nil:
		return err
	}
	if next.Change == nil {
		m.opts.Logger.Info("topology change finished", "change", t.Change.ID, "epoch", next.Epoch)
	} else if !next.Change.Fenced {
		m.opts.Logger.Info("topology change advanced", "change", t.Change.ID, "stage", next.Change.Stage, "epoch", next.Epoch)
	}
	return m.Adopt(next)
}

// nextStage returns the topology that this node should publish after t, or nil.
func (m *Rebalancer) nextStage(ctx context.Context, t *core.Topology) (*core.Topology, error) {
	p, err := m.opts.Placements.get(t)
	if err != nil || !m.shouldDrive(p) {
		return nil, err
	}
	c := t.Change
	if c.Driver != m.opts.Self {
		m.opts.Logger.Info("taking over as driver of the topology change", "change", c.ID, "from", nameOf(t, c.Driver))
		return withDriver(t, m.opts.Self), nil
	}
	roles, err := p.roles()
	if err != nil {
		return nil, err
	}
	next, _ := stepChange(t, roles, m.poll(ctx, &m.changePoll, t, participants(t), func(r nodeReport) nodeState {
		switch {
		case blockingReason(c, r) == "":
			return nodeFinished
		case r.Epoch < c.StageEpoch:
			return nodeStuck
		}
		return nodeWorking
	}))
	if next != nil && (c.Stage == core.StageVerify || next.Change == nil) && !m.recheck(ctx, t, roles) {
		return nil, nil
	}
	return next, nil
}

// recheck queries the required nodes again before reads switch or the change ends, and reports
// whether all that are up are still done. One of them may have lost its store, or have been
// restored from a copy, and the topology may not show its restart yet.
func (m *Rebalancer) recheck(ctx context.Context, t *core.Topology, roles *roles) (done bool) {
	done = true
	required := slices.DeleteFunc(participants(t), func(n core.Member) bool { return !roles.required(t.Change, n.ID) })
	for id, r := range m.collectReports(ctx, t, required) {
		if r.Skippable || blockingReason(t.Change, r) == "" {
			continue
		}
		done = false
		// A node that does not answer may have failed a moment ago. It keeps its record, so that
		// the change can go on once the node is known to be down.
		if r.Epoch != 0 {
			delete(m.changePoll.finished, id)
		}
	}
	return done
}

// collectReports queries the progress of some nodes of t. The result is keyed by node ID.
func (m *Rebalancer) collectReports(ctx context.Context, t *core.Topology, nodes []core.Member) map[uint64]nodeReport {
	ctx, cancel := m.opts.Scheduler.WithTimeout(ctx, queryTimeout)
	defer cancel()
	var mu sync.Mutex // guards reports
	reports := map[uint64]nodeReport{}
	var all sched.WaitGroup
	for _, p := range nodes {
		all.Go(m.opts.Scheduler, func() {
			r := m.queryNode(ctx, t, p)
			mu.Lock()
			defer mu.Unlock()
			reports[p.ID] = r
		})
	}
	all.Wait(m.opts.Scheduler)
	return reports
}

// queryNode returns the progress of node p. If the query fails, only Problem and Skippable are set.
func (m *Rebalancer) queryNode(ctx context.Context, t *core.Topology, p core.Member) nodeReport {
	if p.ID == m.opts.Self {
		return m.report()
	}
	a, err := m.opts.QueryStage(ctx, p, &api.StageRequest{ClusterId: t.ClusterID, Epoch: t.Epoch})
	if err != nil && m.down(p.ID) {
		return nodeReport{Problem: "node is down", Skippable: true}
	}
	if err != nil {
		return nodeReport{Problem: fmt.Sprintf("progress query failed: %v", err)}
	}
	return nodeReport{
		Epoch: a.Epoch, OldestSent: a.OldestEpoch, Change: a.Change, Stage: core.Stage(a.Stage), Done: a.Done,
		Ranges: int(a.Ranges), TotalRanges: int(a.TotalRanges), Keys: int(a.Keys), Bytes: int64(a.Bytes), Problem: a.Problem,
		DeadTime: distrib.Timestamp(a.DeadTime), DeadVersion: a.DeadVersion, Missed: a.Missed,
	}
}

// report returns the progress of this node.
func (m *Rebalancer) report() nodeReport {
	t := m.topology()
	if t == nil {
		return nodeReport{Problem: "node has not loaded a topology yet"}
	}
	m.mu.Lock()
	r := nodeReport{Epoch: t.Epoch, Problem: m.Problem()}
	if t.Change != nil && t.Change.ID == m.progress.Change {
		r.Change, r.Stage, r.Done, r.Keys, r.Bytes = m.progress.Change, m.progress.Stage, m.progress.Done, m.progress.Moved.Keys, m.progress.Moved.Bytes
		r.Ranges, r.TotalRanges = m.progress.countDone(len(m.ranges)), len(m.ranges)
	}
	if IsReaping(t) {
		m.reaping.fillReport(&r, t.Reaping.Stage)
	}
	m.mu.Unlock()
	r.OldestSent = m.views.oldestSent()
	return r
}

// Stage implements the Stage RPC of api.MembershipServer. It returns the progress of this node.
func (m *Rebalancer) Stage(context.Context, *api.StageRequest) (*api.StageResponse, error) {
	r := m.report()
	return &api.StageResponse{
		Epoch: r.Epoch, OldestEpoch: r.OldestSent, Change: r.Change, Stage: string(r.Stage), Done: r.Done,
		Ranges: uint64(r.Ranges), TotalRanges: uint64(r.TotalRanges), Keys: uint64(r.Keys), Bytes: uint64(r.Bytes), Problem: r.Problem,
		DeadTime: uint64(r.DeadTime), DeadVersion: r.DeadVersion, Missed: r.Missed,
	}, nil
}
