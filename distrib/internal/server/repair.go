package server

import (
	"context"
	"errors"
	"math"
	"slices"
	"time"

	"github.com/cambiumdb/cambium/distrib/internal/antientropy"
	"github.com/cambiumdb/cambium/distrib/internal/core"
	"github.com/cambiumdb/cambium/distrib/internal/recovery"
	"github.com/cambiumdb/cambium/distrib/internal/ring"
	"github.com/cambiumdb/cambium/distrib/internal/sched"
	"github.com/cambiumdb/cambium/internal/mutants"
)

// repairChunkTokens is the largest token range that is repaired in one exchange, 1/64 of the ring.
const repairChunkTokens = uint64(1) << 58

// maxRepairRetryTicks limits the time between two attempts to repair a dirty slot.
const maxRepairRetryTicks = 15

var wholeRing = antientropy.TokenRange{Last: math.MaxUint64}

// RebuildState returns the node's pending rebuild, or RebuildNone if its data is complete.
func (s *Server) RebuildState() recovery.Rebuild { return *s.rebuild.Load() }

// setRebuildState durably changes the node's rebuild state.
func (s *Server) setRebuildState(r recovery.Rebuild) error {
	if err := recovery.MarkRebuild(s.Store(), r); err != nil {
		return err
	}
	s.rebuild.Store(&r)
	return nil
}

// repairLoop repairs dirty ranges on every tick. During a rebuild it retries faster at first,
// because the node cannot serve reads until the rebuild completes.
func (s *Server) repairLoop(ctx context.Context) {
	const fastAttempts = 50
	for attempts := 0; ; attempts++ {
		s.checkLoss(ctx) // on this goroutine, so that no rebuild ends while it salvages data
		wait := tick
		if mode := s.RebuildState(); mode != recovery.RebuildNone {
			s.tryRebuild(ctx, mode)
		} else {
			s.repairDirty(ctx, wholeRing, recovery.RebuildNone)
			if s.Dirty.Count() > 0 {
				// In a large cluster, a slot that waits for a node also has segments of other
				// nodes. Each retry repairs those again.
				wait *= time.Duration(min(s.View().scanTicks(), maxRepairRetryTicks))
			}
		}
		if s.RebuildState() != recovery.RebuildNone && attempts < fastAttempts {
			wait = tick / 10
		}
		if sched.Sleep(ctx, s.sched, wait) != nil {
			return
		}
	}
}

// AwaitRebuild waits up to rebuildWait until the node has all its records and registers. It does
// not wait longer, because the rebuild may need a node that is down, and this node can do
// everything except serve reads from its own replica in the meantime.
func (s *Server) AwaitRebuild(ctx context.Context) {
	for end := s.sched.Now().Add(rebuildWait); !s.Rebuilt() && s.sched.Now().Before(end) && ctx.Err() == nil; {
		_ = sched.Sleep(ctx, s.sched, rebuildWait/300) // the loop checks ctx
	}
}

// rebuildWait limits how long AwaitRebuild waits.
const rebuildWait = 3 * time.Second

// tryRebuild repairs the dirty ranges that this node owns, and ends the rebuild if that succeeds.
// Other ranges have to wait, because the node serves no reads in the meantime.
func (s *Server) tryRebuild(ctx context.Context, mode recovery.Rebuild) {
	if mode == recovery.RebuildFromAll && !(s.epochPropagated() && s.canRebuildRecords(ctx, recovery.Complete)) {
		return
	}
	rebuilt := true
	for _, r := range s.ownedRanges(true) {
		rebuilt = s.repairDirty(ctx, r, mode) && rebuilt
	}
	// The last complete owner of a range may have lost its store in the meantime.
	if !rebuilt || (mode == recovery.RebuildFromAll && !s.canRebuildRecords(ctx, recovery.Lost)) {
		return
	}
	var err error
	// An earlier incarnation may have had hints and dirty marks for any range.
	if mode == recovery.RebuildFromAll && s.Self().Incarnation > 1 && !mutants.Enabled(mutants.ForgetLostHints) {
		err = s.Dirty.MarkRange(s.ownedRanges(false)...)
	}
	if err == nil {
		err = s.setRebuildState(recovery.RebuildNone)
	}
	s.logError("failed to record the end of the rebuild", err)
	if err == nil {
		s.opts.Logger.Info("rebuild complete: the node holds all that it should and now serves reads")
	}
}

// repairDirty repairs the dirty slots that overlap within. It reports whether the repairs of the
// node's own segments were sufficient for the rebuild mode.
func (s *Server) repairDirty(ctx context.Context, within antientropy.TokenRange, mode recovery.Rebuild) (rebuilt bool) {
	rebuilt = true
	for ctx.Err() == nil {
		r, ok := s.Dirty.Next(within.First)
		if !ok || r.First > within.Last {
			return rebuilt
		}
		r.Last = min(r.Last, r.First|(repairChunkTokens-1), antientropy.SlotOf(within.Last).Last)
		s.Dirty.BeginRepair(r)
		left, own := s.repairRange(ctx, r, mode)
		s.logError("failed to record the result of a repair", s.endRepair(r, left))
		rebuilt = rebuilt && own
		if r.Last >= within.Last {
			return rebuilt
		}
		within.First = r.Last + 1
	}
	return false
}

