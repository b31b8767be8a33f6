package repair

import (
	"context"
	"errors"
	"math"
	"slices"
	"sync/atomic"
	"time"

	"github.com/cambiumdb/cambium/distrib/internal/base/sched"
	"github.com/cambiumdb/cambium/distrib/internal/flow/transfer"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
	"github.com/cambiumdb/cambium/distrib/node/internal/coord/linear"
	"github.com/cambiumdb/cambium/distrib/node/internal/local/damage"
	"github.com/cambiumdb/cambium/distrib/node/internal/local/recovery"
	"github.com/cambiumdb/cambium/distrib/node/internal/upkeep/antientropy"
	"github.com/cambiumdb/cambium/internal/testing/mutants"
)

// The time between two repairs of a dirty slot grows with the number of nodes, up to a limit.
const nodesPerRetryTick, maxRepairRetryTicks = 8, 15

// A range is narrow if it spans at most eight dirty slots. Its repair mostly waits for round trips,
// so a node runs several at once. limitWhileBusy lowers that number while the node serves clients.
const narrowTokens, narrowConcurrency = ring.ChunkTokens / 128, 16

var wholeRing = ring.Span{Last: math.MaxUint64}

// repairLoop repairs dirty ranges on every tick. During a rebuild it retries faster at first,
// because the node cannot serve reads until the rebuild completes.
func (s *Repairer) repairLoop(ctx context.Context) {
	const fastAttempts = 50
	for attempts := 0; ; attempts++ {
		s.updateAwaitedOwners()
		s.checkLoss(ctx) // on this goroutine, so that no rebuild ends while it salvages data
		wait := tick
		if mode := s.state().Rebuild; mode != recovery.RebuildNone {
			s.tryRebuild(ctx, mode)
		} else {
			s.repairAllDirty(ctx)
			if s.opts.Dirty.Count() > 0 {
				// In a large cluster, a slot that waits for a node also has segments of other
				// nodes. Each retry repairs those again.
				wait *= time.Duration(min(max(1, len(s.opts.Cluster.Topology().Members)/nodesPerRetryTick), maxRepairRetryTicks))
			}
		}
		if s.state().Rebuild != recovery.RebuildNone && attempts < fastAttempts {
			wait = tick / 10
		}
		if sched.Sleep(ctx, s.sched, wait) != nil {
			return
		}
	}
}

// pass is one run of repairAllDirty.
type pass struct {
	began, ended time.Time
	delegations  int64 // those accepted before it began
}

// repairAllDirty makes one pass over the dirty slots, and records it if none was left out.
func (s *Repairer) repairAllDirty(ctx context.Context) {
	p := &pass{began: s.sched.Now(), delegations: s.delegations.Load()}
	manual := s.opts.Dirty.Repairing() // the pass skips a manual repair's slots
	kept, delegated := s.delegateDirty(ctx)
	_, repaired := s.repairDirty(ctx, kept, recovery.RebuildNone)
	if delegated && repaired && !manual && !s.opts.Dirty.Repairing() {
		p.ended = s.sched.Now()
		s.lastCompletePass.Store(p)
	}
}

// Pending reports whether replicas may lack writes that only a repair by this node will deliver. A
// busy cluster always has some dirty slots. They count only if no pass has succeeded recently, or
// since a peer last changed its liveness or delegated a range.
func (s *Repairer) Pending() bool {
	last := s.lastCompletePass.Load()
	switch {
	case s.opts.Dirty.Count() == 0:
		return false
	case last == nil, last.delegations != s.delegations.Load(), s.sched.Now().Sub(last.ended) > 2*maxRepairRetryTicks*tick:
		return true
	}
	return slices.ContainsFunc(s.opts.Gossip.Members(), func(p core.Peer) bool { return p.Since.After(last.began) })
}

