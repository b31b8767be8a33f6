package topology

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/cambiumdb/cambium/distrib/internal/base/sched"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
	"github.com/cambiumdb/cambium/distrib/node/internal/upkeep/antientropy"
)

// delivery is the part of a page that goes to one node.
type delivery struct {
	node     uint64
	required bool // the node must have the entries durably
	entries  []core.PageEntry
}

// Deliver sends a page of records to all current owners of their keys. The records are hints for
// target, or come from a backup if target is 0. The other owners may lack a hint too: after a
// crash, it can be the only copy of a write, and repairs do not see hints. A nil result means that
// the caller may delete its copies.
//
// If target still owns a key and the view is steady, only target must have the record durably.
// Deliver then marks the key dirty if another owner is down or fails. Otherwise all owners must
// have the record durably.
func (m *Rebalancer) Deliver(ctx context.Context, target uint64, page []core.PageEntry) error {
	h := m.views.acquire()
	if h == nil {
		return errors.New("deliver records: this node has not loaded a topology yet")
	}
	defer h.release()
	began, deliveries := m.opts.Scheduler.Now(), h.planDeliveries(target, page)
	failures := make([]error, len(deliveries))
	var all sched.WaitGroup
	for i, d := range deliveries {
		all.Go(m.opts.Scheduler, func() { failures[i] = m.sendDelivery(ctx, d) })
	}
	all.Wait(m.opts.Scheduler)
	var dirty []core.PageEntry
	for i, d := range deliveries {
		switch {
		case failures[i] == nil:
		case d.required:
			return fmt.Errorf("%s: %w", nameOf(h.topology, d.node), failures[i])
		default:
			dirty = append(dirty, d.entries...)
		}
	}
	// During a slow delivery, an owner may have lost a record in a crash and finished its repair.
	if m.opts.Scheduler.Now().Sub(began) > antientropy.InFlightWindow {
		dirty = page
	}
	return m.markDirty(dirty)
}

// ErrNodeDown means that a delivery needs a node that is down.
var ErrNodeDown = errors.New("node is down")

// CheckDelivery implements hint.Router. Its error wraps ErrNodeDown. Without this check, one key
// would fail its whole page, whose owners may never be up together in a large cluster. The node
// must have adopted a topology.
func (m *Rebalancer) CheckDelivery(target uint64, key []byte) (last uint64, err error) {
	p := m.views.current.Load().placement
	for _, d := range p.planDeliveries(target, []core.PageEntry{{Key: key}}) {
		if d.required && m.down(d.node) {
			token := ring.TokenOf(key).Hi
			segment := ring.Overlapping(p.view.Segments(), token, token)[0]
			return segment.Last.Hi, fmt.Errorf("waiting for %s: %w", nameOf(p.topology, d.node), ErrNodeDown)
		}
	}
	return 0, nil
}

// planDeliveries divides a page among the owners of its keys.
func (p *placement) planDeliveries(target uint64, page []core.PageEntry) (list []delivery) {
	var owners []ring.Replica
	for _, k := range page {
		owners = p.view.AppendReplicas(owners[:0], ring.TokenOf(k.Key))
		targetSuffices := p.view.Steady() && slices.ContainsFunc(owners, func(o ring.Replica) bool { return o.Node == target })
		for _, o := range owners {
			if !p.accepts[o.Node] { // being removed as dead
				continue
			}
			required := o.Node == target || !targetSuffices
			i := slices.IndexFunc(list, func(d delivery) bool { return d.node == o.Node && d.required == required })
			if i < 0 {
				i, list = len(list), append(list, delivery{node: o.Node, required: required})
			}
			list[i].entries = append(list[i].entries, k)
		}
	}
	return list
}

func (m *Rebalancer) sendDelivery(ctx context.Context, d delivery) error {
	q := &core.MergePageRequest{Entries: d.entries, Sync: core.SyncNow}
	if !d.required {
		if m.down(d.node) {
			return core.ErrUnreachable
		}
		limited, cancel := m.opts.Scheduler.WithTimeout(ctx, antientropy.InFlightWindow)
		defer cancel()
		ctx, q.Sync = limited, core.SyncSoon
	}
	_, err := m.opts.Transport.MergePage(ctx, d.node, q)
	return err
}

// markDirty records that the replicas of the entries' keys may differ.
func (m *Rebalancer) markDirty(entries []core.PageEntry) error {
	if m.opts.Dirty == nil || len(entries) == 0 {
		return nil
	}
	spans := make([]ring.Span, len(entries))
	for i, k := range entries {
		spans[i] = antientropy.SlotOf(ring.TokenOf(k.Key).Hi)
	}
	return m.opts.Dirty.MarkRecent(spans...)
}
