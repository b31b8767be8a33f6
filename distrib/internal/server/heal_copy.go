package server

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"

	"github.com/cambiumdb/cambium/distrib/internal/antientropy"
	"github.com/cambiumdb/cambium/distrib/internal/core"
	"github.com/cambiumdb/cambium/distrib/internal/damage"
	"github.com/cambiumdb/cambium/distrib/internal/recovery"
	"github.com/cambiumdb/cambium/distrib/internal/replica"
	"github.com/cambiumdb/cambium/distrib/internal/ring"
	"github.com/cambiumdb/cambium/distrib/internal/topology"
)

// The limits on one page of a healed range: the number of keys, and the bytes of keys and values.
const healPageKeys, healPageBytes = 2048, 1 << 20

var errTooFewReplicas = errors.New("too few healthy replicas to restore a corrupt range")

// healRanges performs steps 3 to 5 of healing. It attempts every range, and returns the first
// error.
func (s *Server) healRanges(ctx context.Context, acceptLoss bool) (failed error) {
	g := s.guard()
	if g.Suspended() {
		return errors.New("the store is closed, because its corrupt files could not be quarantined: see the log")
	}
	fenced, err := s.fenceLostState(ctx)
	if err != nil {
		return fmt.Errorf("%w: %w", errNotFenced, err)
	}
	if err := s.giveUpHintsAndMarkers(); err != nil {
		return err
	}
	raise := sync.OnceValue(func() error {
		return s.UpdateTopology(ctx, func(t *core.Topology) *core.Topology { return topology.RaiseVersions(t, s.versionTime(), 0) })
	})
	for _, space := range []core.Space{core.SpaceRegister, core.SpaceData} {
		for _, task := range s.repairTasks(true) {
			lost := g.Lost()
			if spans := lost.In(space).Within(damage.Span(task.tokens)); len(spans) > 0 && ctx.Err() == nil {
				r := rangeHealer{Server: s, space: space, spans: spans, fenced: fenced, acceptLoss: acceptLoss, raiseVersions: raise}
				failed = cmp.Or(failed, r.run(ctx))
			}
		}
	}
	return cmp.Or(ctx.Err(), failed)
}

// giveUpHintsAndMarkers handles the lost state of which no other node has a copy.
func (s *Server) giveUpHintsAndMarkers() (err error) {
	g := s.guard()
	lost := g.Lost()
	if !lost.Hints && !lost.Markers {
		return nil
	}
	if lost.Hints {
		err = s.Dirty.MarkAll()
	}
	if err == nil && lost.Markers {
		err = g.Unguarded().DeleteRange([]byte{byte(core.SpaceDead)}, []byte{byte(core.SpaceDead) + 1}, core.SyncLater)
	}
	if err != nil {
		return err
	}
	lost.Hints, lost.Markers = false, false
	return g.SetLost(lost)
}

// rangeHealer replaces the lost records or registers in a part of one ring segment.
type rangeHealer struct {
	*Server
	space      core.Space
	spans      damage.Tokens
	fenced     []uint64
	acceptLoss bool
	// raiseVersions puts all later fencing versions above those that the lost state may have had.
	raiseVersions func() error

	to      *replica.Rewriter
	sources []uint64 // the other owners
	need    int      // how many of them must supply each page
	lossy   bool     // fewer have supplied some page
}

func (r *rangeHealer) run(ctx context.Context) error {
	v, release := r.Rebalancer.View() // records must not move under an outdated topology
	defer release()
	g, bounds := r.guard(), damage.Span{First: r.spans[0].First, Last: r.spans[len(r.spans)-1].Last}
	lost := g.Lost()
	if r.space == core.SpaceData && slices.ContainsFunc(r.spans, func(s damage.Span) bool { return len(lost.Registers.Within(s)) > 0 }) {
		return errors.New("a corrupt range of records waits for its registers")
	}
	if err := r.chooseSources(v, bounds); err != nil {
		return err
	}
	r.to = r.Data.Rewriter(g.Unguarded(), r.space)
	for _, span := range r.spans {
		for first, done := span.First, false; !done; {
			last, err := r.copyPage(ctx, first, span.Last)
			if err != nil {
				return err
			}
			first, done = last+1, last == span.Last
		}
		if err := r.to.Finish(span.First, span.Last, lost.Records.Has); err != nil {
			return err
		}
	}
	if r.need > 0 {
		if err := r.Dirty.MarkRecent(antientropy.TokenRange(bounds)); err != nil {
			return err
		}
	}
	if r.lossy {
		if err := r.raiseVersions(); err != nil {
			return err
		}
		r.opts.Logger.Warn("accepted the loss of data in a corrupt range", "tokens", fmt.Sprintf("%016x to %016x", bounds.First, bounds.Last))
	}
	r.Data.DropCaches()
	*lost.In(r.space) = lost.In(r.space).Without(r.spans)
	return g.SetLost(lost)
}

