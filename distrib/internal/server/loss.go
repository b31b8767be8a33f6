package server

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"slices"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/antientropy"
	"github.com/cambiumdb/cambium/distrib/internal/core"
	"github.com/cambiumdb/cambium/distrib/internal/damage"
	"github.com/cambiumdb/cambium/distrib/internal/recovery"
	"github.com/cambiumdb/cambium/distrib/internal/replica"
	"github.com/cambiumdb/cambium/distrib/internal/ring"
	"github.com/cambiumdb/cambium/distrib/internal/sched"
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

// ownerState is a node's answer to a survey.
type ownerState struct {
	records, registers recovery.Holding
	corrupt            damage.Tokens // see corruptTokens
	epoch, oldestEpoch uint64
	recovering         bool
	err                error // why the node did not answer
}

// apiHoldings translates from api.Holding.
var apiHoldings = []recovery.Holding{
	api.Holding_HOLDING_COMPLETE: recovery.Complete, api.Holding_HOLDING_PARTIAL: recovery.Partial,
	api.Holding_HOLDING_LOST: recovery.Lost, api.Holding_HOLDING_ACCEPTED: recovery.Accepted,
}

func holdingToAPI(h recovery.Holding) api.Holding { return api.Holding(slices.Index(apiHoldings, h)) }

func holdingFromAPI(h api.Holding) recovery.Holding {
	if h < 0 || int(h) >= len(apiHoldings) {
		return recovery.Unknown
	}
	return apiHoldings[h]
}

// survey holds the states of some nodes, by ID.
type survey map[uint64]ownerState

// holdings returns the holdings of the given nodes. One that was not surveyed is recovery.Unknown.
func (y survey) holdings(nodes []uint64) (records, registers []recovery.Holding) {
	for _, id := range nodes {
		o, ok := y[id]
		if !ok {
			o.records, o.registers = recovery.Unknown, recovery.Unknown
		}
		records, registers = append(records, o.records), append(registers, o.registers)
	}
	return records, registers
}

// damage returns the worse of the damage to the records and to the registers of a range.
func (y survey) damage(owners []uint64, assume recovery.Holding) recovery.Damage {
	records, registers := y.holdings(owners)
	if recovery.Assess(records, assume) == recovery.AllLost {
		return recovery.AllLost
	}
	return min(recovery.Assess(registers, assume), recovery.MajorityLost)
}

// recordLoss carries out step 1 of the overview during startup.
func (s *Server) recordLoss() error {
	if !s.Decision.Lost {
		s.loss.Store(s.stored.Loss)
		return nil
	}
	loss := &recovery.Loss{}
	if s.Decision.MoveAside {
		loss.StaleIncarnation = s.stored.Incarnation
	}
	s.loss.Store(loss)
	return recovery.MarkLoss(s.Store(), loss)
}

// ownHoldings returns the holdings of this node.
func (s *Server) ownHoldings() (records, registers recovery.Holding) {
	rebuild, restoring, loss := s.stored.Rebuild, s.stored.Rebuild == recovery.RebuildFromAll, s.stored.Loss
	if s.started.Load() {
		rebuild, restoring, loss = s.RebuildState(), s.Registers.RejoinEpoch() != 0, s.loss.Load()
	}
	incomplete := recovery.Lost
	if loss == nil {
		incomplete = recovery.Partial
	} else if loss.Accepted {
		incomplete = recovery.Accepted
	}
	if rebuild == recovery.RebuildFromAll {
		records = incomplete
	}
	if restoring {
		registers = incomplete
	}
	return records, registers
}

// corruptTokens returns the tokens that this node's replica refuses because of corruption. That is
// all of them until a quarantine has bounded the damage.
func (s *Server) corruptTokens() damage.Tokens {
	store := s.store.Load()
	if store == nil { // a stale store is being replaced
		return nil
	}
	g := (*store).(*damage.Guard)
	if g.Found() {
		return damage.Tokens{damage.Span(wholeRing)}
	}
	lost := g.Lost()
	return lost.Tokens()
}

// survey queries the given nodes concurrently. Each other node in acceptLoss accepts its loss, if
// it has this node's epoch.
func (s *Server) survey(ctx context.Context, nodes []uint64, acceptLoss ...uint64) survey {
	ctx, cancel := s.sched.WithTimeout(ctx, 2*tick)
	defer cancel()
	v, states := s.View(), make([]ownerState, len(nodes))
	var all sched.WaitGroup
	for i, id := range nodes {
		all.Go(s.sched, func() { states[i] = s.queryOwner(ctx, v, id, slices.Contains(acceptLoss, id)) })
	}
	all.Wait(s.sched)
	y := survey{}
	for i, id := range nodes {
		y[id] = states[i]
	}
	return y
}

func (s *Server) queryOwner(ctx context.Context, v *View, id uint64, acceptLoss bool) (o ownerState) {
	if id == s.Self().ID {
		o.records, o.registers = s.ownHoldings()
		o.corrupt = s.corruptTokens()
		o.epoch, o.oldestEpoch = v.Topology.Epoch, v.Topology.Epoch
		if s.started.Load() {
			o.oldestEpoch = s.OldestEpoch()
		}
		return o
	}
	r, err := s.QueryStage(ctx, v.Members[id], &api.StageRequest{ClusterId: v.Topology.ClusterID, Epoch: v.Topology.Epoch, AcceptLoss: acceptLoss})
	if err != nil {
		return ownerState{records: recovery.Unknown, registers: recovery.Unknown, err: fmt.Errorf("query node %s: %w", v.NameOf(id), err)}
	}
	o = ownerState{
		records: holdingFromAPI(r.Records), registers: holdingFromAPI(r.Registers),
		epoch: r.Epoch, oldestEpoch: r.OldestEpoch, recovering: r.Recovering,
	}
	for _, span := range r.Corrupt {
		o.corrupt = append(o.corrupt, damage.Span{First: span.First, Last: span.Last})
	}
	return o
}

