package server

import (
	"context"
	"errors"
	"maps"
	"slices"
	"time"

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

// hintDelivery returns the background duty that sends stored hints to the target nodes that are
// reachable again. If a target has left the cluster or no longer owns a key, the hint goes to the
// key's current owners.
func (s *Server) hintDelivery() func(context.Context) {
	handoffs := map[uint64]*handoff{}
	return func(ctx context.Context) {
		backlogs := s.Hints.Backlogs()
		maps.DeleteFunc(handoffs, func(target uint64, h *handoff) bool {
			gone := !slices.ContainsFunc(backlogs, func(k hint.Backlog) bool { return k.Target == target })
			if gone {
				s.Stalls.Observe(h.name, nil)
			}
			return gone
		})
		for _, k := range backlogs {
			if handoffs[k.Target] == nil {
				handoffs[k.Target] = &handoff{name: "hinted handoff to " + s.NameOf(k.Target)}
			}
			s.attemptHandoff(ctx, k.Target, handoffs[k.Target])
		}
	}
}

func (s *Server) attemptHandoff(ctx context.Context, target uint64, h *handoff) {
	if s.sched.Now().Before(h.retryAt) {
		return
	}
	sent, _, err := s.drainHints(ctx, target)
	if sent > 0 || (err != nil && !errors.Is(err, topology.ErrNodeDown)) {
		s.opts.Logger.Info("hinted handoff", "node", s.NameOf(target), "records", sent, "error", err)
	}
	if errors.Is(err, core.ErrDiskFull) {
		h.retryAt = s.sched.Now().Add(fullTargetPause)
	}
	if sent > 0 {
		err = nil
	}
	s.Stalls.Observe(h.name, err)
}

// drainHints delivers the hints that the node has for target when the call begins. more means
// that it has stopped after hintTurn.
func (s *Server) drainHints(ctx context.Context, target uint64) (sent int, more bool, err error) {
	if !s.View().IsRemoved(target) && s.Gossip.Liveness(target) == core.Down {
		return 0, false, topology.ErrNodeDown
	}
	backlog := int64(0)
	for _, k := range s.Hints.Backlogs() {
		if k.Target == target {
			backlog = k.Bytes
		}
	}
	meter := s.meters.Start("hints", float64(backlog))
	defer meter.Stop()
	var end time.Time // of the turn, which begins after any other drain
	sent, err = s.Hints.Drain(ctx, target, nil, func(page []core.PageEntry) error {
		now := s.sched.Now()
		if end.IsZero() {
			end = now.Add(hintTurn)
		} else if now.After(end) {
			return errTurnOver
		}
		if mutants.Enabled(mutants.DropUndeliveredHint) {
			s.loops.Go(s.sched, func() { _ = s.Rebalancer.Deliver(ctx, target, page) })
			return nil
		}
		if err := s.Rebalancer.Deliver(ctx, target, page); err != nil {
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
