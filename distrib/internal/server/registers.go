package server

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/cambiumdb/cambium/distrib/internal/antientropy"
	"github.com/cambiumdb/cambium/distrib/internal/core"
	"github.com/cambiumdb/cambium/distrib/internal/recovery"
	"github.com/cambiumdb/cambium/distrib/internal/ring"
	"github.com/cambiumdb/cambium/distrib/internal/sched"
)

// restoreRegisters makes a node that is new, or has lost its store, a full Paxos acceptor for its
// keys. It retries until that succeeds or ctx is done. Package register explains why the procedure
// is safe.
func (s *Server) restoreRegisters(ctx context.Context) {
	lastErr := ""
	for wait := tick / 20; s.Registers.RejoinEpoch() != 0; wait = min(2*wait, tick) {
		err := s.tryRestoreRegisters(ctx)
		switch {
		case err == nil:
			s.opts.Logger.Info("the node is now a full Paxos acceptor for all its keys", "epoch", s.epoch())
			return
		case ctx.Err() == nil && err.Error() != lastErr: // do not repeat the same error
			lastErr = err.Error()
			s.opts.Logger.Info("Paxos registers are not copied yet; will retry", "error", err)
		}
		if sched.Sleep(ctx, s.sched, wait) != nil {
			return
		}
	}
}

// tryRestoreRegisters makes one attempt to rejoin and to copy all of the node's registers from the
// other replicas.
func (s *Server) tryRestoreRegisters(ctx context.Context) error {
	if s.Registers.Lost() {
		if err := s.rejoin(ctx); err != nil {
			return err
		}
	}
	if err := s.copyRegisters(ctx); err != nil {
		return err
	}
	if err := s.Data.Sync(); err != nil {
		return err
	}
	return s.Registers.MarkRestored()
}

// rejoin records an epoch in which no proposer can have received a reply from the node's lost
// state. It starts a new epoch, unless the node has just joined the cluster, which started one.
func (s *Server) rejoin(ctx context.Context) error {
	if !s.justJoined {
		if err := s.startEpoch(ctx); err != nil {
			return err
		}
	}
	return s.Registers.Rejoin(s.epoch())
}

// startEpoch starts a new topology epoch that changes nothing else.
func (s *Server) startEpoch(ctx context.Context) error {
	err := s.UpdateTopology(ctx, func(t *core.Topology) *core.Topology {
		next := *t
		next.Epoch++
		return &next
	})
	if err != nil {
		return fmt.Errorf("start a new topology epoch: %w", err)
	}
	return nil
}

// registerCopy is the progress of copyRegisters. In a large cluster some other owner is always
// down, so no single attempt can finish all segments.
type registerCopy struct {
	segments []ring.Segment // the node's segments
	left     []ring.Segment // those that are not finished
}

func sameSegment(a, b ring.Segment) bool {
	return a.First == b.First && a.Last == b.Last && slices.Equal(a.Nodes, b.Nodes)
}

// copyRegisters copies the acceptor state of this node's segments from the other owners. A segment
// is finished once enough of them had their state throughout, so that no decided value can be
// missed. copyRegisters fails unless all segments are finished. The next call then continues with
// the others, unless the node's segments have changed.
func (s *Server) copyRegisters(ctx context.Context) error {
	c, self := &s.registerCopy, s.Self().ID
	if own := s.ownSegments(); len(c.left) == 0 || !slices.EqualFunc(c.segments, own, sameSegment) {
		c.segments, c.left = own, own
	}
	y := s.surveyOwners(ctx, c.left)
	for id, o := range y {
		if err := s.checkFenced(id, o, s.Registers.RejoinEpoch()); err != nil && id != self {
			y.exclude(id, err)
		}
	}
	ready, waiting, failed := s.splitBySources(c.left, y)
	s.fetchRegisters(ctx, ready, y)
	for id, after := range s.surveyOwners(ctx, ready) {
		if before, ok := y[id]; ok && after.registers > before.registers {
			y[id] = after
		}
	}
	_, interrupted, err := s.splitBySources(ready, y)
	c.left = append(waiting, interrupted...)
	return cmp.Or(failed, err)
}

// exclude records that a node cannot supply its registers.
func (y survey) exclude(id uint64, err error) {
	y[id] = ownerState{registers: recovery.Unknown, err: err}
}

// fetchRegisters adopts the registers of segments from the owners in y, and excludes from y those
// that fail.
func (s *Server) fetchRegisters(ctx context.Context, segments []ring.Segment, y survey) {
	for _, g := range segments {
		for _, id := range g.Nodes {
			if o, ok := y[id]; !ok || o.err != nil || id == s.Self().ID {
				continue
			}
			if err := antientropy.CopyRegisters(ctx, s.background, id, g.First.Hi, g.Last.Hi, nil, s.adoptRegister); err != nil {
				y.exclude(id, err)
			}
		}
	}
}

// splitBySources separates the segments that pass checkRegisterSources from the others, and returns
// the first error.
func (s *Server) splitBySources(segments []ring.Segment, y survey) (passed, failed []ring.Segment, first error) {
	for _, g := range segments {
		if err := s.checkRegisterSources(g, y); err != nil {
			failed, first = append(failed, g), cmp.Or(first, err)
		} else {
			passed = append(passed, g)
		}
	}
	return passed, failed, first
}

// checkRegisterSources returns an error unless the owners in y suffice to restore the registers of
// a segment. Either the complete ones intersect every majority, or all owners take part and the
// segment is intact.
func (s *Server) checkRegisterSources(g ring.Segment, y survey) error {
	owners, complete := s.remaining(g.Nodes), 0
	var missing error
	for _, id := range owners {
		missing = errors.Join(missing, y[id].err)
		if y[id].registers == recovery.Complete {
			complete++
		}
	}
	_, registers := y.holdings(owners)
	// A forced recovery has not accepted this loss, so the owners that it removes count too.
	if slices.Contains(registers, recovery.Lost) {
		_, registers = y.holdings(g.Nodes)
	}
	switch {
	case complete >= len(g.Nodes)-len(g.Nodes)/2:
	case missing != nil:
		return missing
	case recovery.Assess(registers, recovery.Lost) != recovery.Intact:
		return errors.New("too few owners of a range have their Paxos state")
	}
	return nil
}

func (s *Server) adoptRegister(key, state []byte) error {
	_, err := s.Data.Adopt(key, state)
	return err
}

// checkFenced returns an error if a node with the state o may still be running operations from
// before this node's rejoin epoch.
func (s *Server) checkFenced(id uint64, o ownerState, rejoin uint64) error {
	if o.err == nil && o.oldestEpoch < rejoin {
		return fmt.Errorf("node %s still has in-flight operations from epoch %d, which precedes this node's rejoin epoch %d",
			s.NameOf(id), o.oldestEpoch, rejoin)
	}
	return o.err
}