// tryRebuild repairs the dirty ranges that this node owns, and ends the rebuild if that succeeds.
// Other ranges have to wait, because the node serves no reads in the meantime.
func (s *Repairer) tryRebuild(ctx context.Context, mode recovery.Rebuild) {
	if mode == recovery.RebuildFromAll && !(s.epochPropagated() && s.canRebuildRecords(ctx, recovery.Complete)) {
		return
	}
	rebuilt, _ := s.repairDirty(ctx, s.rangesToRebuild(), mode)
	if rebuilt && s.registersFollowRecords() && s.state().CanAccept() {
		_ = s.finishRegisters(ctx) // after the rebuild, restoreRegisters retries and reports a failure
	}
	// The last complete owner of a range may have lost its store in the meantime.
	if !rebuilt || (mode == recovery.RebuildFromAll && !s.canRebuildRecords(ctx, recovery.Lost)) {
		return
	}
	err := s.opts.Dirty.MarkRange(s.dirtyAfterRebuild(mode)...)
	if err == nil {
		err = s.opts.Recovery.SetRebuild(recovery.RebuildNone)
	}
	s.logError("failed to record the end of the rebuild", err)
	if err == nil {
		s.opts.Logger.Info("rebuild complete: the node has copied the records of the other replicas and now serves reads")
	}
}

func (s *Repairer) rangesToRebuild() []ring.Span {
	s.caughtUpMu.Lock()
	defer s.caughtUpMu.Unlock()
	return damage.Tokens(s.ownedRanges()).Without(s.caughtUp)
}

func (s *Repairer) markCaughtUp(r ring.Span) {
	s.caughtUpMu.Lock()
	defer s.caughtUpMu.Unlock()
	s.caughtUp = s.caughtUp.With(r)
}

// defersDecisions reports whether a repair leaves spreadDecisions until after the rebuild. That
// step scans all registers, and a node that has restarted should serve reads again soon.
func (s *Repairer) defersDecisions(mode recovery.Rebuild) bool {
	return mode != recovery.RebuildNone && s.opts.Self.Incarnation > 1
}

// dirtyAfterRebuild returns the ranges that still need an ordinary repair after a rebuild.
func (s *Repairer) dirtyAfterRebuild(mode recovery.Rebuild) []ring.Span {
	switch {
	case !s.defersDecisions(mode):
		return nil
	case mode == recovery.RebuildFromAll && !mutants.Enabled(mutants.ForgetLostHints):
		return []ring.Span{wholeRing} // the lost store may have had hints and dirty marks for any range
	}
	return s.ownedRanges()
}

// repairDirty repairs the dirty slots that overlap the ascending ranges in within. rebuilt reports
// that the repairs of the node's own segments were sufficient for the rebuild mode. all reports
// that every owner took part in every repair.
func (s *Repairer) repairDirty(ctx context.Context, within []ring.Span, mode recovery.Rebuild) (rebuilt, all bool) {
	chunks, concurrency, progress := s.dirtyChunks(within), 1, func(float64, int64) {}
	if mode != recovery.RebuildNone {
		meter := s.opts.Meters.Start("rebuild", damage.Tokens(chunks).Share())
		defer meter.Stop()
		concurrency, progress = transfer.Concurrency, meter.Add
	}
	rebuilds := &rebuildSurvey{Repairer: s, known: recovery.Survey{}}
	var incomplete, anyLeft atomic.Bool
	var limits *antientropy.Limits
	repair := func(r ring.Span) {
		s.opts.Dirty.BeginRepair(r)
		left, own, bytes := s.repairRange(ctx, r, mode, rebuilds, limits)
		s.logError("failed to record the result of a repair", s.endRepair(r, left))
		if len(left) > 0 {
			anyLeft.Store(true)
		}
		if own && mode == recovery.RebuildFromLive {
			s.markCaughtUp(r)
		}
		if own {
			progress(r.Share(), bytes)
		} else {
			incomplete.Store(true)
		}
	}
	if mode == recovery.RebuildNone {
		limits = antientropy.NewLimits(s.sched)
		var narrow []ring.Span
		narrow, chunks = splitByWidth(chunks)
		s.forEachRange(ctx, narrow, narrowConcurrency, s.limitWhileBusy(ctx, repair))
	}
	s.forEachRange(ctx, chunks, concurrency, repair)
	finished := ctx.Err() == nil
	var failure error
	if last := s.passFailure.Swap(nil); last != nil {
		failure = *last
	}
	s.opts.Stalls.Observe("the repair of a range", failure)
	return finished && !incomplete.Load(), finished && !anyLeft.Load()
}

func splitByWidth(ranges []ring.Span) (narrow, wide []ring.Span) {
	for _, r := range ranges {
		if r.Last-r.First < narrowTokens {
			narrow = append(narrow, r)
		} else {
			wide = append(wide, r)
		}
	}
	return narrow, wide
}

