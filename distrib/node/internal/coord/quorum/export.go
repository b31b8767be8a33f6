package quorum

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/cambiumdb/cambium/distrib/internal/base/sched"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
	"github.com/cambiumdb/cambium/distrib/node/internal/coord/coordinator"
)

// ExportPage is the result of Export.
type ExportPage struct {
	Entries []core.PageEntry // the keys with the merged records of their replicas
	// Hash is the sum of core.RecordHash over the keys of the page, including the omitted ones.
	Hash uint64
	// More means that the range continues at Next.
	More bool
	Next Cursor
	// Missed lists the replicas that did not answer.
	Missed []uint64
}

// maxExportTime ends an ExportPage in a range that holds mostly dead keys.
const maxExportTime = time.Second

// Export returns about 1 MiB of the keys from a cursor to the token last, in the order of Scan. now
// is as in ScanOptions.
//
// Unlike a scan at QUORUM, Export reads every replica that answers, and fails if that is no
// majority. A write that a fallback helped to acknowledge may be on one replica only.
func (c *Coordinator) Export(ctx context.Context, from Cursor, last uint64, now int64) (page ExportPage, err error) {
	o := ScanOptions{Last: last, Now: now, PageKeys: 1024, missed: map[uint64]bool{}}
	full, size, began := errors.New("the page is full"), 0, c.Clock.Now()
	err = c.scan(ctx, o, from, func(key []byte, r core.Record) error {
		page.Hash += core.RecordHash(key, r)
		if o.selects(r) {
			page.Entries = append(page.Entries, core.PageEntry{Key: key, Record: r})
			size += len(key) + coordinator.ValueBytes(r) + 64*len(r)
		}
		return nil
	}, func(next Cursor, more bool) error {
		page.Next, page.More = next, more
		if size >= maxScanReplyBytes || c.Clock.Now().Sub(began) >= maxExportTime {
			return full
		}
		return nil
	})
	if err != nil && !errors.Is(err, full) {
		return ExportPage{}, err
	}
	page.Missed = slices.Sorted(maps.Keys(o.missed))
	return page, nil
}

// ExportHash returns the sum of the hashes that Export would return for a range, and the replicas
// that did not answer. It reads digests instead of records. It fails unless a majority of the
// replicas answers, and all that answer have the same records, and none has an accepted version
// that its records lack.
func (c *Coordinator) ExportHash(ctx context.Context, span ring.Span) (sum uint64, missedNodes []uint64, err error) {
	if err := c.CanServe(); err != nil {
		return 0, nil, err
	}
	view, release := c.View()
	defer release()
	missed := map[uint64]bool{}
	for _, g := range ring.Overlapping(view.ReadRing().Segments(), span.First, span.Last) {
		q := &core.RangeHashesRequest{First: max(span.First, g.First.Hi), Last: min(span.Last, g.Last.Hi), Count: 1, Settled: true}
		hashes, err := askAll(ctx, c, g.Nodes, missed, func(ctx context.Context, node uint64) (sum core.RangeHash, err error) {
			parts, err := c.Transport.RangeHashes(ctx, node, q)
			for _, p := range parts {
				sum.Hash, sum.Unlearned = sum.Hash+p.Hash, sum.Unlearned || p.Unlearned
			}
			return sum, err
		})
		if err != nil {
			return 0, nil, err
		}
		if slices.ContainsFunc(hashes, func(h core.RangeHash) bool { return h.Unlearned || h.Hash != hashes[0].Hash }) {
			return 0, nil, fmt.Errorf("the replicas of tokens %016x to %016x differ", q.First, q.Last)
		}
		sum += hashes[0].Hash
	}
	return sum, slices.Sorted(maps.Keys(missed)), nil
}

// askAll calls ask for all owners that are neither down nor in missed, and waits for them. It adds
// the owners without an answer to missed, and fails unless a majority has answered.
func askAll[T any](
	ctx context.Context, c *Coordinator, owners []uint64, missed map[uint64]bool, ask func(ctx context.Context, node uint64) (T, error),
) (answers []T, err error) {
	ctx = core.WithTransfer(ctx)
	replies, errs := make([]T, len(owners)), make([]error, len(owners))
	var all sched.WaitGroup
	for i, node := range owners {
		if missed[node] || c.Liveness(node) == core.Down {
			errs[i] = core.ErrUnreachable
			continue
		}
		all.Go(c.Scheduler, func() {
			replies[i], errs[i] = ask(ctx, node)
			c.ObserveReply(node, errs[i])
		})
	}
	all.Wait(c.Scheduler)
	causes := ""
	for i, node := range owners {
		if errs[i] == nil {
			answers = append(answers, replies[i])
			continue
		}
		missed[node] = true
		causes += fmt.Sprintf("; %s: %v", c.NodeName(node), errs[i])
	}
	if need := len(owners)/2 + 1; len(answers) < need {
		return nil, fmt.Errorf("%d of %d replicas answered, want %d%s", len(answers), len(owners), need, causes)
	}
	return answers, nil
}