// endRepair ends the repair of r, and leaves only the slots in left dirty. A long range of a large
// cluster always has some owner that is down, so it would never become clean as a whole.
func (s *Server) endRepair(r antientropy.TokenRange, left slotList) (err error) {
	if len(left) == 1 && left[0] == r {
		return s.Dirty.EndRepair(false, r)
	}
	if len(left) > 0 {
		err = s.Dirty.MarkRange(left...)
	}
	return errors.Join(err, s.Dirty.EndRepair(err == nil, r))
}

// slotList is an ascending list of ranges that consist of whole slots of the dirty set.
type slotList []antientropy.TokenRange

// add appends the slots of the tokens from first to last.
func (l *slotList) add(first, last uint64) {
	r := antientropy.TokenRange{First: antientropy.SlotOf(first).First, Last: antientropy.SlotOf(last).Last}
	if n := len(*l); n > 0 && (r.First == 0 || r.First-1 <= (*l)[n-1].Last) {
		(*l)[n-1].Last = r.Last
	} else {
		*l = append(*l, r)
	}
}

// epochPropagated reports whether the other nodes have this node's topology and have finished all
// operations under older ones. If so, no in-flight write can omit this node. A node that is being
// removed as dead does not count, because the others then refuse its requests.
//
// A large cluster always has nodes that are down. Such a node counts only if it shares a segment
// with this one, and needs only the epoch in which this node started.
func (s *Server) epochPropagated() bool {
	v, members := s.View(), s.Gossip.Members()
	own := s.placement().SegmentsOf(s.Self().ID)
	return !slices.ContainsFunc(v.Others(s.Self().ID), func(m core.Member) bool {
		epoch := findPeer(members, m.ID).State.Epoch
		switch c := v.Topology.Change; {
		case epoch >= v.Topology.Epoch, c != nil && slices.Contains(c.Dead, m.ID):
			return false
		case s.Gossip.Liveness(m.ID) != core.Down:
			return true
		}
		return epoch < s.firstEpoch && slices.ContainsFunc(own, func(g ring.Segment) bool { return slices.Contains(g.Nodes, m.ID) })
	})
}

// markOwnedDirty marks every range that this node owns as dirty.
func (s *Server) markOwnedDirty() error {
	if s.Self().Incarnation == 1 { // no write that this node has acknowledged can be in flight
		return s.Dirty.MarkRange(s.ownedRanges(true)...)
	}
	return s.Dirty.MarkRecent(s.ownedRanges(true)...)
}

// ownedRanges returns the ranges that this node owns or, if owned is false, all others.
func (s *Server) ownedRanges(owned bool) (list []antientropy.TokenRange) {
	var next ring.Token // the first token after the previous segment
	segments := s.placement().SegmentsOf(s.Self().ID)
	for i, g := range segments {
		switch adjacent := g.First == next; {
		case owned && adjacent && i > 0:
			list[len(list)-1].Last = g.Last.Hi
		case owned:
			list = append(list, antientropy.TokenRange{First: g.First.Hi, Last: g.Last.Hi})
		case !adjacent:
			list = append(list, antientropy.TokenRange{First: next.Hi, Last: g.First.Hi})
		}
		next = g.Last.Next()
	}
	if !owned && (len(segments) == 0 || next != ring.Token{}) {
		list = append(list, antientropy.TokenRange{First: next.Hi, Last: math.MaxUint64})
	}
	return list
}

// placement returns the current view without pinning it. During a topology change, its segments
// list both the old and the new owners.
func (s *Server) placement() *ring.View {
	v, release := s.Rebalancer.View()
	release()
	return v
}

// repairRange synchronizes the owners of r. It skips a segment that has an owner down. The
// exception is a segment of this node during RebuildFromLive, which needs just one other owner.
//
// left has the slots in which not every owner took part. own reports that the segments from which
// this node serves reads were repaired well enough for the rebuild mode.
func (s *Server) repairRange(ctx context.Context, r antientropy.TokenRange, mode recovery.Rebuild) (left slotList, own bool) {
	v, release := s.Rebalancer.View() // records must not move under an outdated topology
	defer release()
	own = true
	for _, segment := range ring.Overlapping(v.Segments(), r.First, r.Last) {
		first, last := max(r.First, segment.First.Hi), min(r.Last, segment.Last.Hi)
		owners := segment.Nodes
		if mode != recovery.RebuildNone && !v.Steady() { // a rebuild does not wait for the other ring
			owners = s.remaining(v.ReadRing().IDs(segment.First))
		}
		mine := slices.Contains(owners, s.Self().ID)
		nodes := slices.DeleteFunc(slices.Clone(owners), func(id uint64) bool { return s.Gossip.Liveness(id) == core.Down })
		if len(nodes) != len(segment.Nodes) {
			left.add(first, last)
		}
		if len(nodes) < len(owners) && !(mine && mode == recovery.RebuildFromLive && len(nodes) > 1) {
			own = own && !mine
			continue
		}
		if _, err := antientropy.Exchange(ctx, s.background, nodes, first, last, antientropy.Options{Scheduler: s.sched}); err != nil {
			s.opts.Logger.Info("could not repair a dirty range; will retry", "error", err)
			left.add(first, last)
			if errors.Is(err, core.ErrDamaged) && mode != recovery.RebuildNone && mine {
				err = s.rebuildAroundDamage(ctx, nodes, first, last, mode)
			}
			if (err != nil && mine) || mode == recovery.RebuildNone {
				left.add(last, r.Last)
				return left, false
			}
		}
	}
	return left, own
}
