package hotkey

import (
	"context"
	"sync"
	"time"

	"github.com/cambiumdb/cambium/internal/mutants"
)

// maxWait is the longest time for which a batch waits for the previous one, which may be stuck on a
// slow node.
const maxWait = 5 * time.Millisecond

// Batcher groups the concurrent requests that have the same key into batches. While a batch of a
// key is running, new requests collect in the next one. That batch starts when the running one
// ends, or after maxWait.
//
// Invariants:
//
//   - A request never joins a batch that has started. The batch therefore takes place entirely
//     between the arrival of the request and its result.
//   - A batch belongs to none of its callers. It is canceled only if all of them have canceled.
//
// The exported fields are required, and must not change after the first call of Start.
type Batcher[K comparable, Request, Result any] struct {
	// Run starts a batch, and calls done exactly once. requests is in the order of arrival, and is
	// not empty. ctx ends when the batch does.
	Run func(ctx context.Context, key K, requests []Request, done func(Result, error)) (cancel func(cause error))
	// Go runs f concurrently with the caller.
	Go func(f func())
	// AfterFunc calls f after d, unless stop is called first. It must not call f synchronously.
	AfterFunc func(d time.Duration, f func()) (stop func() bool)

	mu     sync.Mutex // guards queues, and the fields of the queues, batches and callers
	queues map[K]*queue[Request, Result]
}

// queue holds the batches of one key.
type queue[Request, Result any] struct {
	running int
	next    *batch[Request, Result] // has not started; may be nil
}

type batch[Request, Result any] struct {
	callers   []*caller[Request, Result]
	waiting   int // the callers that have not canceled
	started   bool
	stopTimer func() bool // may be nil
	canceler  Canceler
}

type caller[Request, Result any] struct {
	request Request
	done    func(Result, error) // nil once the caller has its result
}

// CanceledError is the result of a request whose caller has canceled it.
type CanceledError struct {
	Cause   error
	Started bool // the request was passed to Run, and its batch may still succeed
}

// Error implements error.
func (e *CanceledError) Error() string {
	return "waiting for a batch of operations on the key: " + e.Cause.Error()
}

// Unwrap returns the cause.
func (e *CanceledError) Unwrap() error { return e.Cause }

// Start adds a request to the next batch of key, and does not block. done is called exactly once,
// with the result of the batch, and must not block. If cancel is called before that, done receives
// a *CanceledError instead.
func (b *Batcher[K, Request, Result]) Start(key K, request Request, done func(Result, error)) (cancel func(cause error)) {
	b.mu.Lock()
	defer b.mu.Unlock()
	q := b.queues[key]
	if q == nil {
		if b.queues == nil {
			b.queues = map[K]*queue[Request, Result]{}
		}
		q = &queue[Request, Result]{}
		b.queues[key] = q
	}
	if q.next == nil {
		q.next = b.newBatch(key, q)
	}
	x, c := q.next, &caller[Request, Result]{request, done}
	x.callers = append(x.callers, c)
	x.waiting++
	return func(cause error) { b.cancel(x, c, cause) }
}

// newBatch returns an empty batch, and schedules its start. The caller must hold b.mu.
func (b *Batcher[K, Request, Result]) newBatch(key K, q *queue[Request, Result]) *batch[Request, Result] {
	x := &batch[Request, Result]{}
	if q.running == 0 {
		b.Go(func() { b.run(key, q, x) })
	} else {
		x.stopTimer = b.AfterFunc(maxWait, func() { b.run(key, q, x) })
	}
	return x
}

// run starts x, unless it has started already.
func (b *Batcher[K, Request, Result]) run(key K, q *queue[Request, Result], x *batch[Request, Result]) {
	requests, ok := b.seal(q, x)
	if !ok {
		return
	}
	ctx, cancelContext := context.WithCancelCause(context.Background())
	done := func(result Result, err error) {
		cancelContext(nil)
		b.finish(key, q, x, result, err)
	}
	if len(requests) == 0 {
		done(*new(Result), context.Canceled)
		return
	}
	x.canceler.Add(cancelContext) // Run may block on the local disk
	x.canceler.Add(b.Run(ctx, key, requests, done))
}

// seal closes x to new requests, and returns those that have not been canceled. ok is false if x
// was sealed before.
func (b *Batcher[K, Request, Result]) seal(q *queue[Request, Result], x *batch[Request, Result]) (requests []Request, ok bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if x.started {
		return nil, false
	}
	if x.stopTimer != nil {
		x.stopTimer()
	}
	x.started = true
	q.running++
	if !mutants.Enabled(mutants.JoinStartedBatch) {
		q.next = nil
	}
	for _, c := range x.callers {
		if c.done != nil {
			requests = append(requests, c.request)
		}
	}
	return requests, true
}

// finish starts the next batch, and passes the result of x to its callers. Both happen in the
// background, because the calling goroutine may deliver the replies for other keys too.
func (b *Batcher[K, Request, Result]) finish(key K, q *queue[Request, Result], x *batch[Request, Result], result Result, err error) {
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
	x.callers = nil // the operation may continue in the background, and must not keep the requests
	if len(waiting) > 0 {
		b.Go(func() {
			for _, done := range waiting {
				done(result, err)
			}
		})
	}
}

// cancel ends the wait of c, and cancels x if no other caller needs it.
func (b *Batcher[K, Request, Result]) cancel(x *batch[Request, Result], c *caller[Request, Result], cause error) {
	b.mu.Lock()
	done, started := c.done, x.started
	if done != nil {
		*c = caller[Request, Result]{}
		x.waiting--
	}
	abandoned := started && x.waiting == 0
	b.mu.Unlock()
	if done == nil {
		return
	}
	if abandoned {
		x.canceler.Cancel(cause)
	}
	done(*new(Result), &CanceledError{cause, started})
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
