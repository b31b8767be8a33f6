package linear

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/register"
	"github.com/cambiumdb/cambium/distrib/node/internal/coord/coordinator"
)

// maxDoublings limits the growth of forwardTimeout.
const maxDoublings = 10

// forwarding is one request to a peer to execute an operation.
type forwarding struct {
	to      uint64
	retried bool              // the request was marked as a retry
	expires time.Time         // when to assume that the request or its reply was lost
	timer   coordinator.Timer // fires once per ping interval
}

// mayForwardTo reports whether the operation may be forwarded to node. The caller must hold o.mu.
func (o *linearizableOp) mayForwardTo(node uint64) bool {
	return !o.op.Relayed && !slices.Contains(o.failedAt, node)
}

// canForward is mayForwardTo for a caller that does not hold o.mu.
func (o *linearizableOp) canForward(node uint64) bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	return !o.ended && o.mayForwardTo(node)
}

// markIfRetried marks a write as a retry if a peer may apply it too. The caller must hold o.mu.
func (o *linearizableOp) markIfRetried() {
	if o.isWrite() && o.inDoubt > 0 {
		o.op.Retried = true
	}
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
	o.markIfRetried()
	op := o.op
	op.Relayed, op.AllowLargeRecord = o.from == fromPeer, o.recordBytes > smallRecordBytes
	f := &forwarding{to: to, retried: op.Retried, expires: c.Clock.Now().Add(o.forwardTimeout())}
	f.timer = c.Clock.AfterFunc(min(c.pingInterval(to), o.forwardTimeout()), func() { o.checkForwarding(f) })
	o.forwarding = f
	o.forwards++
	o.inDoubt++
	c.Work.Add(1)
	o.mu.Unlock()
	deadline := earliest(o.deadline, c.Clock.Now().Add(c.BackgroundTimeout))
	c.opts.Registers.StartOperate(deadline, to, o.key, register.AppendOperation(nil, &op), func(result []byte, err error) {
		defer c.Work.Done()
		o.handleForwardReply(f, result, err)
	})
}

// forwardTimeout returns how long to wait for a peer that answers pings. A contended write may wait
// there for its turn. By then, a retry might no longer find the outcome in the register's history.
//
// The timeout doubles with each retry. A peer that answers only pings is replaced once a request
// reaches BackgroundTimeout before its retry is due. Replacing it sooner would add proposers to a
// key that is already slow, and their preemptions would keep it slow.
func (o *linearizableOp) forwardTimeout() time.Duration {
	timeout := o.c.TimeoutFor(o.bytes+o.extraBytes) / 4 << min(o.forwards, maxDoublings)
	if o.op.ReadModifyWrite() {
		timeout += 2 * o.c.ReplicaTimeout
	}
	return timeout
}

// stopWaiting stops waiting for the current forwarding, if there is one. Its reply may still
// complete the operation. The caller must hold o.mu.
func (o *linearizableOp) stopWaiting() {
	if o.forwarding != nil {
		o.forwarding.timer.Stop()
		o.forwarding = nil
	}
}

// checkForwarding routes the operation again if the peer is silent or suspect, or f has
// expired. Any other peer is chosen again, to avoid a competing proposer.
func (o *linearizableOp) checkForwarding(f *forwarding) {
	c := o.c
	o.mu.Lock()
	if o.forwarding != f {
		o.mu.Unlock()
		return
	}
	c.Work.Add(1) // safe, because o has not ended and still counts in Work
	defer c.Work.Done()
	group := c.groupOf(o.token)
	suspect := c.Liveness(f.to) == core.Suspect && c.avoids(&group, f.to)
	lost := c.pingAndCheckSilent(f.to) && canAbandon(&group, f.to, c.downMask(&group))
	if !lost && !suspect && (c.Clock.Now().Before(f.expires) || c.Congested(f.to)) {
		f.timer.Reset(c.pingInterval(f.to))
		o.mu.Unlock()
		return
	}
	o.stopWaiting()
	o.mu.Unlock()
	o.route()
}

