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

// mayHand reports whether the operation may be handed to another node, which it may once.
func (o *operating) mayHand() bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	return !o.here && !o.handed && !o.ended
}

// handOver hands an operation to another node that the proposer of this one has no more.
func (o *operating) handOver(to uint64) {
	o.mu.Lock()
	o.at = nil
	if o.why != nil && !o.ended { // it was not with the proposer when its caller went
		group := o.c.groupOf(o.token)
		o.end(nil, o.failure(o.without(), group.Replicas, nil, o.why))
		return
	}
	o.hand(to)
}

// hand asks another node to carry the operation out. o.mu is held, and released.
func (o *operating) hand(to uint64) {
	if o.ended {
		o.mu.Unlock()
		return
	}
	c := o.c
	o.handed, o.away = true, true
	o.timer = c.Clock.AfterFunc(c.TimeoutFor(o.bytes)/4, func() { o.impatient(to) })
	body := register.AppendOperation(nil, &o.op)
	o.mu.Unlock()
	c.Work.Add(1)
	c.opts.Registers.StartOperate(c.Clock.Now().Add(c.BackgroundTimeout), to, o.key, body, func(result []byte, err error) {
		defer c.Work.Done()
		o.answered(to, result, err)
	})
}

// impatient has this node carry out what another does not answer, though that one may do so still.
func (o *operating) impatient(to uint64) {
	c := o.c
	o.mu.Lock()
	if o.ended || !o.away {
		o.mu.Unlock()
		return
	}
	c.Work.Add(1) // o is counted still
	defer c.Work.Done()
	o.tried, o.here = true, true
	o.mu.Unlock()
	c.ReportUnresponsive([]uint64{to})
	o.route()
}

// answered takes what another node says of the operation.
func (o *operating) answered(to uint64, body []byte, err error) {
	o.c.ObserveReply(to, err)
	var r register.Result
	if err == nil {
		r, err = register.DecodeResult(body)
	}
	o.mu.Lock()
	o.away = false
	if o.ended {
		o.mu.Unlock()
		return
	}
	o.timer.Stop()
	r.Op = o.id
	ordered := err == nil && r.Outcome == register.OK
	switch {
	case ordered && o.changes() && r.Verdict > register.AlreadyApplied && o.at != nil:
		o.mu.Unlock() // the try of this node may still do it
		return
	case ordered:
		r.Record = withData(&r, &o.op, o.op.Value.Data)
		o.end(newResult(r), nil)
		return
	case err == nil && r.Outcome == register.Failed:
		group := o.c.groupOf(o.token)
		o.end(nil, o.failure(coordinator.Failed, group.Replicas, nil, ErrCancelled))
		return
	case !errors.Is(err, core.ErrRefused): // also one that is UNKNOWN
		o.tried = true
	}
	o.here = true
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
	o, err := c.newOperating(key, op, fromNode)
	if err != nil {
		done(nil, fmt.Errorf("%w: %w", err, core.ErrRefused))
		return
	}
	o.tell = func(out *Result, err error) { done(served(&op, out, err)) }
	o.mu.Lock()
	o.timer = c.Clock.AfterFunc(deadline.Sub(c.Clock.Now()), func() { o.giveUp(context.DeadlineExceeded) })
	o.mu.Unlock()
	o.route()
}

// served is what the node is told that has handed an operation on. It has the bytes of its own value.
func served(op *register.Operation, out *Result, err error) (result []byte, failed error) {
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
