package service

import (
	"context"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/coordinator"
	"github.com/cambiumdb/cambium/distrib/internal/core"
	"github.com/cambiumdb/cambium/distrib/internal/quorum"
	"github.com/cambiumdb/cambium/distrib/internal/vclock"
)

// call is an operation from its request to its answer. The methods that start one wait for no other node. ctx ends at the operation's
// deadline: then the giveUp that they return is to be called with its cause.
type call struct {
	server *Server
	ctx    context.Context
	done   func() // is called once, when response has its result, maybe before the start returns. It must not wait.

	opInfo
	causalContext vclock.CausalContext // what a writer had seen
	eventual      bool                 // it is a write that its namespace has sent to the register

	response api.SessionResponse
}

// runCall carries out what start starts while its caller waits.
func runCall[Q any](ctx context.Context, s *Server, start func(*call, Q) (cancel func(cause error)), q Q) *api.SessionResponse {
	c := &call{server: s, ctx: ctx}
	r, _ := coordinator.Await(ctx, func(done func(*api.SessionResponse, error)) func(error) {
		c.done = func() { done(&c.response, nil) }
		return start(c, q)
	})
	return r
}

// noCancel gives up what has ended.
func noCancel(error) {}

// fail ends the call with what err means.
func (c *call) fail(err error) { c.failWith(c.server.failure(c.ctx, c.opInfo, err)) }

func (c *call) failWith(f *api.Failure) {
	c.response.Result = &api.SessionResponse_Failure{Failure: f}
	c.done()
}

// getResponse is what a reader at now, in milliseconds since 1970, is told of a record.
func (c *call) getResponse(r core.Record, seen vclock.CausalContext, now int64) *api.GetResponse {
	return &api.GetResponse{Siblings: siblingsProto(r, now), Context: core.AppendContext(nil, c.key, seen)}
}

// finishGet ends a get.
func (c *call) finishGet(g *api.GetResponse) {
	c.response.Result = &api.SessionResponse_Get{Get: g}
	c.done()
}

// finishPut ends a put or a delete.
func (c *call) finishPut(r *quorum.WriteResult) {
	c.server.warnAboutSiblings(c.opInfo, r.Siblings)
	c.response.Result = &api.SessionResponse_Put{Put: &api.PutResponse{
		Context:        core.AppendContext(nil, c.key, r.Context),
		Acknowledged:   c.server.acksProto(r.Acks),
		Siblings:       uint32(r.Siblings),
		OpId:           c.id[:],
		Linearizable:   r.Linearizable,
		UnmergedWrites: uint32(r.UnmergedWrites),
	}}
	c.done()
}
