package txn

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/base/sched"
	"github.com/cambiumdb/cambium/distrib/internal/flow/admission"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/register"
	protocol "github.com/cambiumdb/cambium/distrib/internal/model/txn"
	"github.com/cambiumdb/cambium/distrib/node/internal/coord/coordinator"
	"github.com/cambiumdb/cambium/distrib/node/internal/coord/linear"
)

const (
	// maxParallelSteps limits the steps that one transaction has in flight.
	maxParallelSteps = 64
	// The pause before a step is repeated doubles within these bounds.
	minRetryDelay, maxRetryDelay = 10 * time.Millisecond, 320 * time.Millisecond
)

// executor implements protocol.Registers for one caller.
type executor struct {
	c   *Coordinator
	ctx context.Context
	// reserve is Request.Reserve. If it is nil, the size of the replies is not limited.
	reserve func(bytes int) bool
	// background means that no client waits for the steps. A step that has failed is then repeated
	// only once, because a later sweep or waiting operation repeats all of them.
	background bool
}

// newExecutor returns an executor whose steps no node sheds. That would waste the earlier steps, or
// leave keys held.
func (c *Coordinator) newExecutor(ctx context.Context) *executor {
	return &executor{c: c, ctx: admission.WithContinuation(ctx)}
}

// goBackground calls f concurrently, with an executor that gives up after the timeout.
func (c *Coordinator) goBackground(timeout time.Duration, f func(*executor)) {
	rt := c.opts.Linear.Runtime
	rt.Work.Go(rt.Scheduler, func() {
		ctx, cancel := rt.Scheduler.WithTimeout(context.Background(), timeout)
		defer cancel()
		x := c.newExecutor(ctx)
		x.background = true
		f(x)
	})
}

// batch is the state of one call of execute.
type batch struct {
	*executor
	steps       []protocol.Step
	replies     []protocol.Reply
	bytes       int   // of the records in the replies
	outOfMemory bool  // reserve has refused them
	failure     error // why the steps that remain are pointless
}

// execute runs the steps, and retries those that shouldRetry selects until the context is done. A
// failed Release then continues in the background. A failed Resolve does not, because its memory is
// no longer reserved.
func (x *executor) execute(steps ...protocol.Step) []protocol.Reply {
	b := &batch{executor: x, steps: steps, replies: make([]protocol.Reply, len(steps))}
	pending := make([]int, len(steps))
	for i := range pending {
		pending[i] = i
	}
	for delay := minRetryDelay; ; delay = min(2*delay, maxRetryDelay) {
		b.run(pending)
		before := len(pending)
		pending = slices.DeleteFunc(pending, func(i int) bool { return !b.shouldRetry(i) })
		if len(pending) == 0 || b.failure != nil || x.ctx.Err() != nil || (x.background && delay > minRetryDelay) {
			break
		}
		// An attempt that waited for admission would keep its other keys, unseen by older attempts.
		if len(pending) == before && steps[0].Op.Kind == register.Intend {
			break
		}
		_ = sched.Sleep(x.ctx, x.c.opts.Linear.Scheduler, delay) // run checks the context
	}
	if b.outOfMemory && b.failure == nil {
		b.failure = &core.WithheldError{Bytes: b.bytes}
	}
	var cleanup []protocol.Step
	for i := range b.replies {
		if b.failure != nil && b.replies[i].Verdict == register.Done { // any other verdict says more
			b.replies[i].Err = b.failure
		}
		if b.replies[i].Err != nil && steps[i].Op.Kind == register.Release && x.ctx.Err() != nil && !x.background {
			cleanup = append(cleanup, protocol.Step{Key: slices.Clone(steps[i].Key), Op: steps[i].Op})
		}
	}
	if len(cleanup) > 0 {
		x.c.goBackground(pushTimeout, func(x *executor) { x.execute(cleanup...) })
	}
	return b.replies
}

