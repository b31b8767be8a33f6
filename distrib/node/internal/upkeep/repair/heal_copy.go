package repair

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"

	"github.com/cambiumdb/cambium/distrib/internal/flow/transfer"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
	"github.com/cambiumdb/cambium/distrib/node/internal/local/damage"
	"github.com/cambiumdb/cambium/distrib/node/internal/local/replica"
	"github.com/cambiumdb/cambium/distrib/node/internal/upkeep/topology"
)

// The limits on one page of a healed range: the number of keys, and the bytes of keys and values.
const healPageKeys, healPageBytes = 2048, 1 << 20

// firstHealPageKeys keeps the first page small. A request has no upper bound within a partition, so
// a full page could extend far beyond a short span.
const firstHealPageKeys = 32

var errTooFewReplicas = errors.New("too few healthy replicas to restore a corrupt range")

// healRanges performs steps 3 to 5 of healing. It attempts every range, and returns the first
// error.
func (s *Repairer) healRanges(ctx context.Context, acceptLoss bool) (failed error) {
	g := s.opts.Store
	if g.Suspended() {
		return errors.New("the store is closed, because its corrupt files could not be quarantined: see the log")
	}
	if err := s.countHints(); err != nil {
		return err
	}
	fenced, err := s.fenceLostState(ctx)
	if err != nil {
		return fmt.Errorf("%w: %w", errNotFenced, err)
	}
	if err := s.giveUpHintsAndMarkers(); err != nil {
		return err
	}
	raise := sync.OnceValue(func() error {
		return s.opts.Cluster.UpdateTopology(ctx, func(t *core.Topology) *core.Topology {
			return topology.RaiseVersions(t, s.opts.Recoverer.VersionTime(), 0)
		})
	})
	for _, space := range []core.Space{core.SpaceRegister, core.SpaceData} {
		failed = cmp.Or(failed, s.healSpace(ctx, rangeHealer{Repairer: s, space: space, fenced: fenced, acceptLoss: acceptLoss, raiseVersions: raise}))
	}
	return cmp.Or(ctx.Err(), failed)
}

// healSpace heals the lost ranges of r.space, one repair task at a time. r is the template for the
// rangeHealer of each task.
func (s *Repairer) healSpace(ctx context.Context, r rangeHealer) (failed error) {
	lost := s.opts.Store.Lost()
	keys := *lost.In(r.space)
	r.meter = s.opts.Meters.Start("heal", keys.Tokens().Share())
	defer r.meter.Stop()
	for _, task := range s.repairTasks(true) {
		if r.spans = keys.Within(damage.Span{First: task.tokens.First, Last: task.tokens.Last}); len(r.spans) > 0 && ctx.Err() == nil {
			failed = cmp.Or(failed, r.run(ctx))
		}
	}
	return failed
}

// giveUpHintsAndMarkers handles the lost state of which no other node has a copy.
func (s *Repairer) giveUpHintsAndMarkers() (err error) {
	g := s.opts.Store
	lost := g.Lost()
	if !lost.Hints && !lost.Markers {
		return nil
	}
	if lost.Hints {
		err = s.opts.Dirty.MarkRange(lost.Unhinted()...)
	}
	if err == nil && lost.Markers {
		err = g.Unguarded().DeleteRange([]byte{byte(core.SpaceDead)}, []byte{byte(core.SpaceDead) + 1}, core.SyncLater)
	}
	if err != nil {
		return err
	}
	return g.SetLost(damage.Lost{Records: lost.Records, Registers: lost.Registers})
}

// rangeHealer replaces the lost records or registers in a part of one ring segment.
type rangeHealer struct {
	*Repairer
	space      core.Space
	spans      damage.Keys
	fenced     []uint64
	acceptLoss bool
	// raiseVersions puts all later fencing versions above those that the lost state may have had.
	raiseVersions func() error
	meter         *transfer.Meter

	to      *replica.Rewriter
	sources []uint64 // the other owners
	need    int      // how many of them must supply each page
	lossy   bool     // fewer have supplied some page
}

func (r rangeHealer) run(ctx context.Context) error {
	v, release := r.opts.Rebalancer.View() // records must not move under an outdated topology
	defer release()
	g := r.opts.Store
	bounds := ring.Span{First: r.spans[0].First, Last: r.spans[len(r.spans)-1].Last}
	lost := g.Lost()
	if r.space == core.SpaceData && slices.ContainsFunc(r.spans, func(s damage.Span) bool { return len(lost.Registers.Within(s)) > 0 }) {
		return errors.New("a corrupt range of records waits for its registers")
	}
	if err := r.chooseSources(v, bounds); err != nil {
		return err
	}
	r.to = r.opts.Data.Rewriter(g.Unguarded(), r.space, lost.Records)
	for _, span := range r.spans {
		if err := r.copySpan(ctx, span); err != nil {
			return err
		}
	}
	if r.need > 0 {
		if err := r.opts.Dirty.MarkRecent(r.spans.Tokens()...); err != nil {
			return err
		}
	}
	if r.lossy {
		if err := r.raiseVersions(); err != nil {
			return err
		}
		r.opts.Logger.Warn("accepted the loss of data in a corrupt range; transactions may be torn, even in intact ranges",
			"tokens", fmt.Sprintf("%016x to %016x", bounds.First, bounds.Last))
	}
	r.opts.Data.AwaitWrites()
	*lost.In(r.space) = lost.In(r.space).Without(r.spans)
	return g.SetLost(lost)
}

