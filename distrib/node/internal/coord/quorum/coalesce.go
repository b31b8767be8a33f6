package quorum

import (
	"context"
	"time"
)

// Once a key has coalesceFrom operations in flight, further gets go through a
// hotkey.Batcher. Each batch is one ordinary get, which starts after all of its gets have arrived.
// They have the same options, so each of them could have performed that read itself.

const coalesceFrom = 4

// getKey identifies the gets that can form a batch.
type getKey struct {
	key  string
	opts ReadOptions
}

func (c *Coordinator) initBatcher() {
	c.gets.Go, c.gets.Run = c.Background, c.runCoalescedGet
	c.gets.AfterFunc = func(d time.Duration, f func()) func() bool {
		return c.Clock.AfterFunc(d, func() {
			c.Work.Add(1) // the callers, which count in Work, may cancel while their batch starts
			defer c.Work.Done()
			f()
		}).Stop
	}
}

// startCoalescedGet is like startGet, but lets one read serve several gets.
func (c *Coordinator) startCoalescedGet(key []byte, o ReadOptions, done func(*ReadResult, error)) (cancel func(cause error)) {
	c.Work.Add(1)
	return c.gets.Start(getKey{string(key), o}, func(r *ReadResult, err error) {
		defer c.Work.Done()
		done(r, err)
	})
}

func (c *Coordinator) runCoalescedGet(ctx context.Context, k getKey, done func(*ReadResult, error)) (cancel func(cause error)) {
	return c.startGet(ctx, []byte(k.key), k.opts, done)
}
