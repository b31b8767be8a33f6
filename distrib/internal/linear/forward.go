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

// canForward reports whether the operation may be forwarded. It is forwarded at most once.
func (o *linearizableOp) canForward() bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	return !o.localOnly && !o.forwarded && !o.ended
}

// forwardWithdrawn forwards an operation that has been withdrawn from the local proposer.
func (o *linearizableOp) forwardWithdrawn(to uint64) {
	o.mu.Lock()
	o.proposer = nil
	if o.cancelCause != nil && !o.ended { // it was canceled after the withdrawal
		group := o.c.groupOf(o.token)
		o.finish(nil, o.failure(o.failureOutcome(), group.Replicas, nil, o.cancelCause))
		return
	}
	o.forward(to)
}

// forward asks another node to execute the operation. The caller must hold o.mu, which forward
// releases.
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

// onForwardTimeout executes the operation locally because the peer has not replied in time. The
// peer may still execute it too.
func (o *linearizableOp) onForwardTimeout(to uint64) {
	c := o.c
	o.mu.Lock()
	if o.ended || !o.awaitingPeer {
		o.mu.Unlock()
		return
	}
	c.Work.Add(1) // safe, because o has not ended and still counts in Work
	defer c.Work.Done()
	o.peerMayApply, o.localOnly = true, true
	o.mu.Unlock()
	c.ReportUnresponsive([]uint64{to})
	o.route()
}

// handleForwardReply handles the result of a forwarded operation. If the peer did not produce a
// definite result, the operation is executed locally.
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
		o.mu.Unlock() // the peer did not apply the write, but the local attempt still may
		return
	case ordered:
		r.Record = withData(&r, &o.op, o.op.Value.Data)
		o.finish(newResult(r), nil)
		return
	case err == nil && r.Outcome == register.Failed:
		group := o.c.groupOf(o.token)
		o.finish(nil, o.failure(coordinator.Failed, group.Replicas, nil, ErrCancelled))
		return
	case !errors.Is(err, core.ErrRefused): // a lost reply, or an unknown outcome
		o.peerMayApply = true
	}
	o.localOnly = true
	o.mu.Unlock()
	o.route()
}

// StartForwarded executes an operation that another node has forwarded to this one, and does not
// forward it again. The encodings and the contract of done are those of
// core.RegisterTransport.StartOperate. The operation is canceled at deadline.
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

// encodeForwardedResult encodes the reply to the forwarding node. It omits the value that op wrote,
// because that node already has it.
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

// withData returns r.Record with the value of the version that op has just written, if there is
// one, replaced by data.
func withData(r *register.Result, op *register.Operation, data []byte) core.Record {
	i := slices.IndexFunc(r.Record, func(s distrib.Sibling) bool { return s.Op == op.ID })
	if op.Kind != register.Put || r.Verdict != register.Done || i < 0 {
		return r.Record
	}
	record := slices.Clone(r.Record) // the proposer still uses the original
	record[i].Value.Data = data
	return record
}
