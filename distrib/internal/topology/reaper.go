package topology

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/cambiumdb/cambium/distrib/internal/core"
)

// DefaultReapAfter is how long a record has been dead before it is reaped, and how far apart rounds begin.
const DefaultReapAfter = 6 * time.Hour

// reaper is how far a node is in a round of reaping. It is not kept: a node that starts may have lost what it was given, and have
// hints again that it had handed over.
type reaper struct {
	done    uint64 // the epoch of the last stage that it has done, with all before it
	void    string // why it cannot answer for that one; empty: it can
	records int    // that it has marked
	shared  int    // stretches of the ring
	shown   int64  // hint.Hints.Shown when it had shared all
}

// report adds that to a report of a round's epoch.
func (p *reaper) report(r *nodeReport, stage core.Stage) {
	r.Change, r.Stage, r.Done, r.Keys = reapPart(r.Epoch), stage, p.done == r.Epoch, p.records
	if r.Done && p.void != "" {
		r.Stage, r.Problem = reapVoid, p.void
	}
}

// keepReaping begins rounds and brings them from stage to stage, until ctx ends.
func (m *Rebalancer) keepReaping(ctx context.Context) {
	for ctx.Err() == nil {
		if err := m.DriveReaping(ctx); err != nil {
			m.opts.Logger.Debug("reaping is not driven on", "error", err)
		}
		wait := min(m.opts.ReapAfter, time.Minute)
		if t := m.topology(); t != nil && IsReaping(t) {
			wait = min(wait, time.Second) // it may wait for days, for a node that is down
		}
		select {
		case <-time.After(wait):
		case <-ctx.Done():
		}
	}
}

// reaps reports whether this node has to drive a round of t, or to begin one. The first member does: without it none would end.
func (m *Rebalancer) reaps(t *core.Topology) bool {
	if t == nil || t.Change != nil || t.Members[0].ID != m.opts.Self {
		return false
	}
	last := m.started
	if t.Reaping.StartMillis != 0 {
		last = time.UnixMilli(t.Reaping.StartMillis)
	}
	return IsReaping(t) || m.opts.Now().Sub(last).Abs() >= m.opts.ReapAfter // a clock that was ahead puts off nothing
}

// DriveReaping begins a round of reaping where one is due, or takes it one step on, if this node has to. Run does so again and again.
func (m *Rebalancer) DriveReaping(ctx context.Context) error {
	if !m.reaps(m.topology()) {
		return nil
	}
	t, revision, err := m.opts.Meta.Load(ctx)
	if err != nil {
		return err
	}
	var next *core.Topology
	var why []blocker
	switch {
	case !m.reaps(t):
	case IsReaping(t):
		next, why = stepReaping(t, m.reports(ctx, t))
	default:
		next = beginReaping(t, m.opts.Now().UnixMilli())
	}
	if next == nil {
		m.stuck.Do(func() { m.opts.Logger.Info("reaping waits", "for", why) })
		return m.learn(t)
	}
	if _, err := m.opts.Meta.Update(ctx, next, revision); err != nil {
		return err
	}
	if len(why) > 0 {
		m.opts.Logger.Warn("reaping is given up until the next round", "why", why)
	}
	return m.learn(next)
}

// reap does the node's part in a stage of the round of t.
func (m *Rebalancer) reap(ctx context.Context, t *core.Topology) (err error) {
	if oldest := m.views.oldest(); oldest < t.Epoch {
		return fmt.Errorf("operations of epoch %d go on", oldest)
	}
	m.mu.Lock()
	p := m.reaper
	m.mu.Unlock()
	switch stage := t.Reaping.Stage; {
	case p.done == t.Epoch:
	case stage == reapMark:
		p = reaper{}
		p.records, err = m.opts.Replica.MarkDead(m.opts.Now().Add(-m.opts.ReapAfter).UnixMilli(), func(bytes int) error { return m.wait(ctx, bytes) })
	case p.done != t.Epoch-1:
		p.void = "it has started anew"
	case stage == reapShare:
		err = m.share(ctx, t, &p)
		p.shown = m.opts.Hints.Served()
	case stage == reapDrain:
		if err = m.sweep(ctx); err == nil && len(m.opts.Hints.Backlogs()) > 0 {
			err = errors.New("it keeps hints")
		}
	case stage == reapConfirm && m.opts.Hints.Served() != p.shown:
		p.void = "a hint was read meanwhile"
	case stage == reapFence:
		err = m.opts.Store.Apply(nil, core.SyncNow)
	case stage == reapRemove:
		err = m.remove(ctx)
	}
	if err == nil {
		p.done = t.Epoch
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.reaper = p
	return err
}

// share has the owners of each stretch of which this node is the first hold the same, going on where it was.
func (m *Rebalancer) share(ctx context.Context, t *core.Topology, p *reaper) error {
	r, err := ringOf(t, t.Members)
	if err != nil {
		return err
	}
	for _, s := range r.Segments()[p.shared:] {
		if s.Nodes[0] == m.opts.Self {
			if _, _, err := m.exchange(ctx, s.First.Hi, s.Last.Hi, s.Nodes[1:]); err != nil {
				return err
			}
		}
		p.shared++
	}
	return nil
}

// remove removes what was marked.
func (m *Rebalancer) remove(ctx context.Context) error {
	records := 0
	defer func() { m.opts.Logger.Info("dead records are reaped", "records", records) }()
	return m.opts.Replica.Reap(ctx, func(key []byte, record core.Record) {
		records++
		m.opts.OnReap(key, record)
	})
}
