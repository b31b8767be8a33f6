package repair

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"

	"github.com/cambiumdb/cambium/distrib/internal/base/sched"
	"github.com/cambiumdb/cambium/distrib/internal/flow/transfer"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
	"github.com/cambiumdb/cambium/distrib/node/internal/local/damage"
	"github.com/cambiumdb/cambium/distrib/node/internal/local/recovery"
	"github.com/cambiumdb/cambium/distrib/node/internal/upkeep/antientropy"
	"github.com/cambiumdb/cambium/distrib/node/internal/upkeep/topology"
)

// restoreRegisters makes a node that is new, or may have lost state, a full Paxos acceptor for its
// keys. It retries until that succeeds or ctx is done. Package register explains why the procedure
// is safe.
func (s *Repairer) restoreRegisters(ctx context.Context) {
	lastErr := ""
	for wait := tick / 20; !s.state().HasRegisters(); wait = min(2*wait, tick) {
		err := s.tryRestoreRegisters(ctx)
		s.opts.Stalls.Observe("the copy of Paxos state", err)
		if err != nil && ctx.Err() == nil && err.Error() != lastErr { // do not repeat the same error
			lastErr = err.Error()
			s.opts.Logger.Info("Paxos registers are not copied yet; will retry", "error", err)
		}
		if s.state().HasRegisters() || sched.Sleep(ctx, s.sched, wait) != nil {
			return
		}
	}
}

// tryRestoreRegisters makes one attempt to rejoin and to copy all of the node's registers from the
// other replicas. It leaves the copy to tryRebuild if the records must arrive first.
func (s *Repairer) tryRestoreRegisters(ctx context.Context) error {
	if !s.state().CanAccept() {
		if err := s.rejoin(ctx); err != nil {
			return err
		}
	}
	if s.registersFollowRecords() {
		return nil
	}
	return s.finishRegisters(ctx)
}

// registersFollowRecords reports whether the copy of the registers must wait for that of the
// records, which brings most of them along. The node could not vote before then anyway.
func (s *Repairer) registersFollowRecords() bool {
	records, _ := s.state().Holdings()
	return isRebuildingEmpty(records)
}

// finishRegisters copies the registers of a node that has rejoined, unless it has them already.
func (s *Repairer) finishRegisters(ctx context.Context) error {
	if s.state().HasRegisters() {
		return nil
	}
	if err := s.copyRegisters(ctx); err != nil {
		return err
	}
	if err := s.opts.Data.Sync(); err != nil {
		return err
	}
	if err := s.opts.Recovery.MarkRestored(); err != nil {
		return err
	}
	s.opts.Logger.Info("the node is now a full Paxos acceptor for all its keys", "epoch", s.epoch())
	return nil
}

// rejoin records an epoch in which no proposer can have received a reply from the node's lost
// state. It starts a new epoch, unless the node has just joined the cluster, which started one.
func (s *Repairer) rejoin(ctx context.Context) (err error) {
	switch {
	case s.state().DroppedTail:
		err = s.opts.Cluster.UpdateTopology(ctx, func(t *core.Topology) *core.Topology { return topology.SkipVersions(t, s.opts.Recoverer.VersionTime()) })
	case !s.opts.JustJoined:
		err = s.startEpoch(ctx)
	}
	if err != nil {
		return err
	}
	return s.opts.Recovery.Rejoin(s.epoch())
}

