// Package admission decides which work a node or the Go client accepts. A Shedder rejects the
// operations that would only queue. Inflight, Budget and Limit bound operations, memory and
// connections. overloaded.go lists all limits, and creates their errors.
//
//	slot, err := inflight.Acquire(key, size, false)
//	defer slot.Release()
//
//	budget := admission.NewBudget(48 << 20)
//	r := budget.Reservation()
//	defer r.Release()
//	err := r.Grow(ctx, size, 0) // before allocating size bytes
//
//	listener = admission.Limit(listener, limits)
//	call, err := admission.Begin(remoteAddr, size) // for each stream
//	err = admission.Authenticated(remoteAddr)      // once the client has identified itself
//
// A Reservation and a Watchdog are not safe for concurrent use. The other types are.
package admission

import (
	"container/list"
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"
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
	// A queue is congested while its oldest waiter has waited for longWait, and for longWait after
	// a waiter has run out of time. Only one grant in oldestEvery then goes to the oldest waiter.
	longWait, oldestEvery = time.Second, 4
	// dropAfter is the wait after which the oldest waiter of a full queue gives way to a new one.
	dropAfter = 5 * time.Second
)

// Budget is a number of bytes that requests and responses reserve before they are buffered. Large
// reservations share two thirds of it, so that they cannot starve the others. A reservation that
// exceeds the limit of its size class is granted once it is alone in its class.
//
// The callers of each class are served in the order of their arrival, unless their queue is
// congested. Most grants then go to the newest caller (adaptive LIFO; Maurer, "Fail at Scale", ACM
// Queue 2015). The oldest callers have little time left, so serving only them would waste the
// memory on operations that time out. They may also belong to clients that have stalled.
type Budget struct {
	capacity int
	parent   *Budget      // also charged for every reservation; may be nil
	shortage atomic.Int64 // time of the latest refusal, in nanoseconds since processStart; 0 if none

	mu      sync.Mutex // guards the fields below
	held    [classes]int
	waiters [classes]list.List // of *waiter
	pinned  int                // the sum of waiter.pinned
	grants  [classes]int       // the number of waiters that were served
	expired [classes]time.Time // when a waiter last ran out of time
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
	began   time.Time
	done    chan struct{} // closed when the waiter is removed from its queue
	granted bool          // valid once done is closed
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

// contended reports whether a caller is waiting, or was refused recently.
func (b *Budget) contended() bool {
	_, waiters := b.Usage()
	last := time.Duration(b.shortage.Load())
	return waiters > 0 || (last != 0 && time.Since(processStart)-last < 4*recheckInterval)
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
		for b.waiters[c].Len() > 0 {
			e := b.next(c)
			w := e.Value.(*waiter)
			if !b.fits(claim{}, w.claim) {
				break
			}
			b.held[c] += w.bytes
			b.grants[c]++
			w.granted = true
			b.remove(e)
		}
	}
}

// next returns the waiter whose turn it is. The caller must hold b.mu.
func (b *Budget) next(c class) *list.Element {
	oldest := b.waiters[c].Front()
	congested := time.Since(oldest.Value.(*waiter).began) >= longWait || time.Since(b.expired[c]) < longWait
	if congested && b.grants[c]%oldestEvery != oldestEvery-1 {
		return b.waiters[c].Back()
	}
	return oldest
}

// remove ends a wait. The caller must hold b.mu.
func (b *Budget) remove(e *list.Element) {
	w := e.Value.(*waiter)
	b.waiters[w.class].Remove(e)
	b.pinned -= w.pinned
	close(w.done)
}

// acquire waits until c is charged to b, but not to its parent.
func (b *Budget) acquire(ctx context.Context, c claim, pinned int) error {
	w := &waiter{claim: c, pinned: pinned, began: time.Now(), done: make(chan struct{})}
	e := b.enqueue(w)
	if e == nil {
		return b.refusal(w, "and the queue is full")
	}
	select {
	case <-w.done:
	case <-ctx.Done():
		b.withdraw(e, ctx.Err())
	}
	if !w.granted {
		return b.refusal(w, "after waiting "+time.Since(w.began).Round(time.Millisecond).String())
	}
	return nil
}

// enqueue adds a waiter, which may be granted its claim at once. It returns nil if there are too
// many waiters.
func (b *Budget) enqueue(w *waiter) *list.Element {
	b.mu.Lock()
	defer b.mu.Unlock()
	defer b.grant()
	queue := &b.waiters[w.class]
	for queue.Len() >= maxWaiters || (queue.Len() > 0 && w.pinned > 0 && b.pinned+w.pinned > maxPinnedBytes) {
		if time.Since(queue.Front().Value.(*waiter).began) < dropAfter {
			return nil
		}
		b.remove(queue.Front())
	}
	b.pinned += w.pinned
	return queue.PushBack(w)
}

// withdraw removes a waiter whose context has ended with err, unless its wait is already over.
func (b *Budget) withdraw(e *list.Element, err error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	w := e.Value.(*waiter)
	select {
	case <-w.done:
		return
	default:
	}
	if errors.Is(err, context.DeadlineExceeded) {
		b.expired[w.class] = time.Now()
	}
	b.remove(e)
	b.grant()
}

func (b *Budget) refusal(w *waiter, circumstance string) error {
	b.NoteShortage()
	bytes, waiters := b.Usage()
	return Overloaded(MessageMemory, w.bytes, circumstance, bytes, waiters, b.capacity)
}
