package sim

import (
	"context"
	"slices"
	"time"

	"google.golang.org/grpc/codes"

	"github.com/cambiumdb/cambium/distrib"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/core"
	"github.com/cambiumdb/cambium/distrib/internal/testing/check"
)

// client runs one operation at a time until the load ends. It sends API messages to random nodes.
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
	ops     []distrib.OpID // the writes that the client knows context to cover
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

// read performs an eventual get and passes the response to then, or nil on failure.
func (c *client) read(key string, then func(*response)) { c.attempt(c.newRead(key, true, then)) }

// get is like read, but linearizable.
func (c *client) get(key string, then func(*response)) { c.attempt(c.newRead(key, false, then)) }

// write performs a write, and then moves on.
func (c *client) write(x *operation) {
	w := c.w
	if x.TTL > 0 && w.chance(300) {
		x.expiresMillis = startTime.Add(w.now + w.clockJumps + time.Duration(x.TTL)).UnixMilli()
	}
	w.history.of(x.Key).begin(x)
	c.attempt(x)
}

// attempt sends an operation to a random node.
func (c *client) attempt(x *operation) {
	w := c.w
	here := w.presentNodes()
	p := here[w.rng.IntN(len(here))].process
	if slices.Contains(here, x.via) {
		p, x.via = x.via.process, nil
	}
	x.attemptsLeft--
	if p == nil {
		w.after(w.delay(), func() { c.onFailure(x, &api.Failure{Outcome: api.Failure_FAILED, Message: "connection refused"}) })
		return
	}
	x.Retried = x.Retried || (x.uncertain && !x.askStatus)
	w.trace("request", c.id, p.n.id, describeRequest{x})
	ended := false
	end := func(r *api.SessionResponse) {
		if !ended {
			ended = true
			c.onResponse(x, r)
		}
	}
	timeout, delay := w.upTo(50*time.Millisecond, 300*time.Millisecond, time.Second, 2500*time.Millisecond), w.delay()
	if x.writes() && !x.askStatus && w.chance(w.lateAttemptRate) {
		// The connection breaks, but the node still executes the attempt, perhaps much later. By
		// then the client may have retried or aborted the operation, and started others.
		delay = w.upTo(0, time.Millisecond, 200*time.Millisecond, 2*time.Second, 8*time.Second)
		w.lastAttemptAt = max(w.lastAttemptAt, w.now+delay)
		w.after(w.delay(), func() { end(nil) })
	}
	q := x.request()
	p.after(delay, func() {
		w.trace("execute", c.id, p.n.id, shortOp(x.Op))
		if q.GetOpStatus() == nil {
			x.executedAt = append(x.executedAt, w.now)
		}
		w.noteClock(x, p)
		if x.onExecute != nil {
			x.onExecute(p)
		}
		cancel := p.Service.Start(context.Background(), q, func(r *api.SessionResponse) {
			x.Age = ageOf(r.GetGet())
			w.noteClock(x, p)
			w.after(w.delay(), func() { end(r) })
		})
		p.after(timeout, func() { cancel(context.DeadlineExceeded) })
	})
	w.after(timeout+w.between(0, 100*time.Millisecond), func() { end(nil) })
}

// onResponse handles the response to an attempt. r is nil if there was none.
func (c *client) onResponse(x *operation, r *api.SessionResponse) {
	switch f := r.GetFailure(); {
	case r == nil:
		c.onFailure(x, &api.Failure{Outcome: api.Failure_UNKNOWN, Message: "no response"})
	case f.GetReason() == api.ReasonMismatch:
		x.Mismatch = true
		c.onValues(x, f.GetCurrent())
	case f != nil:
		if code := codes.Code(f.Code); (f.Outcome == api.Failure_UNKNOWN) != (code == codes.Unknown) {
			c.w.history.violation(c.w, "%q: the outcome %s has the gRPC code %s, which misleads a retry policy: %s",
				x.Key, f.Outcome, code, f.Message)
		}
		c.onFailure(x, f)
	case r.GetGet() != nil:
		if x.onGet != nil {
			x.onGet(r.GetGet())
		}
		c.onValues(x, r.GetGet())
	case r.GetPut() != nil:
		c.onPut(x, r.GetPut())
	case r.GetCompareAndSwap() != nil:
		x.Mismatch = !r.GetCompareAndSwap().GetSwapped()
		c.onValues(x, r.GetCompareAndSwap().GetCurrent())
	case r.GetOpStatus().GetStatus() == api.OpStatusResponse_COMMITTED:
		c.complete(x, check.OK, nil)
	case r.GetOpStatus().GetStatus() == api.OpStatusResponse_ABORTED:
		c.complete(x, check.Failed, nil)
	default:
		c.complete(x, check.Unknown, nil)
	}
}

