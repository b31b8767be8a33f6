package sched

import (
	"context"
	"sync"
	"sync/atomic"
)

// WaitGroup is like sync.WaitGroup, but waits through a Scheduler. Add may be called concurrently
// with Wait. The zero value is ready to use.
type WaitGroup struct {
	count atomic.Int64
	idle  atomic.Pointer[chan struct{}] // set by waiters; closed when the count drops to zero
}

// Add adds n to the count.
func (w *WaitGroup) Add(n int) {
	if w.count.Add(int64(n)) == 0 && w.idle.Load() != nil {
		if idle := w.idle.Swap(nil); idle != nil {
			close(*idle)
		}
	}
}

// Done decrements the count.
func (w *WaitGroup) Done() { w.Add(-1) }

// Idle reports whether the count is zero.
func (w *WaitGroup) Idle() bool { return w.count.Load() == 0 }

// Go runs f on s, and counts it until it returns.
func (w *WaitGroup) Go(s Scheduler, f func()) {
	w.Add(1)
	s.Go(func() {
		defer w.Done()
		f()
	})
}

// Wait blocks until the count is zero.
func (w *WaitGroup) Wait(s Scheduler) {
	for w.count.Load() > 0 {
		w.idle.CompareAndSwap(nil, new(make(chan struct{})))
		if idle := w.idle.Load(); idle != nil && w.count.Load() > 0 {
			_ = s.Wait(context.Background(), *idle, Forever) // this context is never done
		}
	}
}

// Group is like errgroup.Group, but runs its goroutines on a Scheduler.
type Group struct {
	s       Scheduler
	cancel  context.CancelCauseFunc
	slots   Semaphore
	running WaitGroup
	failed  sync.Once
	err     error
}

// NewGroup returns a Group that runs at most limit goroutines at once, where limit is at least 1.
// The returned context is canceled when one of them fails or Wait returns.
func NewGroup(ctx context.Context, s Scheduler, limit int) (*Group, context.Context) {
	g := &Group{s: s, slots: NewSemaphore(s, limit)}
	ctx, g.cancel = context.WithCancelCause(ctx)
	return g, ctx
}

// Go runs f concurrently. It first blocks while the limit is reached.
func (g *Group) Go(f func() error) {
	_ = g.slots.Acquire(context.Background()) // this context is never done
	g.running.Go(g.s, func() {
		if err := f(); err != nil {
			g.failed.Do(func() {
				g.err = err
				g.cancel(err)
			})
		}
		g.slots.Release()
	})
}

// Wait waits for all goroutines and returns the first error.
func (g *Group) Wait() error {
	g.running.Wait(g.s)
	g.cancel(context.Canceled)
	return g.err
}
