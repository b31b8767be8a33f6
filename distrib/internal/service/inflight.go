package service

import (
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/cambiumdb/cambium/distrib/internal/core"
)

// errStopping is what a closed budget says.
var errStopping = errors.New("is stopping")

// inflightLimit bounds the operations under way and the bytes that they hold.
type inflightLimit struct {
	scope                   string // for messages
	maxOperations, maxBytes int

	mu         sync.Mutex // guards what follows
	operations int
	bytes      int
	closed     bool
	empty      chan struct{} // closed when there are no operations after a close
}

func newInflightLimit(of string, operations, bytes int) *inflightLimit {
	return &inflightLimit{scope: of, maxOperations: operations, maxBytes: bytes, empty: make(chan struct{})}
}

// acquire begins an operation that holds so many bytes. An error is errStopping or a core.Overloaded.
func (b *inflightLimit) acquire(bytes int) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	detail := ""
	switch {
	case b.closed:
		return errStopping
	case b.operations >= b.maxOperations:
		detail = fmt.Sprintf("%s has %d operations under way, the limit", b.scope, b.operations)
	case b.operations > 0 && b.bytes+bytes > b.maxBytes:
		detail = fmt.Sprintf("%s has operations of %d bytes under way, with this one %d, the limit is %d", b.scope, b.bytes, b.bytes+bytes, b.maxBytes)
	default:
		b.operations++
		b.bytes += bytes
		return nil
	}
	return &core.OverloadedError{Detail: detail, RetryAfter: retryAfter}
}

// addBytes adds to what operations under way hold.
func (b *inflightLimit) addBytes(bytes int) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.bytes += bytes
}

// fits reports whether operations under way may hold so many bytes more.
func (b *inflightLimit) fits(bytes int) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.bytes+bytes <= b.maxBytes
}

// release ends operations that held so many bytes together.
func (b *inflightLimit) release(operations, bytes int) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.operations -= operations
	b.bytes -= bytes
	b.signalIfDrained()
}

// close refuses what comes.
func (b *inflightLimit) close() {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.closed = true
	b.signalIfDrained()
}

// signalIfDrained tells those that wait for the last operation. The caller holds mu.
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

// waitDrained waits, after close, until no operation is under way, but no longer than patience.
func (b *inflightLimit) waitDrained(timeout time.Duration) {
	timer := time.NewTimer(timeout)
	defer timer.Stop()
	select {
	case <-b.empty:
	case <-timer.C:
	}
}