// handleForwardReply handles the result of a forwarded operation. If the peer did not produce a
// definite result, the operation goes to the next owner.
func (o *linearizableOp) handleForwardReply(f *forwarding, body []byte, err error) {
	// A node that no longer receives requests can still answer old ones. Only a ping ends silence.
	if !o.c.Peers.Get(f.to).Silent() {
		o.c.ObserveReply(f.to, err)
	}
	var r register.Result
	if err == nil {
		r, err = register.DecodeResult(body)
	}
	o.mu.Lock()
	if o.ended {
		o.mu.Unlock()
		return
	}
	if errors.Is(err, core.ErrRefused) || (err == nil && r.Outcome != register.Unknown) {
		o.inDoubt--
	}
	current := o.forwarding == f
	if current {
		o.stopWaiting()
	}
	fail := func(outcome coordinator.Outcome, cause error) {
		o.finish(nil, o.failure(outcome, o.c.groupOf(o.token).Replicas, nil, cause))
	}
	// The rejection of a retry cancels all attempts. Any other rejection is final only if there is
	// no other attempt.
	final := !o.isWrite() || r.Verdict <= register.AlreadyApplied || f.retried || (current && o.inDoubt == 0)
	r.Op = o.id
	switch {
	case err == nil && r.Outcome == register.OK && final:
		r.Record = withData(&r, &o.op, o.op.Value.Data)
		o.finish(newResult(r), nil)
	case err == nil && r.Outcome == register.Failed && r.Verdict == register.Aborted:
		fail(coordinator.Failed, ErrCancelled)
	case !current: // a later attempt determines the result
		o.mu.Unlock()
	case err == nil && r.Verdict == register.Withheld && o.extraBytes == 0:
		if err := o.admitWithheld(r.WithheldBytes); err != nil {
			fail(o.failureOutcome(), err)
			return
		}
		o.forwards--
		o.forward(f.to)
	case err == nil && r.Outcome == register.Failed && r.Verdict == register.TooLarge:
		fail(o.failureOutcome(), ErrTooLarge)
	case err == nil && r.Verdict == register.HistoryFull:
		fail(o.failureOutcome(), errHistoryFull)
	case err == nil && r.Verdict == register.HistoryExpired: // no other owner knows more
		fail(coordinator.Unknown, ErrHistoryExpired)
	case errors.Is(err, core.ErrOverloaded) && o.inDoubt == 0: // a second proposer would add load
		fail(coordinator.Failed, o.withRecordSize(err))
	case !o.deadline.IsZero() && !o.c.Clock.Now().Before(o.deadline): // the caller is about to cancel o
		o.mu.Unlock()
	default:
		o.failedAt = append(o.failedAt, f.to)
		o.mu.Unlock()
		o.route()
	}
}

// StartForwarded executes an operation that another node has forwarded to this one. It may relay
// the operation once, to an owner that precedes this node and that the sender cannot reach. The
// encodings and the contract of done are those of core.RegisterTransport.StartOperate. The
// operation is canceled at deadline. StartForwarded retains key and operation.
func (c *Coordinator) StartForwarded(deadline time.Time, key, operation []byte, done func(result []byte, err error)) {
	op, err := register.DecodeOperation(operation)
	if err != nil {
		done(nil, fmt.Errorf("%w: %w", err, core.ErrRefused))
		return
	}
	o, err := c.newOp(key, op, fromPeer)
	if err != nil {
		done(encodeForwardedResult(&op, nil, err))
		return
	}
	o.notify = func(out *Result, err error) { done(encodeForwardedResult(&op, out, err)) }
	o.mu.Lock()
	o.deadline = deadline
	o.expiry = c.Clock.AfterFunc(deadline.Sub(c.Clock.Now()), func() { o.cancel(context.DeadlineExceeded) })
	o.mu.Unlock()
	o.route()
}

// encodeForwardedResult encodes the reply to the forwarding node. It omits the value that op wrote,
// because that node already has it.
func encodeForwardedResult(op *register.Operation, out *Result, err error) (result []byte, failed error) {
	if err == nil && mayRepeat(op, out.Verdict) {
		// The record may have grown since the operation was admitted.
		if bytes := (core.PageEntry{Record: out.Record}).Bytes(); withholds(op, bytes) {
			err = &core.WithheldError{Bytes: bytes}
		}
	}
	var e *coordinator.Error
	var large *core.WithheldError
	switch {
	case err == nil:
		r := out.Result
		r.Record = withData(&r, op, nil)
		return register.AppendResult(nil, &r), nil
	case errors.As(err, &large):
		r := register.Result{Op: op.ID, Outcome: register.Failed, Verdict: register.Withheld, WithheldBytes: uint64(large.Bytes)}
		return register.AppendResult(nil, &r), nil
	case !errors.As(err, &e):
	case errors.Is(err, ErrCancelled):
		return register.AppendResult(nil, &register.Result{Op: op.ID, Outcome: register.Failed, Verdict: register.Aborted}), nil
	case errors.Is(err, ErrHistoryExpired):
		return register.AppendResult(nil, &register.Result{Op: op.ID, Outcome: register.Unknown, Verdict: register.HistoryExpired}), nil
	case e.Outcome == coordinator.Unknown:
		return register.AppendResult(nil, &register.Result{Op: op.ID, Outcome: register.Unknown}), nil
	case errors.Is(err, errHistoryFull):
		return register.AppendResult(nil, &register.Result{Op: op.ID, Outcome: register.Failed, Verdict: register.HistoryFull}), nil
	case errors.Is(err, ErrTooLarge):
		return register.AppendResult(nil, &register.Result{Op: op.ID, Outcome: register.Failed, Verdict: register.TooLarge}), nil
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