// onFailure retries an operation, queries its status or completes it.
func (c *client) onFailure(x *operation, f *api.Failure) {
	w := c.w
	w.trace("failure", c.id, uint64(f.Outcome), shortOp(x.Op), f.Reason, f.Message)
	x.uncertain = x.uncertain || f.Outcome != api.Failure_FAILED
	switch f.Reason {
	case api.ReasonTooManySiblings:
		x.TooManySiblings, c.refused = true, true
		w.stats.Refused++
	case api.ReasonInvalidArgument:
		w.history.violation(w, "%q: a valid request was rejected: %s", x.Key, f.Message)
	}
	switch {
	case !x.writes():
		x.then(nil)
	case f.Reason == api.ReasonAborted:
		c.complete(x, check.Failed, nil)
	case x.attemptsLeft > 0:
		w.after(w.upTo(0, 50*time.Millisecond, 300*time.Millisecond, 1500*time.Millisecond), func() { c.attempt(x) })
	case x.uncertain && !x.Eventual && !x.askStatus && w.chance(700):
		x.askStatus, x.attemptsLeft = true, 2
		c.attempt(x)
	case x.uncertain:
		c.complete(x, check.Unknown, nil)
	default:
		c.complete(x, check.Failed, nil)
	}
}

// onValues handles a response that holds the key's values.
func (c *client) onValues(x *operation, g *api.GetResponse) {
	w, k := c.w, c.w.history.of(x.Key)
	r := &response{context: g.Context}
	for _, s := range g.Siblings {
		if !s.Deleted {
			r.found, r.values = append(r.found, distrib.OpID(s.OpId)), append(r.values, s.Value)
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
	r.ops = slices.Clone(r.found)
	for op := range causal.Ops() {
		if !slices.Contains(r.found, op) {
			r.ops = append(r.ops, op)
		}
	}
	x.Found, x.Covered, x.Version = r.found, r.ops[len(r.found):], g.Version
	x.Age = ageOf(g)
	x.Duplicates, x.Covers = k.checkValues(w, g.Siblings, causal), k.coverageOf(w, causal)
	// If an earlier attempt applied a swap, the response may show later writes.
	x.FoundUnknown = x.writes() && !x.Mismatch && !slices.Equal(r.found, []distrib.OpID{x.Op})
	if len(r.ops) > 0 { // a fallback without a hint must not count towards "not found"
		x.Owners -= countFallbacks(g.Answered)
	}
	c.complete(x, check.OK, r)
}

// onPut handles the response to a successful put or delete.
func (c *client) onPut(x *operation, p *api.PutResponse) {
	if x.Eventual && p.Linearizable {
		c.w.stats.RoutedToRegister++
	}
	x.Eventual, x.Version = !p.Linearizable, p.Version
	fallbacks := countFallbacks(p.Acknowledged)
	x.Owners, x.Fallback = x.Owners-fallbacks, fallbacks > 0
	c.w.history.of(x.Key).writes[x.Op].acks = p.Acknowledged
	causal := must(core.DecodeContext([]byte(x.Key), p.Context))
	for op := range causal.Ops() {
		x.Covered = append(x.Covered, op)
	}
	// The context covers this write and those that it replaced, and no others.
	var r *response
	if causal.HasOp(x.Op) {
		x.Covers = c.w.history.of(x.Key).coverageOf(c.w, causal)
		r = (&response{context: p.Context, ops: []distrib.OpID{x.Op}})
		if !x.Delete {
			r.found, r.values = r.ops, [][]byte{[]byte(x.Value)}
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
	w.trace("done", c.id, uint64(outcome), &x.Step, shortOps(x.Covered), x.Version)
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
	if x.uncertain {
		c.stickyKey = x.Key
	}
	x.then(r)
}
