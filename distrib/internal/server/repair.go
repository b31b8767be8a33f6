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
		if mode := s.RebuildState(); mode != recovery.RebuildNone {
			s.tryRebuild(ctx, mode)
		} else {
			s.repairDirty(ctx, wholeRing, recovery.RebuildNone)
		}
		wait := tick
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
	if !rebuilt || mode == recovery.RebuildFromAll && !s.canRebuildRecords(ctx, recovery.Lost) {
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
	if s.logError("failed to record the end of the rebuild", err); err == nil {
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
		all, own := s.repairRange(ctx, r, mode)
		s.logError("failed to record the result of a repair", s.Dirty.EndRepair(all, r))
		if rebuilt = rebuilt && own; r.Last >= within.Last {
			return rebuilt
		}
		within.First = r.Last + 1
	}
	return false
}

// epochPropagated reports whether every other node has this node's topology and has finished all
// operations under older ones. If so, no in-flight write can omit this node. A node that is being
// removed as dead does not count, because the others then refuse its requests.
func (s *Server) epochPropagated() bool {
	v := s.View()
	members := s.Gossip.Members()
	return !slices.ContainsFunc(v.Others(s.Self().ID), func(m core.Member) bool {
		if c := v.Topology.Change; c != nil && slices.Contains(c.Dead, m.ID) {
			return false
		}
		return !slices.ContainsFunc(members, func(g core.Peer) bool { return g.Node == m.ID && g.State.Epoch >= v.Topology.Epoch })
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
	extend := false
	for _, segment := range s.segments() {
		switch {
		case slices.Contains(segment.Nodes, s.Self().ID) != owned:
			extend = false
		case extend:
			list[len(list)-1].Last = segment.Last.Hi
		default:
			list, extend = append(list, antientropy.TokenRange{First: segment.First.Hi, Last: segment.Last.Hi}), true
		}
	}
	return list
}

// viewSegments is a view with its segments, which are expensive to compute in a large cluster.
type viewSegments struct {
	view     *ring.View
	segments []ring.Segment
}

// segments returns the segments of the current view. During a topology change, they list both the
// old and the new owners.
func (s *Server) segments() []ring.Segment {
	v, release := s.Rebalancer.View()
	release()
	return s.segmentsOf(v)
}

func (s *Server) segmentsOf(v *ring.View) []ring.Segment {
	last := s.lastSegments.Load()
	if last == nil || last.view != v {
		last = &viewSegments{v, v.Segments()}
		s.lastSegments.Store(last)
	}
	return last.segments
}

// repairRange synchronizes the owners of r. It skips a segment that has an owner down. The
// exception is a segment of this node during RebuildFromLive, which needs just one other owner.
//
// all reports that every owner took part. own reports that the segments from which this node serves
// reads were repaired well enough for the rebuild mode.
func (s *Server) repairRange(ctx context.Context, r antientropy.TokenRange, mode recovery.Rebuild) (all, own bool) {
	v, release := s.Rebalancer.View() // records must not move under an outdated topology
	defer release()
	all, own = true, true
	for _, segment := range s.segmentsOf(v) {
		first, last := max(r.First, segment.First.Hi), min(r.Last, segment.Last.Hi)
		if first > last {
			continue
		}
		owners := segment.Nodes
		if mode != recovery.RebuildNone && !v.Steady() { // a rebuild does not wait for the other ring
			owners = s.remaining(v.ReadRing().IDs(segment.First))
		}
		mine := slices.Contains(owners, s.Self().ID)
		nodes := slices.DeleteFunc(slices.Clone(owners), func(id uint64) bool { return s.Gossip.Liveness(id) == core.Down })
		all = all && len(nodes) == len(segment.Nodes)
		if len(nodes) < len(owners) && !(mine && mode == recovery.RebuildFromLive && len(nodes) > 1) {
			own = own && !mine
			continue
		}
		if _, err := antientropy.Exchange(ctx, s.background, nodes, first, last, antientropy.Options{Scheduler: s.sched}); err != nil {
			s.opts.Logger.Info("could not repair a dirty range; will retry", "error", err)
			if all = false; errors.Is(err, core.ErrDamaged) && mode != recovery.RebuildNone && mine {
				err = s.rebuildAroundDamage(ctx, nodes, first, last, mode)
			}
			if err != nil && mine || mode == recovery.RebuildNone {
				return false, false
			}
		}
	}
	return all, own
}