// limitWhileBusy wraps repair. Of the calls that start while the node serves clients, at most
// transfer.Concurrency run at once. Each call checks the load, because a pass can take minutes.
func (s *Repairer) limitWhileBusy(ctx context.Context, repair func(ring.Span)) func(ring.Span) {
	permits := sched.NewSemaphore(s.sched, transfer.Concurrency)
	return func(r ring.Span) {
		if isBusy := s.opts.Copies.Busy; isBusy != nil && isBusy() {
			if permits.Acquire(ctx) != nil {
				return // the range stays dirty
			}
			defer permits.Release()
		}
		repair(r)
	}
}

// forEachRange calls repair for ascending ranges until ctx is done. It works on up to concurrency
// chunks at once.
func (s *Repairer) forEachRange(ctx context.Context, ranges []ring.Span, concurrency int, repair func(ring.Span)) {
	g, _ := sched.NewGroup(ctx, s.sched, concurrency)
	for _, group := range ring.GroupByChunk(ranges, func(r ring.Span) uint64 { return r.First }) {
		g.Go(func() error {
			s.prefetch(ctx, group)
			for i := 0; i < len(group) && ctx.Err() == nil; i++ {
				repair(group[i])
			}
			return ctx.Err()
		})
	}
	_ = g.Wait() // fails only if ctx is done
}

func (s *Repairer) noteFailure(err error) {
	s.opts.Logger.Info("could not repair a dirty range; will retry", "error", err)
	s.passFailure.Store(&err)
}

// dirtyChunks returns the dirty slots that overlap the ascending ranges in within.
func (s *Repairer) dirtyChunks(within []ring.Span) (chunks []ring.Span) {
	var slots slotList
	for _, r := range within {
		slots.add(r.First, r.Last)
	}
	for _, rest := range slots {
		for more := true; more; {
			r, ok := s.opts.Dirty.Next(rest.First)
			if !ok || r.First > rest.Last {
				break
			}
			r.Last = min(r.Last, rest.Last)
			chunks = slices.AppendSeq(chunks, r.Chunks())
			rest.First, more = r.Last+1, r.Last < rest.Last
		}
	}
	return chunks
}

// endRepair ends the repair of r, and leaves only the slots in left dirty. A long range of a large
// cluster always has some owner that is down, so it would never become clean as a whole.
func (s *Repairer) endRepair(r ring.Span, left slotList) (err error) {
	if len(left) == 1 && left[0] == r {
		return s.opts.Dirty.EndRepair(false, r)
	}
	if len(left) > 0 {
		err = s.opts.Dirty.MarkRange(left...)
	}
	return errors.Join(err, s.opts.Dirty.EndRepair(err == nil, r))
}

// slotList is an ascending list of ranges that consist of whole slots of the dirty set.
type slotList []ring.Span