// ownSegments returns the segments from which this node serves reads.
func (s *Server) ownSegments() []ring.Segment { return s.ReadRing().SegmentsOf(s.Self().ID) }

// remaining returns the owners that no forced recovery is removing.
func (s *Server) remaining(owners []uint64) []uint64 {
	c := s.View().Topology.Change
	if c == nil || !c.Forced {
		return owners
	}
	return slices.DeleteFunc(slices.Clone(owners), func(id uint64) bool { return slices.Contains(c.Dead, id) })
}

// surveyOwners surveys the remaining owners of the given segments.
func (s *Server) surveyOwners(ctx context.Context, segments []ring.Segment) survey {
	var nodes []uint64
	for _, g := range segments {
		nodes = append(nodes, g.Nodes...)
	}
	slices.Sort(nodes)
	return s.survey(ctx, s.remaining(slices.Compact(nodes)))
}

// canRebuildRecords reports whether each of this node's ranges has an owner with its records. It
// counts an owner that does not answer as assume.
func (s *Server) canRebuildRecords(ctx context.Context, assume recovery.Holding) bool {
	segments := s.ownSegments()
	y := s.surveyOwners(ctx, segments)
	return !slices.ContainsFunc(segments, func(g ring.Segment) bool { return y.damage(s.remaining(g.Nodes), assume) == recovery.AllLost })
}

// LostRanges returns the number of ranges that this node cannot rebuild until an operator accepts a
// loss of data.
func (s *Server) LostRanges() int { return int(s.lostRanges.Load()) }

// checkLoss carries out step 2 or step 3 of the overview, if the node has lost its store.
func (s *Server) checkLoss(ctx context.Context) {
	loss, stuck := s.loss.Load(), 0
	if records, registers := s.ownHoldings(); max(records, registers) != recovery.Lost {
		s.lostRanges.Store(0)
		return
	}
	segments := s.ownSegments()
	y := s.surveyOwners(ctx, segments)
	if s.lossAccepted.Load() {
		err := s.acceptLoss(ctx, loss, segments, y)
		if ctx.Err() == nil {
			s.logError("failed to continue after the forced recovery; will retry", err)
		}
		return
	}
	if c := s.View().Topology.Change; c != nil {
		for _, id := range c.Dead {
			if c.Forced || y[id].err != nil {
				y[id] = lostOwner
			}
		}
	}
	for _, g := range segments {
		if y.damage(g.Nodes, recovery.Complete) != recovery.Intact {
			stuck++
		}
	}
	if before := s.lostRanges.Swap(int64(stuck)); stuck > int(before) {
		s.opts.Logger.Error("this node has lost its data and refuses to finish its rebuild, because too few replicas of some ranges still have theirs; "+
			"continue with the data that is left with kvctl cluster recover, or restore a backup into a new cluster with kvctl backup restore",
			"ranges", stuck, "owned_ranges", len(segments))
	}
}

// acceptLoss salvages the ranges that no owner has, and then records the acceptance.
func (s *Server) acceptLoss(ctx context.Context, loss *recovery.Loss, segments []ring.Segment, y survey) error {
	var gone []ring.Segment
	for _, g := range segments {
		switch owners := s.remaining(g.Nodes); {
		case y.damage(owners, recovery.Complete) == recovery.AllLost:
			gone = append(gone, g)
		case y.damage(owners, recovery.Lost) == recovery.AllLost:
			return errors.New("an owner that may have the data does not answer")
		}
	}
	if loss.StaleIncarnation != 0 && len(gone) > 0 {
		if err := s.salvage(ctx, loss.StaleIncarnation, gone); err != nil {
			return fmt.Errorf("read the old copy %s/data.aside-%d (move it away to continue without it): %w", s.opts.Dir, loss.StaleIncarnation, err)
		}
	}
	// The owners have to exchange their data again, because the others may have salvaged some too.
	if err := s.Dirty.MarkRange(s.ownedRanges(true)...); err != nil {
		return err
	}
	accepted := &recovery.Loss{Accepted: true}
	if err := recovery.MarkLoss(s.Store(), accepted); err != nil { // also syncs the salvaged data
		return err
	}
	s.loss.Store(accepted)
	s.opts.Logger.Warn("forced recovery: rebuilding from the data that is left", "ranges_without_replica", len(gone))
	return nil
}

// salvage copies segments from the old copy that the node moved aside, if that still exists. The
// copy may bring back deleted values, but the alternative is to have no values at all.
func (s *Server) salvage(ctx context.Context, incarnation uint64, segments []ring.Segment) (err error) {
	store, err := s.opts.OpenStaleStore(incarnation)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, store.Close()) }()
	old := replica.New(replica.Options{Store: store, Prefix: core.DataPrefix(), Node: s.Self().ID})
	for _, g := range segments {
		err := old.Scan(g.First.Hi, g.Last.Hi, func(key []byte, _ core.Head) error {
			record, err := old.Read(key)
			if err == nil {
				_, err = s.Data.Merge(bytes.Clone(key), record, core.SyncLater)
			}
			return errors.Join(err, ctx.Err())
		})
		if err == nil {
			err = antientropy.CopyRegisters(ctx, localKeys{from: old}, 0, g.First.Hi, g.Last.Hi, nil, s.adoptRegister)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// localKeys is a transport that can only list the keys of a local replica.
type localKeys struct {
	core.Transport
	from *replica.Replica
}

func (l localKeys) Keys(_ context.Context, _ uint64, r *core.KeysRequest) ([]core.KeyDots, error) {
	return l.from.Keys(r)
}
