package resp

import (
	"context"
	"math"
	"sync/atomic"
	"time"

	"golang.org/x/sync/semaphore"
)

// overloadGate keeps a connection from failing through its own concurrency. A node admits only a
// few operations on large records, for example, however small their commands are. It is safe for
// concurrent use.
type overloadGate struct {
	slots             *semaphore.Weighted
	started, finished atomic.Int64
	failedTime        atomic.Int64 // the total time.Duration of the retries that have failed
}

const (
	gateSlots = math.MaxInt32
	// maxFailedTime limits how long an operation waits behind failing retries before it gives up
	// its own retry. The overload then has another cause, and the client would time out.
	maxFailedTime = time.Second
)

func newOverloadGate() *overloadGate { return &overloadGate{slots: semaphore.NewWeighted(gateSlots)} }

// run calls operation. If the node rejects it as overloaded while the connection has other
// operations in flight, run retries it once, alone.
func (g *overloadGate) run(operation func() error) error {
	finishedBefore, failedBefore := g.finished.Load(), g.failedTime.Load()
	g.started.Add(1)
	defer g.finished.Add(1)
	err := g.runWithSlots(1, operation)
	if !isOverload(err) || g.started.Load() == finishedBefore+1 {
		return err
	}
	return g.runWithSlots(gateSlots, func() error {
		if time.Duration(g.failedTime.Load()-failedBefore) >= maxFailedTime {
			return err
		}
		began := time.Now()
		if err = operation(); err != nil && !isShortage(err) {
			g.failedTime.Add(int64(time.Since(began)))
		}
		return err
	})
}

func (g *overloadGate) runWithSlots(slots int64, operation func() error) error {
	_ = g.slots.Acquire(context.Background(), slots) // fails only if the context ends
	defer g.slots.Release(slots)
	return operation()
}
