package antientropy

import (
	"cmp"
	"context"
	"slices"

	"github.com/cambiumdb/cambium/distrib/internal/flow/transfer"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/node/internal/local/replica"
	"github.com/cambiumdb/cambium/internal/splitmix"
)

// Local describes the node that runs an exchange. A copy to that node bypasses the transport, so
// that its replica can collect many pages and write them as sorted data.
type Local struct {
	Node  uint64
	Data  *replica.Replica
	Pacer transfer.Pacer
	// Registers makes a copy include the registers that share their values with the records. It
	// needs cluster version 14. These registers come from one owner, and without a fence. They only
	// save work for a RegisterCopier, which must still run afterwards.
	Registers bool
}

// backfill is like copyPages, for a plan whose receivers include the local node.
func (x *exchange) backfill(ctx context.Context, c copyPlan, q core.KeysRequest) error {
	local := x.opts.Local
	if local.Registers {
		q.Content = core.ListCopy
	}
	// The ranges of a rebuild have the same few owners, which should share the reads.
	start := splitmix.Mix(q.First) % uint64(len(c.from))
	c.from = slices.Concat(c.from[start:], c.from[:start])
	b := local.Data.NewBackfiller()
	total := 0
	failed := x.copyPages(ctx, c, q, func(ctx context.Context, node uint64, entries []core.PageEntry) error {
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
	})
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