// chooseSources sets sources and need. A range that the node does not own needs no copy.
func (r *rangeHealer) chooseSources(v *ring.View, bounds ring.Span) error {
	segments := ring.Overlapping(v.Segments(), bounds.First, bounds.Last)
	i := slices.IndexFunc(segments, func(s ring.Segment) bool { return s.First.Hi <= bounds.First && bounds.Last <= s.Last.Hi })
	if i < 0 {
		return errors.New("the topology changed while a corrupt range was being restored")
	}
	if self := r.opts.Self.ID; slices.Contains(segments[i].Nodes, self) {
		owners := v.ReadRing().IDs(segments[i].First)
		r.sources = slices.DeleteFunc(slices.Clone(owners), func(id uint64) bool { return id == self })
		r.need = max(1, min(len(owners)-len(owners)/2, len(r.sources)))
	}
	return nil
}

// copySpan replaces the entries of span, page by page.
func (r *rangeHealer) copySpan(ctx context.Context, span damage.Span) error {
	q := core.KeysRequest{Last: span.Last, Content: core.ListRecords, Source: core.FromComplete, Limit: firstHealPageKeys, Bytes: healPageBytes}
	if r.space == core.SpaceRegister {
		q.Content = core.ListRegisters
	}
	for more := true; more; q.Limit = min(4*q.Limit, healPageKeys) {
		q.First, q.After = span.First, span.After
		pages, keep, err := r.fetchPages(ctx, q)
		if err != nil {
			return err
		}
		bytes := 0
		for _, p := range pages {
			bytes = max(bytes, core.PageBytes(p.Entries))
		}
		all := append(pages, core.Page{End: span.Through}) // makes Align remove the keys after span
		var done damage.Span
		done, span, more = span.Split(q.Align(all))
		r.lossy = r.lossy || keep
		if err := cmp.Or(r.to.Rewrite(done, all[:len(pages)], keep), r.opts.Copies.Throttle(ctx, bytes)); err != nil {
			return err
		}
		r.meter.Add(done.Tokens().Share(), int64(bytes))
	}
	return nil
}

// fetchPages returns the replies of the sources to q. keep means that too few of them are healthy,
// so the node must keep its own entries.
func (r *rangeHealer) fetchPages(ctx context.Context, q core.KeysRequest) (pages []core.Page, keep bool, err error) {
	fetch := func(id uint64) error {
		page, err := r.opts.Transport.Keys(ctx, id, new(q))
		if err != nil {
			return fmt.Errorf("copy a corrupt range from %s: %w", r.opts.Cluster.NameOf(id), err)
		}
		pages = append(pages, page)
		return nil
	}
	var causes []string
	var damaged []uint64
	var transient error
	for _, id := range r.sources {
		if !slices.Contains(r.fenced, id) {
			causes = append(causes, r.opts.Cluster.NameOf(id)+" is down")
		} else if err := fetch(id); errors.Is(err, core.ErrDamaged) {
			causes, damaged = append(causes, r.opts.Cluster.NameOf(id)+" has lost it too"), append(damaged, id)
		} else if err != nil {
			transient = err
		}
	}
	switch {
	case len(pages) >= r.need:
		return pages, false, nil
	case transient != nil:
		return nil, false, transient
	case !r.acceptLoss:
		return nil, false, fmt.Errorf("%w: it needs %d and has %d %v; bring them back, or run kvctl repair --accept-loss",
			errTooFewReplicas, r.need, len(pages), causes)
	}
	// The other damaged replicas will treat this node as a healthy source and discard their copies,
	// so it must first copy every entry that they can still read.
	q.Source = core.FromSalvage
	for _, id := range damaged {
		if err := fetch(id); err != nil {
			return nil, false, err
		}
	}
	return pages, true, nil
}

// SalvageKeys answers a node that accepts a loss, with the entries that this node can still read.
func (s *Repairer) SalvageKeys(r *core.KeysRequest) (page core.Page, err error) {
	err = s.opts.Store.ReadUnguarded(func(store damage.Store) error {
		page, err = s.salvageReplica(store).Keys(r)
		return err
	})
	return page, err
}

// salvageReplica returns a replica that reads the decodable records in store.
func (s *Repairer) salvageReplica(store core.Store) *replica.Replica {
	return replica.New(replica.Options{Store: store, Prefix: core.DataPrefix(), Node: s.opts.Self.ID, SkipUndecodable: func([]byte) {}})
}
