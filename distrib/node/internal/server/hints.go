package server

import (
	"context"
	"errors"
	"log/slog"
	"maps"
	"slices"
	"time"

	"github.com/cambiumdb/cambium/distrib/internal/base/sched"
	"github.com/cambiumdb/cambium/distrib/internal/flow/transfer"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/node/internal/local/hint"
	"github.com/cambiumdb/cambium/distrib/node/internal/upkeep/topology"
	"github.com/cambiumdb/cambium/internal/testing/mutants"
)

const (
	// hintTurn is the time after which a drain starts no further page, so that a target behind a
	// slow link does not hold up the others.
	hintTurn = 10 * time.Second
	// fullTargetPause is the time between two pages for a target that has no space for them.
	fullTargetPause = 5 * time.Second
)

var errTurnOver = errors.New("the target's turn is over")

// handoff is the state of the delivery to one target.
type handoff struct {
	name    string // in Server.Stalls
	retryAt time.Time
}

// HintSender sends stored hints to the target nodes that are reachable again. If a target has left
// the cluster or no longer owns a key, the hint goes to the key's current owners.
type HintSender struct {
	node       membership
	hints      *hint.Hints
	rebalancer *topology.Rebalancer
	gossip     Gossip
	meters     *transfer.Meters
	stalls     *transfer.Stalls
	sched      sched.Scheduler
	logger     *slog.Logger

	handoffs map[uint64]*handoff // by target; used only by step
}

// step gives each target one turn.
func (s *HintSender) step(ctx context.Context) {
	backlogs := s.hints.Backlogs()
	maps.DeleteFunc(s.handoffs, func(target uint64, h *handoff) bool {
		gone := !slices.ContainsFunc(backlogs, func(k hint.Backlog) bool { return k.Target == target })
		if gone {
			s.stalls.Observe(h.name, nil)
		}
		return gone
	})
	for _, k := range backlogs {
		if s.handoffs[k.Target] == nil {
			s.handoffs[k.Target] = &handoff{name: "hinted handoff to " + s.node.View().NameOf(k.Target)}
		}
		s.attemptHandoff(ctx, k.Target, s.handoffs[k.Target])
	}
}

func (s *HintSender) attemptHandoff(ctx context.Context, target uint64, h *handoff) {
	if s.sched.Now().Before(h.retryAt) {
		return
	}
	sent, _, err := s.drain(ctx, target)
	if sent > 0 || (err != nil && !errors.Is(err, topology.ErrNodeDown)) {
		s.logger.Info("hinted handoff", "node", s.node.View().NameOf(target), "records", sent, "error", err)
	}
	if errors.Is(err, core.ErrDiskFull) {
		h.retryAt = s.sched.Now().Add(fullTargetPause)
	}
	if sent > 0 {
		err = nil
	}
	s.stalls.Observe(h.name, err)
}

// drain delivers the hints that the node has for target when the call begins. more means
// that it has stopped after hintTurn.
func (s *HintSender) drain(ctx context.Context, target uint64) (sent int, more bool, err error) {
	if !s.node.View().IsRemoved(target) && s.gossip.Liveness(target) == core.Down {
		return 0, false, topology.ErrNodeDown
	}
	backlog := int64(0)
	for _, k := range s.hints.Backlogs() {
		if k.Target == target {
			backlog = k.Bytes
		}
	}
	meter := s.meters.Start("hints", float64(backlog))
	defer meter.Stop()
	var end time.Time // of the turn, which begins after any other drain
	sent, err = s.hints.Drain(ctx, target, s.rebalancer, nil, func(page []core.PageEntry) error {
		now := s.sched.Now()
		if end.IsZero() {
			end = now.Add(hintTurn)
		} else if now.After(end) {
			return errTurnOver
		}
		if mutants.Enabled(mutants.DropUndeliveredHint) {
			s.sched.Go(func() { _ = s.rebalancer.Deliver(ctx, target, page) })
			return nil
		}
		if err := s.rebalancer.Deliver(ctx, target, page); err != nil {
			return err
		}
		bytes := core.PageBytes(page)
		meter.Add(float64(bytes), int64(bytes))
		return nil
	})
	if errors.Is(err, errTurnOver) {
		return sent, true, nil
	}
	return sent, false, err
}

// oldHintAge is the age from which hints count as pending without an outage.
const oldHintAge = 10 * time.Second

// PendingTargets returns the nodes that have yet to receive hints from an outage, however
// short, or hints that are old. A busy cluster also has hints that last only a moment.
func (s *HintSender) PendingTargets() (ids []uint64) {
	peers := s.gossip.Members()
	for _, k := range s.hints.Backlogs() {
		p := findPeer(peers, k.Target)
		if p.Liveness == core.Down || k.Oldest.Before(p.Since) || s.sched.Now().Sub(k.Oldest) > oldHintAge {
			ids = append(ids, k.Target)
		}
	}
	return ids
}
