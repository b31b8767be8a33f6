package topology

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
	"github.com/cambiumdb/cambium/distrib/node/internal/local/hint"
	"github.com/cambiumdb/cambium/distrib/node/internal/upkeep/antientropy"
	"github.com/cambiumdb/cambium/internal/testing/mutants"
)

// reapAttempt is one attempt at this node's work for a stage of a reaping round.
type reapAttempt struct {
	*Rebalancer
	place *placement
	state reapProgress
}

// reapTask does this node's work for the current stage of the reaping round in p.
func (m *Rebalancer) reapTask(ctx context.Context, p *placement) error {
	t := p.topology
	if slices.Contains(t.Reaping.Skipped, m.opts.Self) {
		return nil
	}
	if err := m.awaitOperations(ctx, t.Epoch); err != nil {
		return err
	}
	now, err := m.opts.Time.Measured()
	if err != nil {
		return err
	}
	if t.Reaping.Stage == reapMark && !m.opts.Node.Rebuilt() { // a copy in flight may hold an overwritten value
		return errors.New("node is still rebuilding its data")
	}
	m.mu.Lock()
	a := reapAttempt{m, p, m.reaping}
	if a.state.failedEpoch != t.Epoch { // the driver must not mistake a slow stage for a stuck one
		m.setProblem("")
	}
	m.mu.Unlock()
	if err = a.run(ctx, now.Earliest); err == nil {
		a.state.doneEpoch, a.state.segmentsDone = t.Epoch, 0
	} else {
		a.state.failedEpoch = t.Epoch
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.reaping = a.state
	return err
}

func (a *reapAttempt) run(ctx context.Context, now time.Time) (err error) {
	t, s := a.place.topology, &a.state
	data, floor := a.opts.Replica, t.Reaping.Floor
	pace := a.opts.Pacer.Pace(ctx)
	switch stage := t.Reaping.Stage; {
	case s.doneEpoch == t.Epoch:
	case stage == reapMark:
		*s = reapProgress{}
		s.dead, err = data.Reaper.MarkDead(now.Add(-a.opts.ReapAfter).UnixMilli(), pace, a.registerUpdater(ctx))
	case s.doneEpoch != t.Epoch-1:
		s.voidReason = "node restarted during the round"
	case stage == reapShare:
		err = a.shareTombstones(ctx)
		s.hintsServed = a.opts.Hints.Counts()
	case stage == reapSettle:
		err = data.Reaper.MarkRegisters(floor, pace)
	case stage == reapDrain:
		err = a.drain(ctx)
	case stage == reapConfirm:
		a.checkServedHints()
	case stage == reapFence:
		if err = a.visitMarked(ctx, func(k core.PageEntry) error { return data.Reaper.CompareMark(k, floor) }); err == nil {
			err = data.Sync()
		}
	case stage == reapRemove:
		err = a.removeMarked(ctx)
	}
	return err
}

// registerUpdater returns the function with which the mark stage updates registers. The round can
// go on after a failure, because it then keeps the key, and the next round tries again.
func (a *reapAttempt) registerUpdater(ctx context.Context) func(key []byte) {
	return func(key []byte) {
		if err := a.opts.Node.UpdateRegister(ctx, slices.Clone(key)); err != nil {
			a.opts.Logger.Debug("could not merge a dead record into its register", "error", err)
		}
	}
}

// skipped returns the nodes that the round skips or is about to skip.
func (a *reapAttempt) skipped() []uint64 {
	return union(a.place.topology.Reaping.Skipped, a.state.missed)
}

// skipFailedPeer adds the node that caused err to reapProgress.missed and returns nil, if that node
// is down or has failed for half of skipAfter, and some keys can be reaped without it. Otherwise
// skipFailedPeer returns err, and the stage is retried.
func (a *reapAttempt) skipFailedPeer(err error) error {
	failed, ok := errors.AsType[*antientropy.NodeError](err)
	if !ok || failed.Node == a.opts.Self {
		return err
	}
	s, now := &a.state, a.opts.Scheduler.Now()
	if _, ok := s.failingSince[failed.Node]; !ok {
		since := map[uint64]time.Time{failed.Node: now}
		maps.Copy(since, s.failingSince)
		s.failingSince = since
	}
	// The wait is shorter than the driver's, which would skip this node instead.
	if (!a.down(failed.Node) && now.Sub(s.failingSince[failed.Node]) < skipAfter/2) || !a.place.canReapAny(append(a.skipped(), failed.Node)) {
		return err
	}
	s.missed = union(s.missed, []uint64{failed.Node})
	return nil
}

// forEachSegment calls do for each segment of this node that has no skipped owner. It resumes where
// an earlier attempt has failed.
func (a *reapAttempt) forEachSegment(do func(ring.Segment) error) error {
	skipped := a.skipped()
	for _, s := range a.place.old.SegmentsOf(a.opts.Self)[a.state.segmentsDone:] {
		if !containsAny(s.Nodes, skipped) {
			if err := do(s); err != nil {
				if err := a.skipFailedPeer(err); err != nil {
					return err
				}
				skipped = a.skipped()
			}
		}
		a.state.segmentsDone++
		a.setProblem("")
	}
	return nil
}

// shareTombstones repairs each ring segment of which this node is the first owner.
func (a *reapAttempt) shareTombstones(ctx context.Context) error {
	return a.forEachSegment(func(s ring.Segment) (err error) {
		if s.Nodes[0] == a.opts.Self {
			_, err = a.exchange(ctx, s.First.Hi, s.Last.Hi, s.Nodes[1:], nil, antientropy.Local{})
		}
		return err
	})
}

// drain drops unowned data, checks that no hints for the round's keys remain, and marks the keys
// that the other owners have marked.
func (a *reapAttempt) drain(ctx context.Context) error {
	if err := a.dropUnowned(ctx); err != nil {
		return err
	}
	for _, k := range a.opts.Hints.Backlogs() {
		if a.down(k.Target) {
			// checkHints reports the hints that remain, unless the round skips their keys.
			_ = a.deliverMisplacedHints(ctx, k.Target, func(key []byte) bool {
				holders := a.place.old.Holders(ring.TokenOf(key))
				return slices.Contains(holders, a.opts.Self) && slices.Contains(holders, k.Target)
			})
		}
		for err := a.checkHints(k.Target); err != nil; err = a.checkHints(k.Target) {
			if err := a.skipFailedPeer(err); err != nil {
				return err
			}
		}
	}
	return a.visitMarked(ctx, a.opts.Replica.Reaper.ShareMark)
}

// checkHints returns an error if this node has a hint for target with a key that the round may
// remove, or with a key for which this node is no longer a fallback.
func (a *reapAttempt) checkHints(target uint64) error {
	skipped := a.skipped()
	return a.opts.Hints.Scan(target, func(key []byte) error {
		holders := a.place.old.Holders(ring.TokenOf(key))
		belongs := slices.Contains(holders, a.opts.Self)
		if belongs && containsAny(holders, skipped) {
			return nil
		}
		err := fmt.Errorf("node still has undelivered hints for %s", nameOf(a.place.topology, target))
		if belongs && slices.Contains(holders, target) {
			return &antientropy.NodeError{Node: target, Err: err}
		}
		return err
	})
}

// checkServedHints does the work of the confirm stage. The target of a hint that has been served
// since the share stage is an owner of its key, so skipping the target protects that key.
func (a *reapAttempt) checkServedHints() {
	s := &a.state
	for _, now := range a.opts.Hints.Counts() {
		switch {
		case now.Served == 0 || slices.ContainsFunc(s.hintsServed, func(c hint.Counts) bool { return c.Target == now.Target && c.Served == now.Served }):
		case hasMember(a.place.topology.Members, now.Target):
			s.missed = union(s.missed, []uint64{now.Target})
		default:
			s.voidReason = "node served a hint during the round"
		}
	}
}

// visitMarked visits the keys of this node that another owner has marked, once per such owner.
func (a *reapAttempt) visitMarked(ctx context.Context, visit func(core.PageEntry) error) error {
	visitPage := func(page []core.PageEntry) error {
		for _, k := range page {
			if err := visit(k); err != nil {
				return err
			}
		}
		return nil
	}
	return a.forEachSegment(func(s ring.Segment) error {
		q := core.KeysRequest{First: s.First.Hi, Last: s.Last.Hi, Content: core.ListMarked}
		for _, node := range s.Nodes {
			if node == a.opts.Self || mutants.Enabled(mutants.ReapRegisterAlone) {
				continue
			}
			if err := antientropy.ListRegisters(ctx, a.opts.Transport, node, q, a.opts.Pacer.Throttle, visitPage); err != nil {
				return &antientropy.NodeError{Node: node, Err: err}
			}
		}
		return nil
	})
}

// removeMarked deletes the records and registers that the earlier stages have cleared for removal.
func (a *reapAttempt) removeMarked(ctx context.Context) error {
	records, round := 0, a.place.topology.Reaping
	defer func() { a.opts.Logger.Info("reaped dead records", "records", records) }()
	pace := a.opts.Pacer.Pace(ctx)
	allow := func(key []byte) bool {
		_ = pace(len(key)) // Reap checks ctx
		return a.place.canReap(ring.TokenOf(key), round.Skipped) || mutants.Enabled(mutants.ReapSkippedKeys)
	}
	return a.opts.Replica.Reaper.Reap(ctx, round.Floor, allow, func(key []byte, record core.Record) {
		records++
		a.opts.Node.OnReap(key, record)
	})
}
