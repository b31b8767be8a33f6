package sim

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"runtime/debug"
	"slices"
	"time"

	"github.com/cambiumdb/cambium/distrib/internal/base/sched"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
)

// task is a goroutine of a process. It is a coroutine: the event loop waits while the task runs, so
// execution stays deterministic.
type task struct {
	f      func() // nil once it has returned; the coroutine is then reused
	resume func() (struct{}, bool)
	stop   func()
	yield  func(struct{}) bool

	// A blocked task resumes when it has received from signal, at the time until, or when ctx is
	// done. In the last case, err is the error of ctx.
	ctx    context.Context
	signal <-chan struct{}
	until  time.Duration
	err    error
}

// errKilled is the panic that unwinds the tasks of a dead process.
var errKilled = errors.New("the process was killed")

func newTask() *task {
	t := &task{}
	t.resume, t.stop = iter.Pull(func(yield func(struct{}) bool) {
		defer func() {
			if r := recover(); r != nil && r != errKilled {
				panic(fmt.Sprintf("%v\n%s", r, debug.Stack()))
			}
		}()
		for t.yield = yield; t.f != nil; yield(struct{}{}) {
			t.f()
			t.f = nil
		}
	})
	return t
}

// runnable reports whether t can resume, and consumes its signal if there is one.
func (t *task) runnable(now time.Duration) bool {
	select {
	case <-t.signal:
		return true
	default:
	}
	if t.ctx != nil {
		t.err = t.ctx.Err()
	}
	return t.err != nil || t.until <= now
}

// runTasks runs the tasks of the process until all of them are blocked. It follows every event,
// because any event may have signaled a channel or canceled a context.
func (p *process) runTasks() {
	for i, blocked := 0, 0; blocked < len(p.tasks) && !p.dead; i++ {
		if i >= len(p.tasks) {
			i = 0
		}
		t := p.tasks[i]
		if !t.runnable(p.w.now) {
			blocked++
			continue
		}
		blocked, p.current = 0, t
		t.resume()
		p.current = nil
		if t.f == nil {
			p.tasks, p.idleTasks = slices.Delete(p.tasks, i, i+1), append(p.idleTasks, t)
			i--
		}
	}
}

// block suspends the current task. The caller must have scheduled an event for the time until.
func (p *process) block(ctx context.Context, signal <-chan struct{}, until time.Duration) error {
	if p.dead {
		panic(errKilled)
	}
	t := p.current
	t.ctx, t.signal, t.until, t.err = ctx, signal, until, nil
	if !t.runnable(p.w.now) && !t.yield(struct{}{}) {
		panic(errKilled)
	}
	return t.err
}

// await starts a request from a task, and blocks until done is called or ctx is canceled. The
// request must end by the deadline that start receives.
func await[T any](ctx context.Context, p *process, start func(deadline time.Time, done func(T, error))) (T, error) {
	var none, reply T
	err := ctx.Err()
	if err != nil {
		return none, err
	}
	if core.IsTransfer(ctx) {
		ctx, _ = scheduler{p}.WithTimeout(ctx, core.StallTimeout)
	}
	deadline, ok := ctx.Deadline()
	if !ok {
		deadline = p.monotonic().Add(2 * time.Second)
	}
	answered := make(chan struct{}, 1)
	start(deadline, func(r T, e error) {
		reply, err = r, e
		sched.Notify(answered)
	})
	if err := p.block(ctx, answered, sched.Forever); err != nil {
		return none, err
	}
	return reply, err
}

// scheduler implements sched.Scheduler for a process.
type scheduler struct{ p *process }

func (s scheduler) Now() time.Time { return s.p.monotonic() }

func (s scheduler) Go(f func()) {
	p := s.p
	if p.dead {
		return
	}
	var t *task
	if last := len(p.idleTasks) - 1; last >= 0 {
		t, p.idleTasks = p.idleTasks[last], p.idleTasks[:last]
	} else {
		t = newTask()
	}
	t.f, t.ctx, t.signal, t.until, t.err = f, nil, nil, 0, nil
	p.tasks = append(p.tasks, t)
}

func (s scheduler) Wait(ctx context.Context, signal <-chan struct{}, timeout time.Duration) error {
	if deadline, ok := ctx.Deadline(); ok {
		timeout = min(timeout, deadline.Sub(s.Now()))
	}
	if timeout == sched.Forever {
		return s.p.block(ctx, signal, sched.Forever)
	}
	s.p.after(timeout, func() {})
	return s.p.block(ctx, signal, s.p.w.now+timeout)
}

func (s scheduler) WithTimeout(ctx context.Context, timeout time.Duration) (context.Context, context.CancelFunc) {
	at := s.Now().Add(timeout)
	if earlier, ok := ctx.Deadline(); ok && earlier.Before(at) {
		at = earlier
	}
	return &deadlineContext{ctx, s.p, at}, func() {}
}

// deadlineContext is a context with a deadline in virtual time. It needs no timer, because Wait and
// await enforce the deadline.
type deadlineContext struct {
	context.Context
	p  *process
	at time.Time
}

func (c *deadlineContext) Deadline() (time.Time, bool) { return c.at, true }

func (c *deadlineContext) Err() error {
	if !c.p.monotonic().Before(c.at) {
		return context.DeadlineExceeded
	}
	return c.Context.Err()
}
