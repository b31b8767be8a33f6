package antientropy

import (
	"cmp"
	"context"
	"slices"

	"github.com/cambiumdb/cambium/distrib/internal/flow/transfer"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
	"github.com/cambiumdb/cambium/distrib/node/internal/local/replica"
	"github.com/cambiumdb/cambium/internal/base/splitmix"
)

// Local describes the node that runs an exchange. A copy to that node bypasses the transport, so
// that its replica can collect many pages and write them as sorted data.
type Local struct {
	Node  uint64
	Data  *replica.Replica
	Pacer transfer.Pacer
	// Registers makes a copy include the registers that share their values with the records.
	// These registers come from one owner, and without a fence. They only save work for a
	// RegisterCopier, which must still run afterwards.
	Registers bool
}

// SharedRange is a token range, and nodes that store it.
type SharedRange struct {
	ring.Span
	Nodes []uint64
}

// Prefetch copies several ranges to o.Local.Node before their exchanges run, so that small ranges
// share their tables and fsyncs. Each range lists all nodes of its exchange. The ranges must be in
// ascending order, and the node should have no records between them. Prefetch stops at the first
// failure, and leaves the rest to the exchanges.
func Prefetch(ctx context.Context, t core.Transport, ranges []SharedRange, o Options) {
	if len(ranges) < 2 {
		return
	}
	var plans []copyPlan
	for _, r := range ranges {
		x := newExchange(t, r.Nodes, o)
		hashes, keys, err := x.rangeHashes(ctx, r.First, r.Last)
		if err != nil {
			break
		}
		if c := x.planCopy(hashes, keys, r.Last); slices.Contains(c.to, o.Local.Node) {
			c.to = []uint64{o.Local.Node}
			plans = append(plans, c)
		}
	}
	if len(plans) > 0 {
		_ = newExchange(t, nil, o).backfill(ctx, plans...) // the exchanges retry, and report errors
	}
}

// backfill is like copyPages, for plans whose receivers include the local node.
func (x *exchange) backfill(ctx context.Context, plans ...copyPlan) (failed error) {
	local := x.opts.Local
	b := local.Data.Copier.NewBackfiller()
	total := 0
	store := func(ctx context.Context, node uint64, entries []core.PageEntry) error {
		if node != local.Node {
			return x.sendPage(ctx, node, entries)
		}
		bytes := core.PageBytes(entries)
		total += bytes
		if err := x.opts.Throttle(ctx, bytes); err != nil {
			return err
		}
		defer local.Pacer.Yield(ctx, x.opts.Scheduler.Now(), false)
		return b.Add(ctx, entries)
	}
	for _, c := range plans {
		q := CopyRequest(c.first, c.last)
		if local.Registers {
			q.Content = core.ListCopy
		}
		// The ranges of a rebuild have the same few owners, which should share the reads.
		start := splitmix.Mix(c.first) % uint64(len(c.from))
		c.from = slices.Concat(c.from[start:], c.from[:start])
		if failed = x.copyPages(ctx, c, q, store); failed != nil {
			break
		}
	}
	// Flush even after a failure, so that the next attempt can skip these pages.
	defer local.Pacer.Yield(ctx, x.opts.Scheduler.Now(), false)
	err := cmp.Or(x.skipIfFull(local.Node, b.Flush(ctx)), local.Data.SyncTo(x.opts.Sync))
	if b.Changed() > 0 {
		x.countSent(b.Changed(), total)
	}
	if err != nil {
		return &NodeError{local.Node, err}
	}
	return failed
}
