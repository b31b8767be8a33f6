package sim

import (
	"slices"
	"time"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/flow/retry"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/node/internal/testing/check"
)

// client runs one operation at a time until the load ends. It calls the API as the Go client does.
type client struct {
	w           *world
	id          uint64
	clockOffset time.Duration // the error of its estimate of the cluster's time
	writes      uint64
	sequence    core.Sequence // issues IDs for linearizable writes; reset after an unknown outcome
	// The first and the latest response with a context, by key.
	first, latest map[string]*response
	busy          bool
	refused       bool   // its last write was refused for siblings
	stickyKey     string // a key to favor next, because an attempt of a write to it may still arrive
}

// response holds the parts of a response on which later operations build.
type response struct {
	context []byte
	ops     []distrib.OpID // the writes that context covers
	found   []distrib.OpID // the writes of values
	values  [][]byte       // the live values
	expires bool           // one of them has a TTL
}

func (w *world) addClient() *client {
	c := &client{
		w: w, id: uint64(len(w.clients)) + 1, clockOffset: w.goodClockOffset(), first: map[string]*response{},
		latest: map[string]*response{},
	}
	w.clients = append(w.clients, c)
	return c
}

// clusterTime returns the client's estimate of the cluster's time.
func (c *client) clusterTime() distrib.Timestamp {
	return distrib.TimestampOf(startTime.Add(c.w.now + c.w.clockJumps + c.clockOffset))
}

// read performs an eventual get and passes the response to then, or nil on failure.
func (c *client) read(key string, then func(*response)) { c.runRead(c.newRead(key, true, then)) }

// get is like read, but linearizable.
func (c *client) get(key string, then func(*response)) { c.runRead(c.newRead(key, false, then)) }

func (c *client) runRead(x *operation) {
	c.send(x, getRequest, false, func(r *api.SessionResponse, _ *retry.State) {
		if r == nil {
			x.then(nil)
			return
		}
		if x.onGet != nil {
			x.onGet(r.GetGet())
		}
		c.onValues(x, r.GetGet())
	})
}

// write performs a write, and then moves on.
func (c *client) write(x *operation) {
	w := c.w
	if x.TTL > 0 && w.chance(300) {
		x.expiresMillis = startTime.Add(w.now + w.clockJumps + time.Duration(x.TTL)).UnixMilli()
	}
	w.history.of(x.Key).begin(x)
	// A delete always gets a ticket, because no value would identify its version.
	switch x.oneCall = x.Eventual && !x.Delete && w.chance(w.oneCallRate); {
	case x.oneCall:
		x.maxNodes = 1
		c.apply(x, false)
	case x.Eventual:
		c.reserve(x)
	default:
		c.apply(x, false)
	}
}

// reserve gets a ticket for an eventual write, and then stores the write or abandons the ticket.
func (c *client) reserve(x *operation) {
	w := c.w
	x.ticket = nil
	c.send(x, reserveRequest, false, func(r *api.SessionResponse, _ *retry.State) {
		if r == nil || w.chance(w.abandonRate) {
			c.complete(x, check.Failed, nil)
			return
		}
		x.ticket, x.Reserved = r.GetReserve().GetTicket(), int64(w.now)
		if s := w.history.of(x.Key).writes[x.Op]; !s.applied {
			s.dot = versionOf(x.ticket).Dot
		}
		c.apply(x, false)
	})
}

// apply sends the request that makes a write take effect. retried is set if the caller repeats a
// write whose outcome was unknown.
func (c *client) apply(x *operation, retried bool) {
	c.send(x, applyRequest, retried, func(r *api.SessionResponse, s *retry.State) {
		switch f := s.Reported(); {
		case r.GetPut() != nil:
			c.onPut(x, r.GetPut())
		case r.GetTxn() != nil:
			c.onTxn(x.txn, r.GetTxn())
		case r != nil:
			x.Mismatch = !r.GetCompareAndSwap().GetSwapped()
			c.onValues(x, r.GetCompareAndSwap().GetCurrent())
		case !retried && !x.reissued && !x.oneCall && x.txn == nil && retry.NeedsNewIdentity(f.GetReason(), s.Ambiguous()):
			c.reissue(x)
		case s.Ambiguous():
			c.onUnknown(x)
		case f.GetReason() == api.ReasonMismatch:
			x.Mismatch = true
			c.onValues(x, f.GetCurrent())
		default:
			c.complete(x, check.Failed, nil)
		}
	})
}

// reissue gives a write a new ticket or operation ID, as the Go client does once. The old one must
// never take effect.
func (c *client) reissue(x *operation) {
	c.w.stats.Reissued++
	x.reissued = true
	if x.Eventual {
		c.reserve(x)
		return
	}
	next := *x
	next.Op, next.executedAt, x.then = c.newLinearOp(), nil, func(*response) {}
	c.complete(x, check.Failed, nil)
	c.w.history.of(x.Key).begin(&next)
	c.apply(&next, false)
}

