package resp

import (
	"context"
	"math"
	"sync/atomic"

	"golang.org/x/sync/semaphore"
)

// overloadGate keeps a connection from failing through its own concurrency. A node admits only a
// few operations on large records, for example, however small their commands are. It is safe for
// concurrent use.
type overloadGate struct {
	slots             *semaphore.Weighted
	started, finished atomic.Int64
}

const gateSlots = math.MaxInt32

func newOverloadGate() *overloadGate { return &overloadGate{slots: semaphore.NewWeighted(gateSlots)} }

// run calls operation. If the node rejects it as overloaded while the connection has other
// operations in flight, run retries it once, alone.
func (g *overloadGate) run(operation func() error) error {
	finishedBefore := g.finished.Load()
	g.started.Add(1)
	defer g.finished.Add(1)
	err := g.runWithSlots(1, operation)
	if isOverload(err) && g.started.Load() > finishedBefore+1 {
		return g.runWithSlots(gateSlots, operation)
	}
	return err
}

func (g *overloadGate) runWithSlots(slots int64, operation func() error) error {
	_ = g.slots.Acquire(context.Background(), slots) // fails only if the context ends
	defer g.slots.Release(slots)
	return operation()
}
