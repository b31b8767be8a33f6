package service

import (
	"context"
	"sync"
	"time"
)

// sharedDeadline is one context for all operations of a session that expire at about the same time.
// A timer per operation would be a large part of the operation's cost. The last unref cancels the
// context.
type sharedDeadline struct {
	ctx    context.Context
	cancel context.CancelFunc
	at     time.Time

	mu      sync.Mutex // guards the fields below
	refs    int        // one per operation, plus one while it is the session's latest deadline
	ended   bool
	running map[*task]func(cause error) // the tasks to cancel on expiry
}

func newSharedDeadline(ctx context.Context, at time.Time) *sharedDeadline {
	d := &sharedDeadline{at: at, refs: 1, running: map[*task]func(cause error){}}
	d.ctx, d.cancel = context.WithDeadline(ctx, at)
	context.AfterFunc(d.ctx, d.expire)
	return d
}

// next returns the deadline for an operation that arrived at now. It returns d if d expires no
// earlier than the operation's timeout, and at most 1/64 of it later. Otherwise it unrefs d, which
// may be nil, and returns a new deadline. A timeout of 0 means the deadline of ctx.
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

// ref adds a reference, which the caller must release with unref.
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

// watch arranges for cancel to be called when the deadline expires, unless t finishes first.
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

// unwatch records that t has finished. It may be called before watch.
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
