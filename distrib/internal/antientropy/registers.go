package antientropy

import (
	"context"
	"fmt"

	"github.com/cambiumdb/cambium/distrib/internal/core"
)

// ListRegisters passes the pages that a node returns for q to visit. q.Content must be
// core.ListRegisters, core.ListMarked or core.ListUnlearned, and ListRegisters sets the limits. It
// calls throttle with the size of each page before it visits the page. The error of a failed
// request wraps a NodeError.
func ListRegisters(ctx context.Context, t core.Transport, node uint64, q core.KeysRequest,
	throttle func(ctx context.Context, bytes int) error, visit func([]core.PageEntry) error) error {
	q.Limit, q.Bytes = pageKeys, pageBytes
	for entries, err := range core.Pages(q, func(q *core.KeysRequest) (core.Page, error) { return t.Keys(ctx, node, q) }) {
		if err != nil {
			return fmt.Errorf("list registers in tokens %016x to %016x on %w", q.First, q.Last, &NodeError{node, err})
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
