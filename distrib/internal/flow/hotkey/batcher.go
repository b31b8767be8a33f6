package hotkey

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/cambiumdb/cambium/internal/testing/mutants"
)

// maxWait is the longest time for which a batch waits for the previous one, which may be stuck on a
// slow node.
const maxWait = 5 * time.Millisecond

// Batcher lets one operation serve a batch of concurrent requests that have the same key. While a
// batch of a key is running, new requests collect in the next one. That batch starts when the
// running one ends, or after maxWait.
//
// Invariants:
//
//   - A request never joins a batch that has started. The batch therefore takes place entirely
//     between the arrival of the request and its result.
//   - A batch belongs to none of its callers. It is canceled only if all of them have canceled.
//
// The exported fields are required, and must not change after the first call of Start.
type Batcher[K comparable, Result any] struct {
	// Run starts the operation of a batch, and calls done exactly once. ctx ends with the batch.
	Run func(ctx context.Context, key K, done func(Result, error)) (cancel func(cause error))
	// Go runs f concurrently with the caller.
	Go func(f func())
	// AfterFunc calls f after d, unless stop is called first. It must not call f synchronously.
	AfterFunc func(d time.Duration, f func()) (stop func() bool)

	mu     sync.Mutex // guards queues, and the fields of the queues, batches and callers
	queues map[K]*queue[Result]
}

// queue holds the batches of one key.
type queue[Result any] struct {
	running int
	next    *batch[Result] // has not started; may be nil
}

type batch[Result any] struct {
	callers   []*caller[Result]
	waiting   int // the callers that have not canceled
	started   bool
	stopTimer func() bool // may be nil
	canceler  Canceler
}

type caller[Result any] struct {
	done func(Result, error) // nil once the caller has its result
}

// Start adds a request to the next batch of key, and does not block. done is called exactly once,
// with the result of the batch, and must not block. If cancel is called before that, done receives
// an error that wraps cause instead.
func (b *Batcher[K, Result]) Start(key K, done func(Result, error)) (cancel func(cause error)) {
	b.mu.Lock()
	defer b.mu.Unlock()
	q := b.queues[key]
	if q == nil {
		if b.queues == nil {
			b.queues = map[K]*queue[Result]{}
		}
		q = &queue[Result]{}
		b.queues[key] = q
	}
	if q.next == nil {
		q.next = b.newBatch(key, q)
	}
	x, c := q.next, &caller[Result]{done}
	x.callers = append(x.callers, c)
	x.waiting++
	return func(cause error) { b.cancel(x, c, cause) }
}

// newBatch returns an empty batch, and schedules its start. The caller must hold b.mu.
func (b *Batcher[K, Result]) newBatch(key K, q *queue[Result]) *batch[Result] {
	x := &batch[Result]{}
	if q.running == 0 {
		b.Go(func() { b.run(key, q, x) })
	} else {
		x.stopTimer = b.AfterFunc(maxWait, func() { b.run(key, q, x) })
	}
	return x
}

// run starts x, unless it has started already.
func (b *Batcher[K, Result]) run(key K, q *queue[Result], x *batch[Result]) {
	needed, ok := b.seal(q, x)
	if !ok {
		return
	}
	ctx, cancelContext := context.WithCancelCause(context.Background())
	done := func(result Result, err error) {
		cancelContext(nil)
		b.finish(key, q, x, result, err)
	}
	if !needed {
		done(*new(Result), context.Canceled)
		return
	}
	x.canceler.Add(cancelContext) // Run may block on the local disk
	x.canceler.Add(b.Run(ctx, key, done))
}

// seal closes x to new requests, and reports whether a caller still needs its result. ok is false
// if x was sealed before.
func (b *Batcher[K, Result]) seal(q *queue[Result], x *batch[Result]) (needed, ok bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if x.started {
		return false, false
	}
	if x.stopTimer != nil {
		x.stopTimer()
	}
	x.started = true
	q.running++
	if !mutants.Enabled(mutants.JoinStartedBatch) {
		q.next = nil
	}
	return x.waiting > 0, true
}

// finish starts the next batch, and passes the result of x to its callers. Both happen in the
// background, because the calling goroutine may deliver the replies for other keys too.
func (b *Batcher[K, Result]) finish(key K, q *queue[Result], x *batch[Result], result Result, err error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if mutants.Enabled(mutants.JoinStartedBatch) {
		q.next = nil
	}
	q.running--
	if next := q.next; next != nil {
		b.Go(func() { b.run(key, q, next) })
	} else if q.running == 0 {
		delete(b.queues, key)
	}
	var waiting []func(Result, error)
	for _, c := range x.callers {
		if c.done != nil {
			waiting, c.done = append(waiting, c.done), nil
		}
	}
	if len(waiting) > 0 {
		b.Go(func() {
			for _, done := range waiting {
				done(result, err)
			}
		})
	}
}

// cancel ends the wait of c, and cancels x if no other caller needs it.
func (b *Batcher[K, Result]) cancel(x *batch[Result], c *caller[Result], cause error) {
	b.mu.Lock()
	done := c.done
	if done != nil {
		c.done = nil
		x.waiting--
	}
	abandoned := x.started && x.waiting == 0
	b.mu.Unlock()
	if done == nil {
		return
	}
	if abandoned {
		x.canceler.Cancel(cause)
	}
	done(*new(Result), fmt.Errorf("waiting for a batch of operations on the key: %w", cause))
}

// Canceler cancels operations that may not have started yet. The zero value is ready to use.
type Canceler struct {
	mu      sync.Mutex // guards the fields below
	cause   error
	cancels []func(cause error)
}

// Add registers the cancel function of an operation. It calls cancel at once if Cancel has been
// called.
func (c *Canceler) Add(cancel func(cause error)) {
	c.mu.Lock()
	c.cancels = append(c.cancels, cancel)
	cause := c.cause
	c.mu.Unlock()
	if cause != nil {
		cancel(cause)
	}
}

// Cancel cancels the registered operations and all future ones. cause must not be nil.
func (c *Canceler) Cancel(cause error) {
	c.mu.Lock()
	cancels := c.cancels
	c.cause, c.cancels = cause, nil
	c.mu.Unlock()
	for _, cancel := range cancels {
		cancel(cause)
	}
}