// add appends the slots of the tokens from first to last.
func (l *slotList) add(first, last uint64) {
	r := ring.Span{First: antientropy.SlotOf(first).First, Last: antientropy.SlotOf(last).Last}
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
func (s *Repairer) epochPropagated() bool {
	t, gossiped := s.opts.Cluster.Topology(), map[uint64]uint64{}
	for _, p := range s.opts.Gossip.Members() {
		gossiped[p.Node] = p.State.Epoch
	}
	own := s.placement().SegmentsOf(s.opts.Self.ID)
	return !slices.ContainsFunc(s.otherNodes(t), func(id uint64) bool {
		epoch := gossiped[id]
		switch c := t.Change; {
		case epoch >= t.Epoch, c != nil && slices.Contains(c.Dead, id):
			return false
		case s.opts.Gossip.Liveness(id) != core.Down:
			return true
		}
		return epoch < s.firstEpoch && slices.ContainsFunc(own, func(g ring.Segment) bool { return slices.Contains(g.Nodes, id) })
	})
}

// MarkOwnedDirty marks every range that this node owns as dirty.
func (s *Repairer) MarkOwnedDirty() error {
	if s.opts.Self.Incarnation == 1 { // no write that this node has acknowledged can be in flight
		return s.opts.Dirty.MarkRange(s.ownedRanges()...)
	}
	return s.opts.Dirty.MarkRecent(s.ownedRanges()...)
}

// ownedRanges returns the ranges that this node owns.
func (s *Repairer) ownedRanges() (list []ring.Span) {
	var next ring.Token // the first token after the previous segment
	for i, g := range s.placement().SegmentsOf(s.opts.Self.ID) {
		if i > 0 && g.First == next {
			list[len(list)-1].Last = g.Last.Hi
		} else {
			list = append(list, g.Span())
		}
		next = g.Last.Next()
	}
	return list
}

// placement returns the current view without pinning it. During a topology change, its segments
// list both the old and the new owners.
func (s *Repairer) placement() *ring.View {
	v, release := s.opts.Rebalancer.View()
	release()
	return v
}

// repairRange synchronizes the owners of r. It skips a segment that has an owner down. The
// exception is a segment of this node during RebuildFromLive, which needs just one other owner.
// It postpones a segment with an oversized key, so the caller must call Dirty.BeginRepair first.
//
// left has the slots in which not every owner took part. own reports that the segments from which
// this node serves reads were repaired well enough for the rebuild mode. bytes is the size of the
// repaired data.
func (s *Repairer) repairRange(
	ctx context.Context, r ring.Span, mode recovery.Rebuild, rebuilds *rebuildSurvey, limits *antientropy.Limits,
) (left slotList, own bool, bytes int64) {
	v, release := s.opts.Rebalancer.View() // records must not move under an outdated topology
	defer release()
	own = true
	for _, segment := range ring.Overlapping(v.Segments(), r.First, r.Last) {
		first := max(r.First, segment.First.Hi)
		last := min(r.Last, segment.Last.Hi)
		if s.precedesVerify(v) {
			segment.Nodes = v.ReadRing().IDs(segment.First)
		}
		owners := segment.Nodes
		if mode != recovery.RebuildNone && !v.Steady() { // a rebuild does not wait for the other ring
			owners = s.remaining(v.ReadRing().IDs(segment.First))
		}
		mine := slices.Contains(owners, s.opts.Self.ID)
		nodes := slices.DeleteFunc(slices.Clone(owners), func(id uint64) bool { return s.opts.Gossip.Liveness(id) == core.Down })
		if len(nodes) != len(segment.Nodes) {
			left.add(first, last)
		}
		if len(nodes) < len(owners) && !(mine && mode == recovery.RebuildFromLive && len(nodes) > 1) {
			own = own && !mine
			continue
		}
		if len(nodes) == 0 { // a forced recovery is removing all owners
			continue
		}
		if mode == recovery.RebuildNone && rebuilds.includesAny(ctx, nodes) {
			left.add(first, last)
			continue
		}
		report, err := s.exchange(ctx, nodes, first, last, mode, limits)
		bytes += report.RangeBytes
		if len(report.Skipped) > 0 {
			left.add(first, last)
		}
		if err != nil {
			s.noteFailure(err)
			if errors.Is(err, core.ErrDamaged) && mode == recovery.RebuildNone {
				for _, span := range s.repairAroundDamage(ctx, nodes, ring.Span{First: first, Last: last}, limits) {
					left.add(span.First, span.Last)
				}
				continue
			}
			left.add(first, last)
			if errors.Is(err, core.ErrDamaged) && mine {
				err = s.rebuildAroundDamage(ctx, nodes, first, last, mode)
			}
			if (err != nil && mine) || mode == recovery.RebuildNone {
				left.add(last, r.Last)
				return left, false, bytes
			}
			continue
		}
		if s.defersDecisions(mode) {
			continue
		}
		if err := s.spreadDecisions(ctx, nodes, first, last, limits); errors.Is(err, linear.ErrTooLarge) {
			s.opts.Dirty.Postpone(ring.Span{First: first, Last: last})
		} else if err != nil {
			s.noteFailure(err)
			left.add(first, last)
		}
	}
	return left, own, bytes
}

// exchange repairs a token range across nodes, within the rate limit that all repairs share. A
// rebuild needs disk space only on this node.
func (s *Repairer) exchange(
	ctx context.Context, nodes []uint64, first, last uint64, mode recovery.Rebuild, limits *antientropy.Limits,
) (antientropy.Report, error) {
	o := antientropy.Options{Throttle: s.opts.Copies.Throttle, Limits: limits, Scheduler: s.sched}
	if mode != recovery.RebuildNone {
		o.Local = s.local()
		o.MaySkip = slices.DeleteFunc(slices.Clone(nodes), func(id uint64) bool { return id == s.opts.Self.ID })
	}
	return antientropy.Exchange(ctx, s.opts.Transport, nodes, first, last, o)
}
