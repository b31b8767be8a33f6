package service

import (
	"context"
	"sync"
	"time"
)

// sharedDeadline is a context that ends at a time, for all operations of a session that end at about that time: a timer for
// each would cost more than much of the rest. The last that drops it cancels it.
type sharedDeadline struct {
	ctx    context.Context
	cancel context.CancelFunc
	at     time.Time

	mu      sync.Mutex // guards what follows
	refs    int        // and one for as long as it is the session's latest
	ended   bool
	running map[*task]func(cause error) // to be given up when it ends
}

func newSharedDeadline(ctx context.Context, at time.Time) *sharedDeadline {
	d := &sharedDeadline{at: at, refs: 1, running: map[*task]func(cause error){}}
	d.ctx, d.cancel = context.WithDeadline(ctx, at)
	context.AfterFunc(d.ctx, d.expire)
	return d
}

// next is the deadline of an operation that came at now: d, where that is later by no more than 1/64 of the timeout,
// or else a new one, for which d is dropped. Without a timeout it is that of ctx.
func (d *sharedDeadline) next(ctx context.Context, timeout time.Duration, now time.Time) *sharedDeadline {
	at := now.Add(timeout)
	if timeout == 0 {
		at, _ = ctx.Deadline()
		timeout = at.Sub(now)
	}
	slack := timeout / 64
	if d != nil {
		if excess := d.at.Sub(at); 0 <= excess && excess <= slack {
			return d
		}
		d.unref()
	}
	return newSharedDeadline(ctx, at.Add(slack))
}

// ref counts one more that drops it.
func (d *sharedDeadline) ref() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.refs++
}

func (d *sharedDeadline) unref() {
	if d == nil {
		return
	}
	d.mu.Lock()
	d.refs--
	last := d.refs == 0
	d.mu.Unlock()
	if last {
		d.cancel()
	}
}

// watch has a task that was started given up when the deadline ends, unless it is done by then.
func (d *sharedDeadline) watch(t *task, cancel func(cause error)) {
	d.mu.Lock()
	late := d.ended && !t.finished
	if !late && !t.finished {
		d.running[t] = cancel
	}
	d.mu.Unlock()
	if late {
		cancel(context.Cause(d.ctx))
	}
}

// unwatch is that a task has its answer.
func (d *sharedDeadline) unwatch(t *task) {
	d.mu.Lock()
	defer d.mu.Unlock()
	t.finished = true
	delete(d.running, t)
}

func (d *sharedDeadline) expire() {
	d.mu.Lock()
	d.ended = true
	late := d.running
	d.running = nil
	d.mu.Unlock()
	for _, cancel := range late {
		cancel(context.Cause(d.ctx))
	}
}
