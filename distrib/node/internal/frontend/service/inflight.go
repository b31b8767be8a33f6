package service

import (
	"errors"
	"fmt"
	"sync"

	"github.com/cambiumdb/cambium/distrib/internal/flow/hotkey"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
)

// errStopping is returned by a closed inflightLimit. The node's name is prepended to it.
var errStopping = errors.New("is stopping")

// inflightLimit limits the number of in-flight operations and the bytes that they hold, in
// total and for each key.
type inflightLimit struct {
	scope                   string // "this node" or "this session", for error messages
	maxOperations, maxBytes int

	mu         sync.Mutex // guards the fields below
	operations int
	bytes      int
	shares     hotkey.Shares
	closed     bool
	empty      chan struct{} // closed once the limit is closed and no operation is left
}

func newInflightLimit(scope string, operations, bytes int) *inflightLimit {
	return &inflightLimit{scope: scope, maxOperations: operations, maxBytes: bytes, empty: make(chan struct{})}
}

// acquire admits an operation of the given size, or returns errStopping or a *core.OverloadedError.
// If no operation is in flight, it ignores the byte limit. key is 0 unless the operation has a
// single key.
func (b *inflightLimit) acquire(key hotkey.ID, bytes int) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	detail := ""
	switch {
	case b.closed:
		return errStopping
	case b.operations >= b.maxOperations:
		detail = fmt.Sprintf("%s has %d operations in flight, which is the limit", b.scope, b.operations)
	case b.operations > 0 && b.bytes+bytes > b.maxBytes:
		detail = fmt.Sprintf("%s has %d bytes in flight; this operation would raise that to %d, the limit is %d", b.scope, b.bytes, b.bytes+bytes, b.maxBytes)
	default:
		free := hotkey.Usage{Operations: int64(b.maxOperations - b.operations), Bytes: int64(b.maxBytes - b.bytes)}
		if _, err := b.shares.Acquire(key, bytes, free); err != nil {
			return err
		}
		b.operations++
		b.bytes += bytes
		return nil
	}
	return &core.OverloadedError{Detail: detail, RetryAfter: core.RetryAfter}
}

// idle reports whether no operation is in flight.
func (b *inflightLimit) idle() bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.operations == 0
}

// release ends an operation that acquire has admitted.
func (b *inflightLimit) release(key hotkey.ID, bytes int) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.shares.Release(key, bytes)
	b.operations--
	b.bytes -= bytes
	b.signalIfDrained()
}

// close makes all later calls of acquire fail.
func (b *inflightLimit) close() {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.closed = true
	b.signalIfDrained()
}

// signalIfDrained closes b.empty if the limit is closed and no operation is left. The caller
// must hold mu.
func (b *inflightLimit) signalIfDrained() {
	if !b.closed || b.operations > 0 {
		return
	}
	select {
	case <-b.empty:
	default:
		close(b.empty)
	}
}
