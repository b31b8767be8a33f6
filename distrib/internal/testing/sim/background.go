package sim

import (
	"context"
	"slices"
	"time"

	"github.com/cambiumdb/cambium/distrib/internal/antientropy"
	"github.com/cambiumdb/cambium/distrib/internal/core"
	"github.com/cambiumdb/cambium/distrib/internal/mutants"
	"github.com/cambiumdb/cambium/distrib/internal/recovery"
	"github.com/cambiumdb/cambium/distrib/internal/ring"
)

// wakeHints has hints handed over at once.
func (p *process) wakeHints() {
	if !p.handing.running() && !(cleans(p.part) && p.working.running()) {
		p.handing = p.begin(p.handOver, nil)
	}
}

// handOver gives nodes that are back what was kept for them, as node.handOver does.
func (p *process) handOver(ctx context.Context) {
	for _, k := range p.hints.Backlogs() {
		if p.n.opinion[k.Target] == core.Down && !p.gone(k.Target) {
			continue
		}
		deliver := func(ctx context.Context, key []byte, record core.Record) error {
			return p.mover.DeliverHint(ctx, k.Target, key, record)
		}
		_, _ = p.hints.Drain(ctx, k.Target, func(key []byte, record core.Record) error { // it goes on another time
			if mutants.Enabled(mutants.DropUndeliveredHint) {
				p.begin(func(ctx context.Context) { _ = deliver(ctx, key, record) }, nil)
				return nil
			}
			return deliver(ctx, key, record)
		})
	}
}

// pieceTokens is how many tokens are compared at a time, as in distrib/node.
const pieceTokens = uint64(1) << 58

// keepComparing compares now and then, and often where the process's reads wait for it.
func (p *process) keepComparing() {
	p.begin(p.compareDirty, func() {
		wait := time.Second
		if p.refill != recovery.RebuildNone {
			wait /= 10
		}
		p.after(wait, p.keepComparing)
	})
}

// compareDirty compares what may differ with the others that hold it, as node.compareDirty does.
func (p *process) compareDirty(ctx context.Context) {
	began, enough := p.refill, true
	if began == recovery.RebuildFromAll && !p.known() {
		return
	}
	for next, more := uint64(0), true; more; {
		s, ok := p.dirty.Next(next)
		if !ok {
			break
		}
		s.Last = min(s.Last, s.First|(pieceTokens-1))
		p.dirty.BeginRepair(s)
		all, own := p.compare(ctx, s, began)
		mustNot(p.dirty.EndRepair(all, s))
		enough = enough && own
		next = s.Last + 1
		more = next != 0 && ctx.Err() == nil
	}
	if p.dirty.Count() == 0 {
		p.w.history.compared(p.w, p.n)
	}
	if began != recovery.RebuildNone && enough && ctx.Err() == nil {
		p.w.trace("refilled", p.n.id, 0)
		p.refill = recovery.RebuildNone
		mustNot(recovery.MarkRebuild(p.store, p.refill))
	}
}

// known reports whether all know the topology of this process, as node.known does.
func (p *process) known() bool {
	for _, o := range p.w.nodes {
		if o != p.n && !p.gone(o.id) && o.told < p.topology.Epoch {
			return false
		}
	}
	return true
}

// compare compares slots, as node.compare does.
func (p *process) compare(ctx context.Context, s antientropy.TokenRange, mode recovery.Rebuild) (all, own bool) {
	_, release := p.mover.View()
	defer release()
	mine, others := p.stretches(s)
	all, some, err := p.compareStretches(ctx, s, mine, mode == recovery.RebuildFromLive)
	if err != nil {
		return false, false
	}
	own = all || mode == recovery.RebuildFromLive && some
	rest, _, err := p.compareStretches(ctx, s, others, false)
	return all && rest && err == nil, own
}

// stretches are those of slots: what the node holds, and what others do. Where no key lies, nothing differs.
func (p *process) stretches(s antientropy.TokenRange) (own, others []ring.Segment) {
	for _, stretch := range p.w.stretches(p.topology) {
		switch {
		case max(s.First, stretch.First.Hi) > min(s.Last, stretch.Last.Hi):
		case slices.Contains(stretch.Nodes, p.n.id):
			own = append(own, stretch)
		default:
			others = append(others, stretch)
		}
	}
	return own, others
}

// compareStretches compares slots within stretches, as node.compareStretches does.
func (p *process) compareStretches(ctx context.Context, s antientropy.TokenRange, list []ring.Segment, partly bool) (all, some bool, err error) {
	all, some = true, true
	for _, stretch := range list {
		nodes := slices.DeleteFunc(slices.Clone(stretch.Nodes), func(id uint64) bool { return p.n.opinion[id] == core.Down })
		if len(nodes) < len(stretch.Nodes) {
			all, some = false, some && len(nodes) > 1
			if !partly || len(nodes) < 2 {
				continue
			}
		}
		first, last := max(s.First, stretch.First.Hi), min(s.Last, stretch.Last.Hi)
		if _, err := antientropy.Exchange(ctx, background{p}, nodes, first, last, antientropy.Options{Serial: true}); err != nil {
			return false, false, err
		}
	}
	return all, some, nil
}
