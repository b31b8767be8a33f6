package service

import (
	"cmp"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/flow/hotkey"
	"github.com/cambiumdb/cambium/distrib/internal/model/clockoffset"
	"github.com/cambiumdb/cambium/distrib/internal/model/register"
	"github.com/cambiumdb/cambium/distrib/node/internal/coord/quorum"
)

// start starts the operation that q requests.
func (c *call) start(q *api.SessionRequest) (cancel func(cause error)) {
	switch op := q.GetOp().(type) {
	case *api.SessionRequest_Get:
		return c.get(op.Get)
	case *api.SessionRequest_Reserve:
		return c.reserve(op.Reserve)
	case *api.SessionRequest_Put:
		return c.put(op.Put)
	case *api.SessionRequest_Delete:
		return c.del(op.Delete)
	case *api.SessionRequest_CompareAndSwap:
		return c.compareAndSwap(op.CompareAndSwap)
	case *api.SessionRequest_Txn, *api.SessionRequest_TxnStatus:
		return c.startTxn(q)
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
	if o.OmitValues {
		return c.getVersions(o)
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

// getVersions starts a get without values. It avoids the register, whose messages carry them.
func (c *call) getVersions(o quorum.ReadOptions) (cancel func(cause error)) {
	if c.linearizable {
		o.R = 0 // a majority
		o.Strict = true
	}
	o.MaxBytes = c.maxBytes
	return c.server.opts.Quorum.StartGet(c.ctx, c.key, o, func(r *quorum.ReadResult, err error) {
		g, err := c.quorumResponse(r, err)
		if err != nil {
			c.fail(err)
			return
		}
		for _, s := range g.Siblings {
			s.Value = nil // hints and unlearned writes come with their values
		}
		c.finishGet(g)
	})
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
	g.Answered, g.Repaired = c.server.acksProto(r.Acks), len(r.Stale) > 0
	return g, nil
}

func (c *call) put(q *api.PutRequest) (cancel func(cause error)) {
	now, clockErr := c.server.opts.Time.Now()
	at, refused := c.server.timestamp()
	v, err := c.server.valueOf(q, now.Latest, at)
	return c.write(q, v, q.GetTtlMs(), now, cmp.Or(refused, err, clockErr))
}

func (c *call) del(q *api.DeleteRequest) (cancel func(cause error)) {
	now, err := c.server.opts.Time.Now()
	at, refused := c.server.timestamp()
	return c.write(q, distrib.Value{Deleted: true, Time: at}, 0, now, cmp.Or(refused, err))
}

// timestamp returns the timestamp of a new write. It checks Node.CanServe first, because the
// clock may have to wait for a store that hangs.
func (s *Server) timestamp() (distrib.Timestamp, error) {
	if err := s.opts.Node.CanServe(); err != nil {
		return 0, err
	}
	return s.clock.Tick(), nil
}

// write stores v. valueErr is the error from reading the time or validating v, if there was one.
func (c *call) write(q writeRequest, v distrib.Value, ttlMs uint64, now clockoffset.Reading, valueErr error) (cancel func(cause error)) {
	s := c.server
	var keyErr error
	c.opInfo, keyErr = s.newOpInfo(c.ctx, writeName(v.Deleted), q, q.GetLevel(), s.opts.Now())
	c.recordTraffic(hotkey.Write, len(v.Data))
	o, err := c.writeOptions(q, now)
	if err = cmp.Or(keyErr, err, valueErr, checkTTL(now, ttlMs, c.linearizable || o.W != 1)); err != nil {
		c.fail(err)
		return noCancel
	}
	if c.linearizable {
		return c.writeLinearizable(q, v, ttlMs, o)
	}
	return c.writeEventual(q, v, o)
}

// writeName returns the name of a write in messages.
func writeName(isDelete bool) string {
	if isDelete {
		return "delete"
	}
	return "put"
}
