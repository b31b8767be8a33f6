package antientropy

import (
	"context"
	"errors"
	"math"
	"slices"

	"github.com/cambiumdb/cambium/distrib/internal/model/core"
)

// The limits on one page of a copy: the number of keys, and the bytes of keys and values.
const pageKeys, pageBytes = 1024, 1 << 20

// CopyRequest returns the request for the first page of a copy of the records in a token range.
func CopyRequest(first, last uint64) core.KeysRequest {
	return core.KeysRequest{
		First: first, Last: last, Content: core.ListRecords, Source: core.FromComplete,
		Limit: pageKeys, Bytes: pageBytes, MaxRecordBytes: largeRecordBytes,
	}
}

// copyPlan describes a copy of a range in pages.
type copyPlan struct {
	from  uint64   // the node with the most keys
	to    []uint64 // the nodes that have fewer than half as many
	first uint64   // the token at which the copy starts
}

// planCopy decides which nodes need a copy. hashes has each node's subranges, and keys has each
// node's total number of keys. The plan skips the leading subranges that an interrupted copy has
// finished.
func (x *exchange) planCopy(hashes [][]core.RangeHash, keys []int) copyPlan {
	source := slices.Index(keys, slices.Max(keys))
	c := copyPlan{from: x.nodes[source], first: math.MaxUint64}
	for i, node := range x.nodes {
		if 2*keys[i] >= keys[source] || x.isSkipped(node) {
			continue
		}
		c.to = append(c.to, node)
		for p, sub := range hashes[source] {
			if 2*hashes[i][p].Keys < sub.Keys {
				c.first = min(c.first, sub.First)
			}
		}
	}
	return c
}

// copyPages carries out a plan up to the token last. It only saves work for the comparison that
// follows it. It may therefore skip large records, and give up if the source cannot list its
// records or a disk is full.
func (x *exchange) copyPages(ctx context.Context, c copyPlan, last uint64) error {
	fetch := func(q *core.KeysRequest) (page core.Page, err error) {
		err = x.retryOverloaded(ctx, func() error {
			page, err = x.t.Keys(ctx, c.from, q)
			return err
		})
		return page, err
	}
	for entries, err := range core.Pages(CopyRequest(c.first, last), fetch) {
		if errors.Is(err, core.ErrDamaged) {
			return nil
		}
		if err != nil {
			return &NodeError{c.from, err}
		}
		for _, node := range c.to {
			switch err := x.sendPage(ctx, node, entries); {
			case errors.Is(err, core.ErrDiskFull): // the node still accepts tombstones
				return nil
			case err != nil:
				return &NodeError{node, err}
			}
		}
		if c.to = slices.DeleteFunc(c.to, x.isSkipped); len(c.to) == 0 {
			break
		}
	}
	return nil
}

func (x *exchange) sendPage(ctx context.Context, node uint64, entries []core.PageEntry) error {
	bytes := core.PageBytes(entries)
	if err := x.opts.Throttle(ctx, bytes); err != nil {
		return err
	}
	return x.retryOverloaded(ctx, func() error {
		changed, err := x.t.MergePage(ctx, node, &core.MergePageRequest{Entries: entries, Sync: x.opts.Sync})
		if changed > 0 {
			x.countSent(changed, bytes)
		}
		return x.skipIfFull(node, err)
	})
}
