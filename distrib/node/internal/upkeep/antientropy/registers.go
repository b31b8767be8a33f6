package antientropy

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
	"github.com/cambiumdb/cambium/distrib/node/internal/local/replica"
)

// ListRegisters passes the pages that a node returns for q to visit. q.Content must select
// registers, and q.Limit may be 0. ListRegisters calls throttle with the size of each page before
// it visits the page. The error of a failed request wraps a NodeError.
func ListRegisters(ctx context.Context, t core.Transport, node uint64, q core.KeysRequest,
	throttle func(ctx context.Context, bytes int) error, visit func([]core.PageEntry) error) error {
	q.Limit, q.Bytes = cmp.Or(q.Limit, pageKeys), pageBytes
	for entries, err := range core.Pages(q, func(q *core.KeysRequest) (core.Page, error) { return t.Keys(ctx, node, q) }) {
		if err != nil {
			return fmt.Errorf("list registers in tokens %016x to %016x: %w", q.First, q.Last, &NodeError{node, err})
		}
		if err := throttle(ctx, core.PageBytes(entries)); err != nil {
			return err
		}
		if err := visit(entries); err != nil {
			return err
		}
	}
	return nil
}

// RegisterCopier makes the local replica adopt the registers of other nodes. It lists their ballots
// first, and fetches only the values that the replica lacks.
type RegisterCopier struct {
	Transport core.Transport
	To        *replica.Replica
	Throttle  func(ctx context.Context, bytes int) error
}

// errRunCopied ends the listing of a run of keys.
var errRunCopied = errors.New("the run of keys is copied")

// Copy adopts the registers that a node has in the range of q, and returns the size of those that
// it has fetched. It ignores q.Content. The changes become durable with the replica's next sync.
func (c RegisterCopier) Copy(ctx context.Context, node uint64, q core.KeysRequest) (bytes int, err error) {
	q.Content = core.ListBallots
	err = ListRegisters(ctx, c.Transport, node, q, c.Throttle, func(page []core.PageEntry) error {
		missing, err := c.To.Copier.AdoptBallots(page)
		if err != nil {
			return err
		}
		runKeys := 0 // consecutive keys after the cursor of q whose values are missing
		for i, k := range page {
			if missing[i] {
				runKeys++
				if i+1 < len(page) && missing[i+1] {
					continue
				}
				run := q
				run.Last, run.Limit = ring.TokenOf(k.Key).Hi, runKeys
				n, err := c.fetch(ctx, node, run, k.Key)
				if err != nil {
					return err
				}
				bytes += n
			}
			runKeys = 0
			q.Advance(k.Key)
		}
		return nil
	})
	return bytes, err
}

// fetch adopts the registers from the cursor of q through the key last, and returns their size.
func (c RegisterCopier) fetch(ctx context.Context, node uint64, q core.KeysRequest, last []byte) (bytes int, err error) {
	q.Content = core.ListRegisters
	err = ListRegisters(ctx, c.Transport, node, q, c.Throttle, func(page []core.PageEntry) error {
		bytes += core.PageBytes(page)
		err := c.To.Copier.AdoptPage(page)
		if err == nil && q.Compare(page[len(page)-1].Key, last) >= 0 {
			return errRunCopied
		}
		return err
	})
	if errors.Is(err, errRunCopied) {
		return bytes, nil
	}
	return bytes, err
}
