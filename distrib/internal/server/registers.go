package server

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/antientropy"
	"github.com/cambiumdb/cambium/distrib/internal/core"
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
			s.opts.Logger.Info("Paxos registers are not restored yet; will retry", "error", err)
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
	fenced := map[uint64]error{} // result of checkFenced for each node checked so far
	for _, segment := range s.ReadRing().Segments() {
		if !slices.Contains(segment.Nodes, s.Self().ID) {
			continue
		}
		if err := s.copyRegisters(ctx, segment, fenced); err != nil {
			return err
		}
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

// copyRegisters copies the acceptor state of a segment from the other replicas. It needs enough of
// them to intersect every majority, so that no decided value can be missed.
func (s *Server) copyRegisters(ctx context.Context, segment ring.Segment, fenced map[uint64]error) error {
	var missing error
	left := len(segment.Nodes) - len(segment.Nodes)/2
	left = min(left, len(segment.Nodes)-1)
	for _, id := range segment.Nodes {
		if id == s.Self().ID {
			continue
		}
		err, asked := fenced[id]
		if !asked {
			err = s.checkFenced(ctx, id, s.Registers.RejoinEpoch())
			fenced[id] = err
		}
		if err == nil {
			err = antientropy.CopyRegisters(ctx, s.background, id, segment.First.Hi, segment.Last.Hi, nil, func(key, state []byte) error {
				_, err := s.Data.Adopt(key, state)
				return err
			})
		}
		if err != nil {
			missing = errors.Join(missing, err)
			continue
		}
		left--
	}
	if left > 0 {
		return missing
	}
	return nil
}

// checkFenced returns an error if another node may still be running operations from before this
// node's rejoin epoch.
func (s *Server) checkFenced(ctx context.Context, id, rejoin uint64) error {
	v := s.View()
	m := v.Members[id]
	ctx, cancel := s.sched.WithTimeout(ctx, 2*tick)
	defer cancel()
	r, err := s.QueryStage(ctx, m, &api.StageRequest{ClusterId: v.Topology.ClusterID, Epoch: v.Topology.Epoch})
	switch {
	case err != nil:
		return fmt.Errorf("query the epoch of node %s: %w", m.Name, err)
	case r.OldestEpoch < rejoin:
		return fmt.Errorf("node %s still has in-flight operations from epoch %d, which precedes this node's rejoin epoch %d",
			m.Name, r.OldestEpoch, rejoin)
	}
	return nil
}
