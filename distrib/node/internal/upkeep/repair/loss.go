package repair

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"strings"

	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
	"github.com/cambiumdb/cambium/distrib/node/internal/local/recovery"
	"github.com/cambiumdb/cambium/distrib/node/internal/local/replica"
	"github.com/cambiumdb/cambium/distrib/node/internal/upkeep/topology"
)

// Overview of data loss
//
// An empty replica cannot tell a range that has no keys from one whose keys are gone, and neither
// can a node that copies from it. A rebuild therefore surveys the state of the other owners:
//
//  1. A node that starts without the store of its earlier incarnations durably records the loss. It
//     reports recovery.Lost until its rebuild is complete.
//  2. A rebuild ends only if recovery.Assess allows that for all of the node's ranges. Otherwise
//     the node serves no reads, or does not vote in Paxos, and logs an error with the remedy.
//  3. A forced recovery raises the fencing versions of all keys, and then asks each such node to
//     accept its loss. The node salvages its old copy, if it has one, and from then on reports
//     recovery.Accepted. The rebuilds continue with whatever is left, unless another owner loses
//     its store before they end.

// ownSegments returns the segments from which this node serves reads.
func (s *Repairer) ownSegments() []ring.Segment {
	return s.placement().ReadRing().SegmentsOf(s.opts.Self.ID)
}

func (s *Repairer) remaining(owners []uint64) []uint64 {
	return topology.Remaining(s.opts.Cluster.Topology(), owners)
}

// surveyOwners surveys the remaining owners of the given segments.
func (s *Repairer) surveyOwners(ctx context.Context, segments []ring.Segment) recovery.Survey {
	return s.opts.Recoverer.Survey(ctx, s.ownersOf(segments))
}

// ownersOf returns the remaining owners of the given segments, in ascending order.
func (s *Repairer) ownersOf(segments []ring.Segment) (nodes []uint64) {
	for _, g := range segments {
		nodes = append(nodes, g.Nodes...)
	}
	slices.Sort(nodes)
	return s.remaining(slices.Compact(nodes))
}

// canRebuildRecords reports whether each of this node's ranges has an owner with its records. It
// counts an owner that does not answer as assume.
func (s *Repairer) canRebuildRecords(ctx context.Context, assume recovery.Holding) bool {
	segments := s.ownSegments()
	y := s.surveyOwners(ctx, segments)
	return !slices.ContainsFunc(segments, func(g ring.Segment) bool { return y.Damage(s.remaining(g.Nodes), assume) == recovery.AllLost })
}

// AwaitedOwners names the nodes that are down and that the rebuild needs, or returns "". The result
// is that of the rebuild's latest attempt.
func (s *Repairer) AwaitedOwners() string {
	names, _ := s.awaited.Load().(string)
	return names
}

// updateAwaitedOwners computes the result of AwaitedOwners, and logs a change.
func (s *Repairer) updateAwaitedOwners() {
	var down []string
	if s.state().Holding() != recovery.Complete {
		for _, id := range s.ownersOf(s.ownSegments()) {
			if s.opts.Gossip.Liveness(id) == core.Down {
				down = append(down, s.opts.Cluster.NameOf(id))
			}
		}
	}
	names := strings.Join(down, ", ")
	if s.awaited.Swap(names) != names && names != "" {
		s.opts.Logger.Warn("the rebuild is waiting for "+names+"; start the nodes that are down, "+
			"or run kvctl cluster recover --lost NODE for one that is gone for good", "dropped_tail", s.state().Holding() == recovery.Unverified)
	}
}

// CanRemoveDead returns an error if the rebuild of any node needs one of the dead nodes. A change
// that removes them would wait for that rebuild forever.
func (s *Repairer) CanRemoveDead(ctx context.Context, dead []uint64) error {
	for _, gone := range dead {
		segments := s.placement().ReadRing().SegmentsOf(gone)
		y := s.opts.Recoverer.Survey(ctx, slices.DeleteFunc(s.ownersOf(segments), func(id uint64) bool { return slices.Contains(dead, id) }))
		for _, g := range segments {
			if id, found := blockedOwner(g.Nodes, y); found {
				return fmt.Errorf("acknowledged writes could be lost, because %s is still rebuilding from %s: "+
					"start %[2]s, or run kvctl cluster recover --lost %[2]s if it is gone for good", s.opts.Cluster.NameOf(id), s.opts.Cluster.NameOf(gone))
			}
		}
	}
	return nil
}

