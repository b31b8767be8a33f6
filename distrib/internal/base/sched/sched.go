// Package sched abstracts goroutines, blocking and monotonic time, so that the simulator can run a
// node's background work deterministically.
//
//	g, ctx := sched.NewGroup(ctx, s, 4)
//	g.Go(func() error { return sched.Sleep(ctx, s, time.Second) })
//	err := g.Wait()
//
// Code that the simulator runs must start its goroutines with Scheduler.Go, and must block only in
// Scheduler.Wait, in the types of this package, or in a request to another node. It must not hold a
// mutex while it blocks.
//
// All types are safe for concurrent use.
package sched

import (
	"context"
	"math"
	"time"
)

// Forever is a timeout that never expires.
const Forever time.Duration = math.MaxInt64

// Scheduler runs goroutines and measures time.
type Scheduler interface {
	// Now returns the time on a monotonic clock. Only differences between its results are
	// meaningful.
	Now() time.Time
	// Go runs f concurrently with the caller.
	Go(f func())
	// Wait blocks until it has received from signal, which may be nil, or until the timeout has
	// expired. It returns an error if ctx is done before either happens. An open signal must be
	// buffered.
	Wait(ctx context.Context, signal <-chan struct{}, timeout time.Duration) error
	// WithTimeout is like context.WithTimeout.
	WithTimeout(ctx context.Context, timeout time.Duration) (context.Context, context.CancelFunc)
}

// OrSystem returns s or, if s is nil, a Scheduler that uses ordinary goroutines and real time.
func OrSystem(s Scheduler) Scheduler {
	if s == nil {
		return system{}
	}
	return s
}

type system struct{}

func (system) Now() time.Time { return time.Now() }

func (system) Go(f func()) { go f() }

func (system) Wait(ctx context.Context, signal <-chan struct{}, timeout time.Duration) error {
	var expired <-chan time.Time
	if timeout != Forever {
		t := time.NewTimer(timeout)
		defer t.Stop()
		expired = t.C
	}
	select {
	case <-signal:
	case <-expired:
	case <-ctx.Done():
		return ctx.Err()
	}
	return nil
}

func (system) WithTimeout(ctx context.Context, timeout time.Duration) (context.Context, context.CancelFunc) {
	return context.WithTimeout(ctx, timeout)
}

// Sleep waits for d. It returns an error if ctx is done first.
func Sleep(ctx context.Context, s Scheduler, d time.Duration) error { return s.Wait(ctx, nil, d) }

// Notify sends on signal, unless its buffer is full.
func Notify(signal chan<- struct{}) {
	select {
	case signal <- struct{}{}:
	default:
	}
}
