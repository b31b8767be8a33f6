package antientropy

import (
	"context"
	"fmt"

	"github.com/cambiumdb/cambium/distrib/internal/core"
	"github.com/cambiumdb/cambium/distrib/internal/ring"
)

// registerPageBytes limits the size of the register states fetched in one request.
const registerPageBytes = 4 << 20

// throttleFunc blocks as long as the transfer of the given number of bytes should take.
type throttleFunc = func(ctx context.Context, bytes int) error

// CopyRegisters reads the acceptor state of every register that a node has in a token range, and
// passes each to adopt in the encoding of package register. The bounds are inclusive and are the
// high 64 bits of tokens. If throttle is not nil, it is called with the size of each page before
// the page is adopted.
func CopyRegisters(ctx context.Context, t core.Transport, node, first, last uint64,
	throttle throttleFunc, adopt func(key, state []byte) error) error {
	return listRegisters(ctx, t, node, &core.KeysRequest{First: first, Last: last}, throttle,
		func(k core.KeyDots) error { return adopt(k.Key, k.Register) })
}

// CopyCompleteRegisters is like CopyRegisters, but fails while the node is rebuilding after the
// loss of its store, and may therefore lack registers.
func CopyCompleteRegisters(ctx context.Context, t core.Transport, node, first, last uint64,
	throttle throttleFunc, adopt func(key, state []byte) error) error {
	return listRegisters(ctx, t, node, &core.KeysRequest{First: first, Last: last, Complete: true}, throttle,
		func(k core.KeyDots) error { return adopt(k.Key, k.Register) })
}

// ListMarked is like CopyRegisters, but visits the keys that the node has marked for reaping. See
// core.KeysRequest.Marked.
func ListMarked(ctx context.Context, t core.Transport, node, first, last uint64,
	throttle throttleFunc, visit func(core.KeyDots) error) error {
	return listRegisters(ctx, t, node, &core.KeysRequest{First: first, Last: last, Marked: true}, throttle, visit)
}

// listRegisters visits the entries that q selects, page by page. It modifies q.
func listRegisters(ctx context.Context, t core.Transport, node uint64, q *core.KeysRequest,
	throttle throttleFunc, visit func(core.KeyDots) error) error {
	q.Limit, q.Bytes, q.Registers = 16*leafKeys, registerPageBytes, true
	for {
		list, err := t.Keys(ctx, node, q)
		if err != nil {
			return fmt.Errorf("list registers in tokens %016x to %016x on node %d: %w", q.First, q.Last, node, err)
		}
		size := 0
		for _, k := range list {
			size += k.Bytes()
		}
		if throttle != nil {
			if err := throttle(ctx, size); err != nil {
				return err
			}
		}
		for _, k := range list {
			if err := visit(k); err != nil {
				return err
			}
		}
		if !q.Full(len(list), size) {
			return nil
		}
		if q.First = ring.TokenOf(list[len(list)-1].Key).Hi + 1; q.First == 0 || q.First > q.Last {
			return nil
		}
	}
}
