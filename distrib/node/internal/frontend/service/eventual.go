package service

import (
	"cmp"
	"crypto/sha256"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/model/clockoffset"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/node/internal/coord/quorum"
)

// reserve starts the first step of an eventual write.
func (c *call) reserve(q *api.ReserveRequest) (cancel func(cause error)) {
	s := c.server
	now, clockErr := s.opts.Time.Now()
	var keyErr error
	c.opInfo, keyErr = s.newOpInfo(c.ctx, writeName(q.GetDelete()), q, q.GetLevel(), s.opts.Now())
	at, refused := s.timestamp()
	v, valueErr := s.reservedValue(q, now.Latest, at)
	o, err := c.writeOptions(q, now)
	if err == nil && c.linearizable {
		err = errLinearizableTicket
	}
	if err = cmp.Or(keyErr, refused, err, valueErr, clockErr, checkTTL(now, q.GetTtlMs(), o.W != 1)); err != nil {
		c.fail(err)
		return noCancel
	}
	return s.opts.Quorum.StartReserve(c.ctx, c.key, v, o, func(t *quorum.Ticket, err error) {
		if err != nil {
			c.fail(err)
			return
		}
		c.response.Result = &api.SessionResponse_Reserve{Reserve: &api.ReserveResponse{Ticket: s.encodeTicket(t, c.key, q.GetValueSha256())}}
		c.done()
	})
}

var errLinearizableTicket = invalid("a linearizable write has no ticket: identify it with op_id and since")

// writeOptions returns the options of a write that c.opInfo describes.
func (c *call) writeOptions(q versionedRequest, now clockoffset.Reading) (o quorum.WriteOptions, err error) {
	if o.W, err = quorumOf(q.GetLevel()); err != nil {
		return o, err
	}
	if o.Context, err = core.DecodeContext(c.key, q.GetContext()); err != nil {
		return o, invalid("%s", err)
	}
	o.Overwrite = len(q.GetContext()) == 0 || (c.namespace.LastWriteWins() && !linearizable(q.GetLevel()))
	o.Strict, o.Sync = q.GetLevel().GetStrict(), c.server.opts.Sync
	clock := c.server.clock
	o.Timestamp = func() distrib.Timestamp { return clock.Tick() }
	if cutoff := cutoffOf(c.ctx); cutoff != 0 {
		o.Overwrite, o.Timestamp = false, func() distrib.Timestamp { return distrib.Timestamp(cutoff) }
	}
	if now.Checked {
		o.Now = now.Earliest.UnixMilli()
	}
	return o, nil
}

// writeEventual stores v under the request's ticket. Without a ticket, it makes a new write.
func (c *call) writeEventual(q writeRequest, v distrib.Value, o quorum.WriteOptions) (cancel func(cause error)) {
	s := c.server
	var ticket *quorum.Ticket
	var err error
	switch {
	case len(q.GetOpId()) > 0 || q.GetRetried() || q.GetSince() != 0:
		err = invalid("op_id, since and retried apply only to linearizable writes: to retry an eventual write, get a ticket from Reserve")
	case len(q.GetTicket()) == 0:
		return s.opts.Quorum.StartPut(c.ctx, c.key, v, o, c.handlePutResult)
	case len(q.GetContext()) > 0 || v.Expires != 0:
		err = invalid("a ticket already fixes the context and the expiry time: pass them only to Reserve")
	case v.Deleted:
		ticket, err = s.decodeTicket(q.GetTicket(), c.key, nil)
	default:
		digest := sha256.Sum256(v.Data)
		ticket, err = s.decodeTicket(q.GetTicket(), c.key, digest[:])
	}
	if err == nil && ticket.Version.Value.Type != v.Type {
		err = invalid("the ticket is for a %s, but the value is a %s: pass the same type to Reserve and Put", ticket.Version.Value.Type, v.Type)
	}
	if err != nil {
		c.fail(err)
		return noCancel
	}
	return s.opts.Quorum.StartStore(c.ctx, c.key, ticket, v.Data, o, c.handlePutResult)
}

func (c *call) handlePutResult(r *quorum.WriteResult, err error) {
	if err != nil {
		c.fail(err)
		return
	}
	if c.namespace.LastWriteWins() {
		r.Siblings = 1
	}
	c.server.warnAboutSiblings(c.opInfo, r.Siblings)
	c.finishPut(&api.PutResponse{
		Context: core.AppendContext(nil, c.key, r.Context), Acknowledged: c.server.acksProto(r.Acks), Siblings: uint32(r.Siblings), Dot: dotProto(r.Dot),
	})
}