// onUnknown acts as the caller of a write whose outcome is unknown. It retries the write with the
// same identity, asks for its status or gives up.
func (c *client) onUnknown(x *operation) {
	w := c.w
	x.uncertain = true
	switch {
	case x.retriesLeft > 0 && !x.oneCall:
		x.retriesLeft--
		w.stats.CallerRetries++
		delay := w.upTo(0, 50*time.Millisecond, 300*time.Millisecond, 1500*time.Millisecond)
		if x.Eventual && w.chance(300) { // the client runs other operations meanwhile
			delay = w.upTo(time.Second, 4*time.Second, 15*time.Second)
			c.detach(x)
		}
		w.after(delay, func() { c.apply(x, true) })
	case !x.Eventual && w.chance(700):
		c.send(x, statusRequest, false, func(r *api.SessionResponse, _ *retry.State) { c.onStatus(x, r.GetOpStatus()) })
	default:
		c.complete(x, check.Unknown, nil)
	}
}

// detach lets the client move on while x is unfinished.
func (c *client) detach(x *operation) {
	then := x.then
	c.stickyKey = x.Key
	c.w.detached++
	x.then = func(*response) { c.w.detached-- }
	then(nil)
}

// onStatus completes a linearizable write with the answer to a status query, which may be nil.
func (c *client) onStatus(x *operation, r *api.OpStatusResponse) {
	x.askedStatus = true
	switch r.GetStatus() {
	case api.OpStatusResponse_COMMITTED:
		c.complete(x, check.OK, nil)
	case api.OpStatusResponse_ABORTED:
		c.complete(x, check.Failed, nil)
	default:
		c.complete(x, check.Unknown, nil)
	}
}

// onValues handles a response that holds the key's values.
func (c *client) onValues(x *operation, g *api.GetResponse) {
	w, k := c.w, c.w.history.of(x.Key)
	r := &response{context: g.Context}
	for _, s := range g.Siblings {
		if !s.Deleted {
			r.found, r.values = append(r.found, k.checkValue(w, s)), append(r.values, s.Value)
			r.expires = r.expires || s.ExpiresMs != 0
		}
	}
	if g.Uncommitted { // x had no effect
		w.stats.Uncommitted++
		x.then = func(*response) { c.swapUncommitted(x.Key, r) }
		c.complete(x, check.Failed, nil)
		return
	}
	if len(g.Context) == 0 {
		w.history.violation(w, "%q: a response has no context, so a write based on it would overwrite", x.Key)
	}
	causal := must(core.DecodeContext([]byte(x.Key), g.Context))
	r.ops = k.coveredBy(causal)
	x.Found, x.Covered, x.Covers = r.found, r.ops, k.coverageOf(causal)
	x.Version, x.Age = g.Version, ageOf(g)
	// If an earlier attempt applied a swap, the response may show later writes.
	x.FoundUnknown = x.writes() && !x.Mismatch && !slices.Equal(r.found, []distrib.OpID{x.Op})
	if !causal.Empty() { // a fallback without a hint must not count towards "not found"
		x.Owners -= countFallbacks(g.Answered)
	}
	if x.Owners == 1 && len(g.Answered) == 1 && slices.Contains(x.unnoticedRemovals, g.Answered[0].Node) {
		x.Owners = 0
	}
	c.complete(x, check.OK, r)
}

// onPut handles the response to a successful put or delete.
func (c *client) onPut(x *operation, p *api.PutResponse) {
	w, k := c.w, c.w.history.of(x.Key)
	fallbacks, stored := countFallbacks(p.Acknowledged), k.writes[x.Op]
	x.Owners, x.Fallback, x.Version, stored.acks = x.Owners-fallbacks, fallbacks > 0, p.Version, p.Acknowledged
	causal := must(core.DecodeContext([]byte(x.Key), p.Context))
	if x.Eventual {
		k.markApplied(w, stored, dotOf(p.Dot))
	}
	k.checkSiblingCount(w, stored, p)
	x.Covered = k.coveredBy(causal)
	// The context lacks a linearizable write that was replaced before its retry.
	var r *response
	if slices.Contains(x.Covered, x.Op) {
		x.Covers = k.coverageOf(causal)
		r = &response{context: p.Context, ops: x.Covered}
		if !x.Delete {
			r.found, r.values = []distrib.OpID{x.Op}, [][]byte{[]byte(x.Value)}
		}
	}
	c.complete(x, check.OK, r)
}

func countFallbacks(acks []*api.Ack) (n int) {
	for _, a := range acks {
		if a.FallbackFor != "" {
			n++
		}
	}
	return n
}

// complete records the outcome of an operation and continues with r, which may be nil.
func (c *client) complete(x *operation, outcome check.Outcome, r *response) {
	w := c.w
	x.Outcome, x.Return = outcome, int64(w.now)
	w.trace("done", c.id, uint64(outcome), &x.Step, x.Version)
	if x.txn != nil {
		c.completeTxn(x.txn)
		x.then(r)
		return
	}
	w.history.record(w, x)
	if r != nil {
		c.latest[x.Key] = r
		if c.first[x.Key] == nil {
			c.first[x.Key] = r
		}
	}
	if outcome == check.Unknown && !x.Eventual {
		c.sequence = core.Sequence{}
	}
	if x.uncertain || x.Retried {
		c.stickyKey = x.Key
	}
	x.then(r)
}
