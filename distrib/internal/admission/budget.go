// Package admission bounds the memory and the connections that clients can make a node hold.
//
//	budget := admission.NewBudget(48 << 20)
//	r := budget.Reservation()
//	defer r.Release()
//	err := r.Grow(ctx, size, 0) // before allocating size bytes
//
//	listener = admission.Limit(listener, 512)
//	admission.Authenticated(remoteAddr) // once the client has identified itself
//
// A Budget and a listener are safe for concurrent use. A Reservation and a Watchdog are not.
package admission

import (
	"container/list"
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cambiumdb/cambium/distrib/internal/core"
)

const (
	// FreeBytes is the size up to which a message needs no reservation. The limit on the number of
	// operations bounds such messages, so they are served even if the budget is exhausted.
	FreeBytes = 4 << 10
	// LargeBytes is the size above which a reservation is large.
	LargeBytes = 512 << 10

	// maxWaiters and maxPinnedBytes limit the callers that wait for a budget, and the memory that
	// they occupy meanwhile.
	maxWaiters, maxPinnedBytes = 1024, 64 << 20
	// retryAfter is the backoff recommended to a caller that was refused.
	retryAfter = 50 * time.Millisecond
)

// Budget is a number of bytes that requests and responses reserve before they are buffered. Large
// reservations share two thirds of it, so that they cannot starve the others. The callers of each
// size class are served in the order of their arrival. A reservation that exceeds its class's limit
// is granted once it is alone in its class.
type Budget struct {
	capacity int
	parent   *Budget      // also charged for every reservation; may be nil
	shortage atomic.Int64 // time of the latest refusal, in nanoseconds since processStart; 0 if none

	mu      sync.Mutex // guards the fields below
	held    [classes]int
	waiters [classes]list.List // of *waiter
	pinned  int                // the sum of waiter.pinned
}

// processStart is the origin of Budget.shortage. It has a monotonic clock reading.
var processStart = time.Now()

type class uint8

const (
	medium class = iota
	large
	classes
)

// claim is an amount that is charged to a budget.
type claim struct {
	bytes int
	class class
}

func claimOf(bytes int) claim {
	if bytes > LargeBytes {
		return claim{bytes, large}
	}
	return claim{bytes, medium}
}

type waiter struct {
	claim
	pinned  int
	granted chan struct{}
}

// NewBudget returns a budget of capacity bytes.
func NewBudget(capacity int) *Budget { return &Budget{capacity: capacity} }

// Share returns a budget whose reservations also count against b. It has at most limit bytes, and
// at most half of b's.
func (b *Budget) Share(limit int) *Budget {
	return &Budget{capacity: min(limit, b.capacity/2), parent: b}
}

// Usage returns the number of reserved bytes, and of callers that are waiting.
func (b *Budget) Usage() (bytes, waiters int) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.held[medium] + b.held[large], b.waiters[medium].Len() + b.waiters[large].Len()
}

// NoteShortage records that the node has refused a request for overload.
func (b *Budget) NoteShortage() { b.shortage.Store(int64(time.Since(processStart))) }

// contended reports whether a caller is waiting, or was refused since a Watchdog's last check.
func (b *Budget) contended() bool {
	_, waiters := b.Usage()
	last := time.Duration(b.shortage.Load())
	return waiters > 0 || last != 0 && time.Since(processStart)-last < 2*recheckInterval
}

// fits reports whether b stays within its limits if the claim to replaces the claim from. The
// caller must hold b.mu.
func (b *Budget) fits(from, to claim) bool {
	held, largeLimit := b.held, b.capacity/3*2
	held[from.class] -= from.bytes
	switch {
	case held[to.class] == 0:
		return true
	case to.class == large:
		return held[large]+to.bytes <= largeLimit
	}
	return held[medium]+to.bytes+min(held[large], largeLimit) <= b.capacity
}

// replace exchanges the claim from for the claim to. Unless force is set, it does so only if that
// neither exceeds a limit nor overtakes a waiter. It reports whether it did.
func (b *Budget) replace(from, to claim, force bool) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	if !force && (b.waiters[to.class].Len() > 0 || !b.fits(from, to)) {
		return false
	}
	b.held[from.class] -= from.bytes
	b.held[to.class] += to.bytes
	b.grant()
	return true
}

// grant serves waiters for as long as their claims fit. The caller must hold b.mu.
func (b *Budget) grant() {
	for c := range classes {
		for queue := &b.waiters[c]; queue.Len() > 0 && b.fits(claim{}, queue.Front().Value.(*waiter).claim); {
			w := queue.Remove(queue.Front()).(*waiter)
			b.held[c] += w.bytes
			b.pinned -= w.pinned
			close(w.granted)
		}
	}
}

// acquire waits until c is charged to b, but not to its parent.
func (b *Budget) acquire(ctx context.Context, c claim, pinned int) error {
	w, began := &waiter{c, pinned, make(chan struct{})}, time.Now()
	e := b.enqueue(w)
	if e == nil {
		return b.refusal("too many requests are waiting for memory")
	}
	select {
	case <-w.granted:
	case <-ctx.Done():
		if b.withdraw(e) {
			return b.refusal(fmt.Sprintf("no memory for a message of %d bytes after %s", c.bytes, time.Since(began).Round(time.Millisecond)))
		}
	}
	return nil
}

// enqueue adds a waiter, which may be granted its claim at once. It returns nil if there are too
// many waiters.
func (b *Budget) enqueue(w *waiter) *list.Element {
	b.mu.Lock()
	defer b.mu.Unlock()
	queue := &b.waiters[w.class]
	if queue.Len() >= maxWaiters || queue.Len() > 0 && b.pinned+w.pinned > maxPinnedBytes {
		return nil
	}
	b.pinned += w.pinned
	e := queue.PushBack(w)
	b.grant()
	return e
}

// withdraw removes a waiter and returns true, unless its claim has been granted.
func (b *Budget) withdraw(e *list.Element) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	w := e.Value.(*waiter)
	select {
	case <-w.granted:
		return false
	default:
	}
	b.waiters[w.class].Remove(e)
	b.pinned -= w.pinned
	b.grant()
	return true
}

func (b *Budget) refusal(reason string) error {
	b.NoteShortage()
	bytes, waiters := b.Usage()
	return &core.OverloadedError{
		Detail:     fmt.Sprintf("%s: %d bytes are in flight and %d requests are waiting, the limit is %d bytes", reason, bytes, waiters, b.capacity),
		RetryAfter: retryAfter,
	}
}