// blockedOwner returns an owner whose rebuild cannot finish without the owners that y omits. The
// records need all owners, and the registers need enough complete ones.
func blockedOwner(owners []uint64, y recovery.Survey) (id uint64, found bool) {
	for _, id := range owners {
		o := y[id]
		if o.Err == nil && (o.Records != recovery.Complete || (o.Registers != recovery.Complete && !intersectsMajorities(owners, len(owners), y))) {
			return id, true
		}
	}
	return 0, false
}

// LostRanges returns the number of ranges that this node cannot rebuild until an operator accepts a
// loss of data.
func (s *Repairer) LostRanges() int { return int(s.lostRanges.Load()) }

// checkLoss carries out step 2 or step 3 of the overview, if the node has lost its store. A node
// that has dropped a tail can be blocked in step 2 too, but has no loss to accept.
func (s *Repairer) checkLoss(ctx context.Context) {
	state, stuck := s.state(), 0
	if h := state.Holding(); h != recovery.Lost && h != recovery.Unverified {
		s.lostRanges.Store(0)
		return
	}
	segments := s.ownSegments()
	y := s.surveyOwners(ctx, segments)
	if state.Loss != nil && s.opts.Recoverer.LossAccepted() {
		err := s.acceptLoss(ctx, state.Loss, segments, y)
		if ctx.Err() == nil {
			s.logError("failed to continue after the forced recovery; will retry", err)
		}
		return
	}
	if c := s.opts.Cluster.Topology().Change; c != nil && (state.Loss != nil || !c.Forced) {
		for _, id := range c.Dead {
			if c.Forced || y[id].Err != nil {
				y[id] = recovery.LostOwner()
			}
		}
	}
	for _, g := range segments {
		if y.Damage(g.Nodes, recovery.Complete) != recovery.Intact {
			stuck++
		}
	}
	if before := s.lostRanges.Swap(int64(stuck)); stuck > int(before) {
		s.opts.Logger.Error("this node refuses to finish its rebuild, because too few replicas of some ranges still have all their data; "+
			"continue with the data that is left with kvctl cluster recover, or restore a backup into a new cluster with kvctl backup restore",
			"ranges", stuck, "owned_ranges", len(segments))
	}
}

// acceptLoss salvages the ranges that no owner has, and then records the acceptance.
func (s *Repairer) acceptLoss(ctx context.Context, loss *recovery.Loss, segments []ring.Segment, y recovery.Survey) error {
	var gone []ring.Segment
	for _, g := range segments {
		switch owners := s.remaining(g.Nodes); {
		case y.Damage(owners, recovery.Complete) == recovery.AllLost:
			gone = append(gone, g)
		case y.Damage(owners, recovery.Lost) == recovery.AllLost:
			return errors.New("an owner that may have the data does not answer")
		}
	}
	if loss.StaleIncarnation != 0 && len(gone) > 0 {
		if err := s.salvage(ctx, loss.StaleIncarnation, gone); err != nil {
			return fmt.Errorf("read the old copy %s/data.aside-%d (move it away to continue without it): %w", s.opts.Dir, loss.StaleIncarnation, err)
		}
	}
	// The owners have to exchange their data again, because the others may have salvaged some too.
	if err := s.opts.Dirty.MarkRange(s.ownedRanges()...); err != nil {
		return err
	}
	if err := s.opts.Recovery.AcceptLoss(); err != nil { // also syncs the salvaged data
		return err
	}
	s.opts.Logger.Warn("forced recovery: rebuilding from the data that is left", "ranges_without_replica", len(gone))
	return nil
}

// salvage copies segments from the old copy that the node moved aside, if that still exists. The
// copy may bring back deleted values, but the alternative is to have no values at all.
func (s *Repairer) salvage(ctx context.Context, incarnation uint64, segments []ring.Segment) (err error) {
	store, err := s.opts.OpenStaleStore(incarnation)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, store.Close()) }()
	old := s.salvageReplica(store)
	for _, g := range segments {
		for _, content := range []core.Content{core.ListRecords, core.ListRegisters} {
			q := core.KeysRequest{First: g.First.Hi, Last: g.Last.Hi, Content: content, Limit: healPageKeys, Bytes: healPageBytes}
			if err := s.copyLocal(ctx, old, q); err != nil {
				return err
			}
		}
	}
	return nil
}

// copyLocal adds the records or registers that q selects in another store to the node's replica.
func (s *Repairer) copyLocal(ctx context.Context, from *replica.Replica, q core.KeysRequest) error {
	for entries, err := range core.Pages(q, from.Keys) {
		switch {
		case err != nil:
		case q.Content == core.ListRegisters:
			err = s.opts.Data.Copier.AdoptPage(entries)
		default:
			_, err = s.opts.Data.Copier.MergePage(entries)
		}
		if err = cmp.Or(err, ctx.Err()); err != nil {
			return err
		}
	}
	return nil
}
