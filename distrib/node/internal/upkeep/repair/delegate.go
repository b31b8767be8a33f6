package repair

import (
	"context"
	"fmt"
	"slices"

	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
	"github.com/cambiumdb/cambium/distrib/node/internal/local/damage"
	"github.com/cambiumdb/cambium/internal/testing/mutants"
)

// Overview of delegation
//
// A node marks the whole ring dirty when it has lost its hints, and its write intents can do the
// same after a crash. One node would need days to compare a large cluster. A node with many dirty
// slots therefore repairs only those of which it owns a part. For each segment in the others:
//
//  1. It notifies all owners, which arms their antientropy.RepairTracker as a comparison would.
//  2. The first owner is notified last. It durably marks the range dirty.
//  3. The node clears its own mark.
//
// Some node thus has the mark at all times. The first owner owns a part of each slot that it marks,
// so it does not pass the mark on.

// minDelegatedSlots is the number of dirty slots from which a node delegates. It is the size of one
// write intent.
const minDelegatedSlots = 256

// delegateDirty delegates the repair of other nodes' slots, if many slots are dirty. It returns the
// ranges that the node must repair itself, and reports whether it has delegated all others.
func (s *Repairer) delegateDirty(ctx context.Context) (kept []ring.Span, all bool) {
	own := s.keptSlots(s.opts.Dirty.Count() >= minDelegatedSlots)
	all = true
	failed := map[uint64]bool{} // each further request to such a node could cost a timeout
	for _, r := range s.dirtyChunks(damage.Tokens{wholeRing}.Without(own)) {
		if ctx.Err() != nil {
			return own, false
		}
		s.opts.Dirty.BeginRepair(r)
		left := s.delegateRange(ctx, r, failed)
		s.logError("failed to record the delegation of a repair", s.endRepair(r, left))
		all = all && len(left) == 0
	}
	return own, all
}

// keptSlots returns the slots whose repair the node does not delegate.
func (s *Repairer) keptSlots(manyDirty bool) damage.Tokens {
	if !manyDirty {
		return damage.Tokens{wholeRing}
	}
	var own slotList
	for _, r := range s.ownedRanges() {
		own.add(r.First, r.Last)
	}
	return damage.Tokens(own)
}

// delegateRange performs steps 1 and 2, and returns the slots that stay dirty. It skips the
// segments of the nodes in failed, and adds to that set.
func (s *Repairer) delegateRange(ctx context.Context, r ring.Span, failed map[uint64]bool) (left slotList) {
	v, release := s.opts.Rebalancer.View()
	defer release()
	unavailable := func(id uint64) bool { return failed[id] || s.opts.Gossip.Liveness(id) == core.Down }
	for _, g := range ring.Overlapping(v.Segments(), r.First, r.Last) {
		q := core.RangeHashesRequest{First: max(r.First, g.First.Hi), Last: min(r.Last, g.Last.Hi), Count: 1, Delegate: g.Nodes[0]}
		if slices.ContainsFunc(g.Nodes, unavailable) {
			left.add(q.First, q.Last)
			continue
		}
		for _, id := range slices.Backward(g.Nodes) {
			if _, err := s.opts.Transport.RangeHashes(ctx, id, new(q)); err != nil {
				s.noteFailure(fmt.Errorf("delegate the repair of tokens %016x to %016x: %w", q.First, q.Last, err))
				failed[id] = true
				left.add(q.First, q.Last)
				break
			}
		}
	}
	return left
}

// AcceptDelegation performs step 2 if this node is q.Delegate. It refuses a range that the node
// does not own, because a node that is leaving the cluster may never repair it.
func (s *Repairer) AcceptDelegation(q *core.RangeHashesRequest) error {
	if q.Delegate != s.opts.Self.ID {
		return nil
	}
	v, release := s.opts.Rebalancer.View()
	defer release()
	isOwn := func(g ring.Segment) bool { return slices.Contains(g.Nodes, q.Delegate) }
	if q.First > q.Last || !slices.ContainsFunc(ring.Overlapping(v.Segments(), q.First, q.Last), isOwn) {
		return fmt.Errorf("node %s does not own the range in epoch %d: %w", s.opts.Self.Name, v.Epoch(), core.ErrRefused)
	}
	if err := s.opts.Dirty.MarkRange(ring.Span{First: q.First, Last: q.Last}); err != nil {
		return err
	}
	s.delegations.Add(1)
	if mutants.Enabled(mutants.ForgetDelegatedRange) {
		return nil
	}
	return s.opts.Data.Sync()
}
