package topology

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/core"
)

// askTimeout bounds a question to a node.
const askTimeout = 2 * time.Second

// drive brings changes that this node owns, or whose owner is gone, from stage to stage, until ctx ends.
func (m *Rebalancer) drive(ctx context.Context) {
	trouble := "" // said once
	for ctx.Err() == nil {
		t := m.topology()
		if t == nil || t.Change == nil {
			select { // until there is one
			case <-m.turn:
			case <-ctx.Done():
			}
			continue
		}
		err := m.DriveChange(ctx)
		switch {
		case err == nil:
			trouble = ""
		case err.Error() != trouble && ctx.Err() == nil:
			trouble = err.Error()
			m.opts.Logger.Warn("change of owners is not driven on", "change", t.Change.ID, "stage", t.Change.Stage, "error", err)
		}
		select {
		case <-time.After(m.opts.Interval):
		case <-ctx.Done():
		}
	}
}

// owns reports whether this node has to drive the change of t.
func (m *Rebalancer) owns(t *core.Topology) bool {
	list := participants(t)
	return in(list, m.opts.Self) && (t.Change.Driver == m.opts.Self || !in(list, t.Change.Driver) || m.liveness(t.Change.Driver) == core.Down)
}

func (m *Rebalancer) liveness(node uint64) core.Liveness {
	if node == m.opts.Self {
		return core.Up
	}
	return m.opts.Liveness(node)
}

func (m *Rebalancer) down(node uint64) bool { return m.liveness(node) == core.Down }

// DriveChange takes the change under way one step on, if it may go on and this node has to drive it. Run does so again and again. Of several
// that try the compare-and-set lets one.
func (m *Rebalancer) DriveChange(ctx context.Context) error {
	if t := m.topology(); t == nil || t.Change == nil || !m.owns(t) {
		return nil
	}
	t, revision, err := m.opts.Meta.Load(ctx)
	if err != nil {
		return err
	}
	if t == nil || t.Change == nil || !m.owns(t) {
		return m.learn(t)
	}
	var next *core.Topology
	if t.Change.Driver != m.opts.Self {
		m.opts.Logger.Info("takes over a change of owners", "change", t.Change.ID, "from", nameOf(t, t.Change.Driver))
		next = takenOver(t, m.opts.Self)
	} else if next, _ = stepChange(t, m.reports(ctx, t)); next == nil {
		return m.learn(t)
	}
	_, err = m.opts.Meta.Update(ctx, next, revision)
	switch {
	case errors.Is(err, core.ErrTopologyChanged):
		return nil
	case err != nil:
		return err
	}
	if next.Change == nil {
		m.opts.Logger.Info("change of owners is done", "change", t.Change.ID, "epoch", next.Epoch)
	} else {
		m.opts.Logger.Info("change of owners", "change", t.Change.ID, "stage", next.Change.Stage, "epoch", next.Epoch)
	}
	return m.learn(next)
}

// learn adopts what the metadata store has.
func (m *Rebalancer) learn(t *core.Topology) error {
	if t == nil {
		return nil
	}
	return m.Adopt(t)
}

// reports asks all participants how far they are.
func (m *Rebalancer) reports(ctx context.Context, t *core.Topology) map[uint64]nodeReport {
	ctx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	var mu sync.Mutex // guards reports
	reports := map[uint64]nodeReport{}
	g, ctx := m.group(ctx, -1)
	for _, p := range participants(t) {
		g.Go(func() error {
			r := m.ask(ctx, t, p)
			mu.Lock()
			defer mu.Unlock()
			reports[p.ID] = r
			return nil
		})
	}
	_ = g.Wait() // each says what is wrong in its report
	return reports
}

// ask returns how far a node is, or why it does not say.
func (m *Rebalancer) ask(ctx context.Context, t *core.Topology, p core.Member) nodeReport {
	if p.ID == m.opts.Self {
		return m.report()
	}
	a, err := m.opts.QueryStage(ctx, p, &api.StageRequest{ClusterId: t.ClusterID, Epoch: t.Epoch})
	if err != nil && m.down(p.ID) {
		return nodeReport{Problem: "it is down"}
	}
	if err != nil {
		return nodeReport{Problem: fmt.Sprintf("it does not answer: %v", err)}
	}
	return nodeReport{
		Epoch: a.Epoch, OldestEpoch: a.OldestEpoch, Change: a.Change, Stage: core.Stage(a.Stage), Done: a.Done,
		Ranges: int(a.Ranges), TotalRanges: int(a.TotalRanges), Keys: int(a.Keys), Bytes: int64(a.Bytes), Problem: a.Problem,
	}
}

// report says how far this node is.
func (m *Rebalancer) report() nodeReport {
	t := m.topology()
	if t == nil {
		return nodeReport{Problem: "it knows no topology yet"}
	}
	m.mu.Lock()
	r := nodeReport{Epoch: t.Epoch, Problem: m.trouble}
	if t.Change != nil && t.Change.ID == m.at.Change {
		r.Change, r.Stage, r.Done, r.Keys, r.Bytes = m.at.Change, m.at.Stage, m.at.Done, m.at.Moved.Keys, m.at.Moved.Bytes
		r.Ranges, r.TotalRanges = m.at.count(len(m.part)), len(m.part)
	}
	if IsReaping(t) {
		m.reaper.report(&r, t.Reaping.Stage)
	}
	m.mu.Unlock()
	r.OldestEpoch = m.views.oldest()
	return r
}

// Stage answers another node's question, as api.MembershipServer says.
func (m *Rebalancer) Stage(context.Context, *api.StageRequest) (*api.StageResponse, error) {
	r := m.report()
	return &api.StageResponse{
		Epoch: r.Epoch, OldestEpoch: r.OldestEpoch, Change: r.Change, Stage: string(r.Stage), Done: r.Done,
		Ranges: uint64(r.Ranges), TotalRanges: uint64(r.TotalRanges), Keys: uint64(r.Keys), Bytes: uint64(r.Bytes), Problem: r.Problem,
	}, nil
}
