package service

import (
	"context"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/base/sched"
	"github.com/cambiumdb/cambium/distrib/internal/flow/admission"
	"github.com/cambiumdb/cambium/distrib/internal/flow/hotkey"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/vclock"
)

// call is one client operation, from request to response. The methods that start a call do not wait
// for other nodes. They return a cancel function, which the caller must invoke when ctx reaches the
// operation's deadline.
type call struct {
	server *Server
	ctx    context.Context
	// done is called once, when response is complete, possibly before the starting method returns.
	// It must not block.
	done func()

	opInfo
	causalContext vclock.Clock // the context that the client sent with a write

	// txnMemory covers the request of a transaction in a session, and grows to cover its response.
	txnMemory *admission.Reservation

	maxBytes int  // the size of the largest record that a get may fetch, or 0 for no limit
	reserved bool // the call has waited for the memory of its response
	withheld int  // if not 0, the get has failed because its record has this size

	response api.SessionResponse
}

// Start starts one operation as a session would, but on the caller's goroutine and without
// metrics. It does not wait for other nodes. The simulator's clients use it.
//
// done is called once, possibly before Start returns, and must not block. The caller must call
// cancel when the operation's deadline expires.
func (s *Server) Start(ctx context.Context, q *api.SessionRequest, done func(*api.SessionResponse)) (cancel func(cause error)) {
	c := &call{server: s, ctx: ctx}
	c.response.Id = q.GetId()
	p, f := s.admit(ctx, q, limits{node: s.limit})
	if f != nil {
		done(failureResponse(q.GetId(), f))
		return noCancel
	}
	c.done = func() {
		p.finish(s.opts.Now(), c.response.GetFailure())
		p.release()
		done(&c.response)
	}
	return c.start(q)
}

// runCall starts a call and returns it once it has its response. reserved is as in call.allow.
func runCall[Q any](ctx context.Context, s *Server, start func(*call, Q) (cancel func(cause error)), q Q, reserved int) *call {
	c := &call{server: s, ctx: ctx}
	c.allow(reserved)
	ended := make(chan struct{})
	c.done = func() { close(ended) }
	cancel := start(c, q)
	if s.opts.Scheduler.Wait(ctx, ended, sched.Forever) != nil {
		cancel(context.Cause(ctx))
		_ = s.opts.Scheduler.Wait(context.Background(), ended, sched.Forever) // this context is never done
	}
	return c
}

// noCancel is the cancel function of a call that needs no cancellation.
func noCancel(error) {}

// fail ends the call with the Failure that corresponds to err.
func (c *call) fail(err error) {
	c.noteWithheld(err)
	if c.op == "get" && c.withheld == 0 { // otherwise the get runs again
		c.recordTraffic(hotkey.Read, 0)
	}
	c.failWith(c.server.failure(c.ctx, c.opInfo, err))
}

func (c *call) failWith(f *api.Failure) {
	c.response.Result = &api.SessionResponse_Failure{Failure: f}
	c.done()
}

// getResponse converts a record as it appears at now, in Unix milliseconds.
func (c *call) getResponse(r core.Record, seen vclock.Clock, now int64) *api.GetResponse {
	return &api.GetResponse{Siblings: siblingsProto(c.namespace, r, now), Context: core.AppendContext(nil, c.key, seen)}
}

// finishGet ends a get that has read the key.
func (c *call) finishGet(g *api.GetResponse) {
	if o := c.server.opts.Operations; o != nil && len(g.Siblings) > 0 {
		o.Found(len(g.Siblings))
	}
	valueBytes := 0
	for _, s := range g.Siblings {
		valueBytes += len(s.Value)
	}
	c.recordTraffic(hotkey.Read, valueBytes)
	c.response.Result = &api.SessionResponse_Get{Get: g}
	c.done()
}

// finishPut ends a successful put or delete.
func (c *call) finishPut(p *api.PutResponse) {
	c.response.Result = &api.SessionResponse_Put{Put: p}
	c.done()
}
