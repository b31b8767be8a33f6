package antientropy

import (
	"cmp"
	"context"
	"errors"
	"iter"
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

// A source of a copy may lack one in sourceSlack keys. Concurrent writes keep the counts of
// complete replicas from being equal.
const sourceSlack = 256

// copyPlan describes a copy of a range in pages.
type copyPlan struct {
	from  []uint64 // the nodes with about the most keys, in the order in which to try them
	to    []uint64 // the nodes that have fewer than half as many
	first uint64   // the token at which the copy starts
	last  uint64
	bytes int64 // the size of the range on the node with the most keys
}

// planCopy decides which nodes need a copy. hashes and keys are the results of rangeHashes for a
// range that ends at last. The plan skips the leading subranges that an interrupted copy has
// finished.
func (x *exchange) planCopy(hashes [][]core.RangeHash, keys []int, last uint64) copyPlan {
	source := slices.Index(keys, slices.Max(keys))
	c := copyPlan{first: math.MaxUint64, last: last}
	for _, sub := range hashes[source] {
		c.bytes += sub.Bytes
	}
	for i, node := range x.nodes {
		if keys[i] >= keys[source]-keys[source]/sourceSlack {
			c.from = append(c.from, node)
		}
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

// copyRange carries out a plan. It only saves work for the comparison that follows it. It may
// therefore give up if no source can list its records, or if a node has space only for tombstones.
func (x *exchange) copyRange(ctx context.Context, c copyPlan) error {
	var err error
	if slices.Contains(c.to, x.opts.Local.Node) {
		err = x.backfill(ctx, c)
	} else {
		err = x.copyPages(ctx, c, CopyRequest(c.first, c.last), x.sendPage)
	}
	if errors.Is(err, core.ErrDiskFull) {
		return nil
	}
	return err
}

// copyPages fetches the pages of q, and calls store for each page and each receiver.
func (x *exchange) copyPages(
	ctx context.Context, c copyPlan, q core.KeysRequest, store func(ctx context.Context, node uint64, entries []core.PageEntry) error,
) error {
	for entries, err := range x.pages(ctx, c.from, q) {
		if err != nil {
			return err
		}
		for _, node := range c.to {
			if err := x.skipIfFull(node, store(ctx, node, entries)); err != nil {
				return &NodeError{node, err}
			}
		}
		if c.to = slices.DeleteFunc(c.to, x.isSkipped); len(c.to) == 0 {
			break
		}
	}
	return nil
}

// pages is like core.Pages, but asks again for a record that the node has withheld. That request
// names the record's size, so that the node can reserve the memory. If a source is damaged or
// rebuilding, the next one takes over. The pages end early if none is left.
func (x *exchange) pages(ctx context.Context, sources []uint64, q core.KeysRequest) iter.Seq2[[]core.PageEntry, error] {
	return func(yield func([]core.PageEntry, error) bool) {
		for more := true; more && len(sources) > 0; {
			var page core.Page
			err := x.retryOverloaded(ctx, func() (err error) {
				page, err = x.t.Keys(ctx, sources[0], new(q))
				return err
			})
			if errors.Is(err, core.ErrDamaged) {
				sources = sources[1:]
				continue
			}
			if err != nil {
				yield(nil, &NodeError{sources[0], err})
				return
			}
			if n := len(page.Entries); n > 0 {
				q.Advance(page.Entries[n-1].Key)
				if !yield(page.Entries, nil) {
					return
				}
			}
			q.MaxRecordBytes = cmp.Or(page.Withheld, largeRecordBytes)
			more = page.Withheld > 0 || q.Advance(page.End)
		}
	}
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
		return err
	})
}
