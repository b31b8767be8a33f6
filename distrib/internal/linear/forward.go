package linear

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/coordinator"
	"github.com/cambiumdb/cambium/distrib/internal/core"
	"github.com/cambiumdb/cambium/distrib/internal/register"
)

// canForward reports whether the operation may be handed to another node, which it may once.
func (o *linearizableOp) canForward() bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	return !o.localOnly && !o.forwarded && !o.ended
}

// forwardWithdrawn hands an operation to another node that the proposer of this one has no more.
func (o *linearizableOp) forwardWithdrawn(to uint64) {
	o.mu.Lock()
	o.proposer = nil
	if o.cancelCause != nil && !o.ended { // it was not with the proposer when its caller went
		group := o.c.groupOf(o.token)
		o.finish(nil, o.failure(o.failureOutcome(), group.Replicas, nil, o.cancelCause))
		return
	}
	o.forward(to)
}

// forward asks another node to carry the operation out. o.mu is held, and released.
func (o *linearizableOp) forward(to uint64) {
	if o.ended {
		o.mu.Unlock()
		return
	}
	c := o.c
	o.forwarded, o.awaitingPeer = true, true
	o.timer = c.Clock.AfterFunc(c.TimeoutFor(o.bytes)/4, func() { o.onForwardTimeout(to) })
	body := register.AppendOperation(nil, &o.op)
	o.mu.Unlock()
	c.Work.Add(1)
	c.opts.Registers.StartOperate(c.Clock.Now().Add(c.BackgroundTimeout), to, o.key, body, func(result []byte, err error) {
		defer c.Work.Done()
		o.handleForwardReply(to, result, err)
	})
}

// onForwardTimeout has this node carry out what another does not answer, though that one may do so still.
func (o *linearizableOp) onForwardTimeout(to uint64) {
	c := o.c
	o.mu.Lock()
	if o.ended || !o.awaitingPeer {
		o.mu.Unlock()
		return
	}
	c.Work.Add(1) // o is counted still
	defer c.Work.Done()
	o.peerMayApply, o.localOnly = true, true
	o.mu.Unlock()
	c.ReportUnresponsive([]uint64{to})
	o.route()
}

// handleForwardReply takes what another node says of the operation.
func (o *linearizableOp) handleForwardReply(to uint64, body []byte, err error) {
	o.c.ObserveReply(to, err)
	var r register.Result
	if err == nil {
		r, err = register.DecodeResult(body)
	}
	o.mu.Lock()
	o.awaitingPeer = false
	if o.ended {
		o.mu.Unlock()
		return
	}
	o.timer.Stop()
	r.Op = o.id
	ordered := err == nil && r.Outcome == register.OK
	switch {
	case ordered && o.isWrite() && r.Verdict > register.AlreadyApplied && o.proposer != nil:
		o.mu.Unlock() // the try of this node may still do it
		return
	case ordered:
		r.Record = withData(&r, &o.op, o.op.Value.Data)
		o.finish(newResult(r), nil)
		return
	case err == nil && r.Outcome == register.Failed:
		group := o.c.groupOf(o.token)
		o.finish(nil, o.failure(coordinator.Failed, group.Replicas, nil, ErrCancelled))
		return
	case !errors.Is(err, core.ErrRefused): // also one that is UNKNOWN
		o.peerMayApply = true
	}
	o.localOnly = true
	o.mu.Unlock()
	o.route()
}

// StartForwarded carries out an operation that another node has handed to this one: operation and result are those of
// core.Registers, and so is done. The operation is given up at deadline.
func (c *Coordinator) StartForwarded(deadline time.Time, key, operation []byte, done func(result []byte, err error)) {
	op, err := register.DecodeOperation(operation)
	if err != nil {
		done(nil, fmt.Errorf("%w: %w", err, core.ErrRefused))
		return
	}
	o, err := c.newOp(key, op, fromPeer)
	if err != nil {
		done(nil, fmt.Errorf("%w: %w", err, core.ErrRefused))
		return
	}
	o.notify = func(out *Result, err error) { done(encodeForwardedResult(&op, out, err)) }
	o.mu.Lock()
	o.timer = c.Clock.AfterFunc(deadline.Sub(c.Clock.Now()), func() { o.cancel(context.DeadlineExceeded) })
	o.mu.Unlock()
	o.route()
}

// encodeForwardedResult is what the node is told that has handed an operation on. It has the bytes of its own value.
func encodeForwardedResult(op *register.Operation, out *Result, err error) (result []byte, failed error) {
	var e *coordinator.Error
	switch {
	case err == nil:
		r := out.Result
		r.Record = withData(&r, op, nil)
		return register.AppendResult(nil, &r), nil
	case !errors.As(err, &e):
	case errors.Is(err, ErrCancelled):
		return register.AppendResult(nil, &register.Result{Op: e.OpID, Outcome: register.Failed, Verdict: register.Aborted}), nil
	case e.Outcome == coordinator.Unknown:
		return register.AppendResult(nil, &register.Result{Op: e.OpID, Outcome: register.Unknown}), nil
	}
	return nil, fmt.Errorf("%w: %w", err, core.ErrRefused)
}

// withData is the record of op's result with data as the bytes of the version that this try has written, if any.
func withData(r *register.Result, op *register.Operation, data []byte) core.Record {
	i := slices.IndexFunc(r.Record, func(s distrib.Sibling) bool { return s.Op == op.ID })
	if op.Kind != register.Put || r.Verdict != register.Done || i < 0 {
		return r.Record
	}
	record := slices.Clone(r.Record) // the proposer keeps it
	record[i].Value.Data = data
	return record
}