// startEpoch starts a new topology epoch that changes nothing else.
func (s *Repairer) startEpoch(ctx context.Context) error {
	err := s.opts.Cluster.UpdateTopology(ctx, func(t *core.Topology) *core.Topology {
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
func (s *Repairer) copyRegisters(ctx context.Context) error {
	c, self := &s.registerCopy, s.opts.Self.ID
	if own := s.ownSegments(); len(c.left) == 0 || !slices.EqualFunc(c.segments, own, sameSegment) {
		c.segments, c.left = own, own
	}
	y := s.surveyOwners(ctx, c.left)
	for id, o := range y {
		if err := s.checkFenced(id, o, s.state().RejoinEpoch); err != nil && id != self {
			exclude(y, id, err)
		}
	}
	ready, waiting, failed := s.splitBySources(c.left, y)
	s.fetchRegisters(ctx, ready, y)
	for id, after := range s.surveyOwners(ctx, ready) {
		if before, ok := y[id]; ok && after.Registers > before.Registers {
			y[id] = after
		}
	}
	_, interrupted, err := s.splitBySources(ready, y)
	c.left = append(waiting, interrupted...)
	return cmp.Or(failed, err)
}

// exclude records that a node cannot supply its registers.
func exclude(y recovery.Survey, id uint64, err error) {
	y[id] = recovery.Owner{Registers: recovery.Unknown, Err: err}
}

// fetchRegisters adopts the registers of segments from the owners in y, and excludes from y those
// that fail.
func (s *Repairer) fetchRegisters(ctx context.Context, segments []ring.Segment, y recovery.Survey) {
	var spans []ring.Span
	for _, g := range segments {
		spans = append(spans, g.Span())
	}
	meter := s.opts.Meters.Start("registers", damage.Tokens(spans).Share())
	defer meter.Stop()
	copier := antientropy.RegisterCopier{
		Transport: s.opts.Transport, To: s.opts.Data, Throttle: s.opts.Copies.Throttle,
	}
	var failures sync.Map // errors by node ID
	group, _ := sched.NewGroup(ctx, s.sched, transfer.Concurrency)
	for i, g := range segments {
		for span := range spans[i].Chunks() {
			group.Go(func() error {
				bytes := 0
				for _, id := range g.Nodes {
					_, failed := failures.Load(id)
					if o, ok := y[id]; !ok || o.Err != nil || failed || id == s.opts.Self.ID {
						continue
					}
					n, err := s.copyRegistersAroundDamage(ctx, &copier, id, g.Nodes, span)
					if err != nil {
						failures.Store(id, err)
					}
					bytes = max(bytes, n)
				}
				meter.Add(span.Share(), int64(bytes))
				return nil
			})
		}
	}
	_ = group.Wait() // the errors are in failures
	for id, err := range failures.Range {
		exclude(y, id.(uint64), err.(error))
	}
}

// splitBySources separates the segments that pass checkRegisterSources from the others, and returns
// the first error.
func (s *Repairer) splitBySources(segments []ring.Segment, y recovery.Survey) (passed, failed []ring.Segment, first error) {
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
func (s *Repairer) checkRegisterSources(g ring.Segment, y recovery.Survey) error {
	owners := s.remaining(g.Nodes)
	var missing error
	for _, id := range owners {
		missing = errors.Join(missing, y[id].Err)
	}
	_, registers := y.Holdings(owners)
	// A forced recovery has not accepted this loss, so the owners that it removes count too.
	if slices.Contains(registers, recovery.Lost) {
		_, registers = y.Holdings(g.Nodes)
	}
	switch {
	case intersectsMajorities(owners, len(g.Nodes), y):
	case missing != nil:
		return missing
	case recovery.Assess(registers, recovery.Lost) != recovery.Intact:
		return errors.New("too few owners of a range have their Paxos state")
	}
	return nil
}

// intersectsMajorities reports whether every majority of a segment's replicas includes one of
// owners that has reported complete registers in y.
func intersectsMajorities(owners []uint64, replicas int, y recovery.Survey) bool {
	complete := 0
	for _, id := range owners {
		if o, surveyed := y[id]; surveyed && o.Registers == recovery.Complete {
			complete++
		}
	}
	return complete >= replicas-replicas/2
}

// checkFenced returns an error if a node with the state o may still be running operations from
// before this node's rejoin epoch.
func (s *Repairer) checkFenced(id uint64, o recovery.Owner, rejoin uint64) error {
	if o.Err == nil && o.OldestEpoch < rejoin {
		return fmt.Errorf("node %s still has in-flight operations from epoch %d, which precedes this node's rejoin epoch %d",
			s.opts.Cluster.NameOf(id), o.OldestEpoch, rejoin)
	}
	return o.Err
}
