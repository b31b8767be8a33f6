package service

import (
	"context"
	"sync"
	"time"
)

// deadline is a context that ends at a time, for all operations of a session that end at about that time: a timer for
// each would cost more than much of the rest. The last that drops it cancels it.
type deadline struct {
	ctx    context.Context
	cancel context.CancelFunc
	at     time.Time

	mu      sync.Mutex // guards what follows
	users   int        // and one for as long as it is the session's latest
	ended   bool
	running map[*task]func(why error) // to be given up when it ends
}

func newDeadline(ctx context.Context, at time.Time) *deadline {
	d := &deadline{at: at, users: 1, running: map[*task]func(why error){}}
	d.ctx, d.cancel = context.WithDeadline(ctx, at)
	context.AfterFunc(d.ctx, d.end)
	return d
}

// next is the deadline of an operation that came at now: d, where that is later by no more than 1/64 of the timeout,
// or else a new one, for which d is dropped. Without a timeout it is that of ctx.
func (d *deadline) next(ctx context.Context, timeout time.Duration, now time.Time) *deadline {
	at := now.Add(timeout)
	if timeout == 0 {
		at, _ = ctx.Deadline()
		timeout = at.Sub(now)
	}
	slack := timeout / 64
	if d != nil {
		if over := d.at.Sub(at); 0 <= over && over <= slack {
			return d
		}
		d.drop()
	}
	return newDeadline(ctx, at.Add(slack))
}

// use counts one more that drops it.
func (d *deadline) use() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.users++
}

func (d *deadline) drop() {
	if d == nil {
		return
	}
	d.mu.Lock()
	d.users--
	last := d.users == 0
	d.mu.Unlock()
	if last {
		d.cancel()
	}
}

// watch has a task that was started given up when the deadline ends, unless it is done by then.
func (d *deadline) watch(t *task, giveUp func(why error)) {
	d.mu.Lock()
	late := d.ended && !t.over
	if !late && !t.over {
		d.running[t] = giveUp
	}
	d.mu.Unlock()
	if late {
		giveUp(context.Cause(d.ctx))
	}
}

// done is that a task has its answer.
func (d *deadline) done(t *task) {
	d.mu.Lock()
	defer d.mu.Unlock()
	t.over = true
	delete(d.running, t)
}

func (d *deadline) end() {
	d.mu.Lock()
	d.ended = true
	late := d.running
	d.running = nil
	d.mu.Unlock()
	for _, giveUp := range late {
		giveUp(context.Cause(d.ctx))
	}
}