// chooseSources sets sources and need. A range that the node does not own needs no copy.
func (r *rangeHealer) chooseSources(v *ring.View, bounds damage.Span) error {
	segments := ring.Overlapping(v.Segments(), bounds.First, bounds.Last)
	i := slices.IndexFunc(segments, func(s ring.Segment) bool { return s.First.Hi <= bounds.First && bounds.Last <= s.Last.Hi })
	if i < 0 {
		return errors.New("the topology changed while a corrupt range was being restored")
	}
	if self := r.Self().ID; slices.Contains(segments[i].Nodes, self) {
		owners := v.ReadRing().IDs(segments[i].First)
		r.sources = slices.DeleteFunc(slices.Clone(owners), func(id uint64) bool { return id == self })
		r.need = max(1, min(len(owners)-len(owners)/2, len(r.sources)))
	}
	return nil
}

// copyPage restores the tokens from first to end, which is at most last.
func (r *rangeHealer) copyPage(ctx context.Context, first, last uint64) (end uint64, err error) {
	q := core.KeysRequest{
		First: first, Last: last, Limit: healPageKeys, Bytes: healPageBytes, Complete: true,
		Records: r.space == core.SpaceData, Registers: r.space == core.SpaceRegister,
	}
	var entries []core.KeyDots
	end = last
	fetch := func(id uint64) error {
		list, err := r.background.Keys(ctx, id, new(q))
		if err != nil {
			return fmt.Errorf("copy a corrupt range from %s: %w", r.NameOf(id), err)
		}
		size := 0
		for _, k := range list {
			size += k.Bytes()
		}
		if q.Full(len(list), size) {
			end = min(end, ring.TokenOf(list[len(list)-1].Key).Hi)
		}
		entries = append(entries, list...)
		return nil
	}
	var causes []string
	var damaged []uint64
	var transient error
	healthy := 0
	for _, id := range r.sources {
		if !slices.Contains(r.fenced, id) {
			causes = append(causes, r.NameOf(id)+" is down")
		} else if err := fetch(id); errors.Is(err, core.ErrDamaged) {
			causes, damaged = append(causes, r.NameOf(id)+" has lost it too"), append(damaged, id)
		} else if err != nil {
			transient = err
		} else {
			healthy++
		}
	}
	switch {
	case healthy >= r.need:
		err = r.to.Discard(first, end)
	case transient != nil:
		err = transient
	case r.acceptLoss:
		// The other damaged replicas will take this node for a healthy source and discard their
		// copies, so it must first have everything that they can still read.
		q.Salvage = true
		for _, id := range damaged {
			if err := fetch(id); err != nil {
				return end, err
			}
		}
		r.lossy, err = true, r.to.Keep(first, end)
	default:
		err = fmt.Errorf("%w: it needs %d and has %d %v; bring them back, or run kvctl repair --accept-loss", errTooFewReplicas, r.need, healthy, causes)
	}
	for _, k := range entries {
		if err == nil && ring.TokenOf(k.Key).Hi <= end {
			err = r.to.Add(k)
		}
	}
	return end, err
}

// salvageKeys answers a node that accepts a loss, with the entries that this node can still read.
func (s *Server) salvageKeys(r *core.KeysRequest) (list []core.KeyDots, err error) {
	err = s.guard().ReadUnguarded(func(store damage.Store) error {
		list, err = replica.New(replica.Options{Store: store, Prefix: core.DataPrefix(), Node: s.Self().ID}).Keys(r)
		return err
	})
	return list, err
}

// rebuildAroundDamage performs a rebuild's repair of a range while one of the range's owners is
// damaged. It skips the tokens that this node has lost, because healing restores those. After a
// crash, it treats a damaged peer like one that is down.
func (s *Server) rebuildAroundDamage(ctx context.Context, nodes []uint64, first, last uint64, mode recovery.Rebuild) error {
	for _, span := range (damage.Tokens{{First: first, Last: last}}).Without(s.guard().Lost().Records) {
		for nodes := slices.Clone(nodes); ; {
			_, err := antientropy.Exchange(ctx, s.background, nodes, span.First, span.Last, antientropy.Options{Scheduler: s.sched})
			if err == nil {
				break
			}
			failed, ok := errors.AsType[*antientropy.NodeError](err)
			if !ok || !errors.Is(err, core.ErrDamaged) || failed.Node == s.Self().ID || mode != recovery.RebuildFromLive || len(nodes) < 3 {
				return err
			}
			nodes = slices.DeleteFunc(nodes, func(id uint64) bool { return id == failed.Node })
		}
	}
	return nil
}
