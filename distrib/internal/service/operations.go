package service

import (
	"cmp"
	"crypto/rand"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/clockoffset"
	"github.com/cambiumdb/cambium/distrib/internal/hotkey"
	"github.com/cambiumdb/cambium/distrib/internal/quorum"
	"github.com/cambiumdb/cambium/distrib/internal/register"
)

// start starts the operation that q requests.
func (c *call) start(q *api.SessionRequest) (cancel func(cause error)) {
	switch op := q.GetOp().(type) {
	case *api.SessionRequest_Get:
		return c.get(op.Get)
	case *api.SessionRequest_Put:
		return c.put(op.Put)
	case *api.SessionRequest_Delete:
		return c.del(op.Delete)
	case *api.SessionRequest_CompareAndSwap:
		return c.compareAndSwap(op.CompareAndSwap)
	}
	return c.opStatus(q.GetOpStatus())
}

func (c *call) get(q *api.GetRequest) (cancel func(cause error)) {
	s := c.server
	var keyErr error
	c.opInfo, keyErr = s.newOpInfo(c.ctx, "get", q, q.GetLevel(), s.opts.Now())
	o, err := readOptions(q)
	_, clockErr := s.opts.Time.Now()
	if err = cmp.Or(keyErr, err, clockErr); err != nil {
		c.fail(err)
		return noCancel
	}
	if c.linearizable {
		return c.operate(register.Operation{Kind: register.Get, AllowUncommitted: q.GetUncommitted()}, (*call).handleLinearizableGet)
	}
	o.MaxBytes = c.maxBytes
	if q.GetMaxStalenessMs() > 0 && s.opts.HotReadRate > 0 {
		return c.getStale(q, o)
	}
	return s.opts.Quorum.StartGet(c.ctx, c.key, o, c.handleGetResult)
}

func (c *call) handleGetResult(r *quorum.ReadResult, err error) {
	g, err := c.quorumResponse(r, err)
	if err != nil {
		c.fail(err)
		return
	}
	c.finishGet(g)
}

// quorumResponse converts the result of a quorum get.
func (c *call) quorumResponse(r *quorum.ReadResult, err error) (*api.GetResponse, error) {
	if err != nil {
		return nil, err
	}
	now, err := c.server.expiryTime(r)
	if err != nil {
		return nil, err
	}
	g := c.getResponse(r.Record, r.Context, now)
	g.Answered, g.Repaired, g.Linearizable = c.server.acksProto(r.Acks), len(r.Stale) > 0, r.Linearizable
	return g, nil
}

func (c *call) put(q *api.PutRequest) (cancel func(cause error)) {
	now, clockErr := c.server.opts.Time.Now()
	v, err := valueOf(q, now.Latest, c.server.clock.Tick())
	return c.write(q, v, "put", now, cmp.Or(err, clockErr))
}

func (c *call) del(q *api.DeleteRequest) (cancel func(cause error)) {
	now, err := c.server.opts.Time.Now()
	return c.write(q, distrib.Value{Deleted: true, Time: c.server.clock.Tick()}, "delete", now, err)
}

// write stores v. valueErr is the error from reading the time or validating v, if there was one.
func (c *call) write(q writeRequest, v distrib.Value, op string, now clockoffset.Reading, valueErr error) (cancel func(cause error)) {
	s := c.server
	var keyErr error
	c.opInfo, keyErr = s.newOpInfo(c.ctx, op, q, q.GetLevel(), s.opts.Now())
	c.recordTraffic(hotkey.Write, len(v.Data))
	o, err := writeOptions(q, c.key, s.opts.Sync)
	if err = cmp.Or(keyErr, err, valueErr, c.checkWriteTime(now, q, c.linearizable || o.W != 1)); err != nil {
		c.fail(err)
		return noCancel
	}
	o.Op = ensureOpID(o.Op)
	c.id, c.causalContext = o.Op, o.Context
	if c.namespace.LastWriteWins() && !linearizable(q.GetLevel()) {
		o.Overwrite = true
	}
	if c.linearizable {
		return c.writeLinearizable(q, v, o.Overwrite)
	}
	o.Since = sinceOf(q, now)
	if now.Checked {
		o.Now = now.Earliest.UnixMilli()
	}
	return s.opts.Quorum.StartPut(c.ctx, c.key, v, o, c.handlePutResult)
}

func (c *call) handlePutResult(r *quorum.WriteResult, err error) {
	if err != nil {
		c.fail(err)
		return
	}
	c.finishPut(r)
}

// ensureOpID returns id, or a random ID if id is zero. The client needs the ID to query the status
// of the write.
func ensureOpID(id distrib.OpID) distrib.OpID {
	if id == (distrib.OpID{}) {
		_, _ = rand.Read(id[:]) // never fails
	}
	return id
}

// opStatus starts a query for the status of an earlier write.
func (c *call) opStatus(q *api.OpStatusRequest) (cancel func(cause error)) {
	s := c.server
	var level *api.Level
	if q.GetLinearizable() {
		level = linearizableLevel
	}
	var keyErr error
	c.opInfo, keyErr = s.newOpInfo(c.ctx, "resolve", q, level, s.opts.Now())
	id, err := opID(q.GetOpId())
	_, clockErr := s.opts.Time.Now()
	if err = cmp.Or(keyErr, err, clockErr); err != nil {
		c.fail(err)
		return noCancel
	}
	c.id = id
	if c.linearizable { // the register aborts the write if it has not been applied
		op := register.Operation{Kind: register.OpStatus, ID: id, Since: distrib.Timestamp(q.GetSince())}
		return c.operate(op, (*call).handleLinearizableStatus)
	}
	// An eventual query blocks, so it gets a goroutine. It ends when c.ctx does.
	s.blocking.Go(func() {
		status, acks, err := s.opts.Quorum.OpStatus(c.ctx, c.key, id, distrib.Timestamp(q.GetSince()))
		if err != nil {
			c.fail(err)
			return
		}
		c.finishOpStatus(&api.OpStatusResponse{Status: quorumStatuses[status], Answered: s.acksProto(acks)})
	})
	return noCancel
}

func (c *call) finishOpStatus(r *api.OpStatusResponse) {
	c.response.Result = &api.SessionResponse_OpStatus{OpStatus: r}
	c.done()
}