// run executes the steps with the given indexes once.
func (b *batch) run(indexes []int) {
	type ended struct {
		index  int
		result *linear.Result
		err    error
	}
	lin := b.c.opts.Linear
	results := make(chan ended, len(indexes))
	wake := make(chan struct{}, 1)
	cancels := make([]func(error), 0, len(indexes))
	var stop error // once it is set, the steps in flight have been canceled
	for finished := 0; finished < len(indexes); {
		if cause := cmp.Or(b.failure, b.ctx.Err()); stop == nil && cause != nil {
			stop = cause
			for _, cancel := range cancels {
				cancel(cause)
			}
		}
		started := len(cancels)
		switch {
		case len(results) > 0:
			e := <-results
			b.storeReply(e.index, e.result, e.err)
			finished++
		case started < len(indexes) && stop != nil:
			results <- ended{indexes[started], nil, stop}
			cancels = append(cancels, nil)
		case started < len(indexes) && started-finished < maxParallelSteps:
			i := indexes[started]
			op, earlier := &b.steps[i].Op, &b.replies[i]
			op.Retried = (earlier.Outcome == register.Unknown && op.ID != distrib.OpID{}) || (earlier.Err != nil && op.EndsIntent())
			cancels = append(cancels, lin.StartOperate(b.ctx, b.steps[i].Key, *op, func(r *linear.Result, err error) {
				results <- ended{i, r, err}
				sched.Notify(wake)
			}))
		case stop != nil:
			_ = lin.Scheduler.Wait(context.Background(), wake, sched.Forever) // this context is never done
		default:
			_ = lin.Scheduler.Wait(b.ctx, wake, sched.Forever) // the loop checks the context
		}
	}
}

// storeReply stores the result of one execution of a step.
func (b *batch) storeReply(i int, r *linear.Result, err error) {
	reply := &b.replies[i]
	if err == nil {
		*reply = protocol.Reply{Result: r.Result}
		b.countRecord(reply)
		return
	}
	// An earlier failure explains more than the end of the context.
	if reply.Err == nil || b.ctx.Err() == nil {
		reply.Err = err
	}
	if e, ok := errors.AsType[*coordinator.Error](err); ok && e.Outcome == coordinator.Unknown {
		reply.Outcome = register.Unknown
	}
	reply.Outcome = max(reply.Outcome, register.Failed)
	if errors.Is(err, linear.ErrCancelled) {
		reply.Outcome, reply.Verdict = register.Failed, register.Aborted
	}
	if kind := b.steps[i].Op.Kind; (kind == register.Get || kind == register.Intend) && !b.shouldRetry(i) && b.failure == nil {
		b.failure = err
	}
}

// countRecord applies the limits on size and memory to a reply, and drops a record that exceeds
// them.
func (b *batch) countRecord(reply *protocol.Reply) {
	bytes := coordinator.ValueBytes(reply.Record)
	if b.reserve == nil || bytes == 0 || !b.readsValues() {
		return
	}
	b.bytes += bytes
	if b.bytes > distrib.MaxTxnBytes {
		b.failure = ErrTooLarge
	}
	b.outOfMemory = b.outOfMemory || b.failure != nil || !b.reserve(b.bytes)
	if b.outOfMemory {
		reply.Record = nil
	}
}

// readsValues reports whether the caller needs the values in the replies.
func (b *batch) readsValues() bool { return !b.steps[0].Op.OmitValues }

// shouldRetry reports whether to execute a step again. After an outage, it retries a Resolve and a
// Put with an unknown outcome, and a Release once. After other failures, the client retries the
// whole transaction.
func (b *batch) shouldRetry(i int) bool {
	reply, op := &b.replies[i], &b.steps[i].Op
	switch {
	case reply.Err == nil:
		return false
	case reply.Verdict == register.Aborted, errors.Is(reply.Err, linear.ErrHistoryExpired):
		return op.ID == distrib.OpID{} // the next execution gets a new ID
	case op.Kind == register.Resolve:
		return !b.c.opts.Topology().IsOrphan(b.steps[i].Key)
	case op.Kind == register.Intend && errors.Is(reply.Err, core.ErrHotKey):
		return false
	case op.Kind == register.Release && !op.Retried:
		return true
	}
	return (op.Kind == register.Put && reply.Outcome == register.Unknown) || errors.Is(reply.Err, core.ErrOverloaded)
}
