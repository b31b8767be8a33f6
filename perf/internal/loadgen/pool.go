package loadgen

import (
	"context"
	"sync"
	"time"
)

// maxPoolSize bounds the memory of a pool whose target does not respond.
const maxPoolSize = 1 << 16

// runPool runs a step with Step.Pooled, and returns the clients that it has used. Each operation
// goes to an idle client, or to a new one if all are busy. A fixed number of clients would turn
// into a closed loop under overload, and keep a backlog that the target can neither see nor reject.
//
// The pool has at most one client per key. If it is full, operations start late, and their latency
// includes the wait.
func (l *generator) runPool(ctx context.Context, s Step, start time.Time, lat *latencies) (workers []*worker, err error) {
	due := make(chan time.Time)
	var running sync.WaitGroup
	defer running.Wait()
	defer close(due)
	grow := func(first time.Time) {
		w := newWorker(l, s, len(workers), lat)
		w.start(first)
		workers = append(workers, w)
		running.Go(func() {
			w.doAny(ctx, first)
			for from := range due {
				w.doAny(ctx, from)
			}
		})
	}
	grow(start)
	for i := 1.0; i < s.Rate*s.Duration.Seconds() && ctx.Err() == nil; i++ {
		from := start.Add(time.Duration(i * float64(time.Second) / s.Rate))
		time.Sleep(time.Until(from))
		if int64(len(workers)) == min(maxPoolSize, l.keysOf(s)) {
			due <- from
			continue
		}
		select {
		case due <- from:
		default:
			grow(from)
		}
	}
	return workers, ctx.Err()
}

// doAny gets or puts a random key. A put skips the keys that other clients of the pool are writing.
func (w *worker) doAny(ctx context.Context, from time.Time) {
	keys := w.gen.keysOf(w.step)
	index := w.rng.Int64N(keys)
	if w.rng.IntN(100) >= w.step.Mix.Puts {
		w.doGet(ctx, index, from, w.gen.values.BelongsTo)
		return
	}
	for w.gen.writing[index].Swap(true) {
		index = (index + 1) % keys
	}
	defer w.gen.writing[index].Store(false)
	w.doPut(ctx, index, from)
}
