package sim

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/cambiumdb/cambium/distrib/internal/core"
)

var (
	errBroken  = errors.New("connection broken; the request may have been executed")
	errTimeout = fmt.Errorf("the request may have been executed: %w", context.DeadlineExceeded)
)

// call is a request from one process to another.
type call struct {
	from  *process
	done  func(reply any, err error)
	ended bool
}

// end completes the call after delay d, unless it has completed by then.
func (c *call) end(d time.Duration, reply any, err error) {
	c.from.after(d, func() {
		if !c.ended {
			c.ended = true
			c.done(reply, err)
		}
	})
}

// delay returns a random network delay for one message.
func (w *world) delay() time.Duration {
	if !w.healing && w.chance(w.lateRate) {
		return w.between(10*time.Millisecond, 4*time.Second)
	}
	return w.between(100*time.Microsecond, w.maxDelay)
}

func (w *world) lost(from, to uint64) bool {
	return w.cut[from][to] || !w.healing && w.chance(w.lossRate)
}

// send sends a request that the receiver handles synchronously. A stopped node refuses the
// connection, and a node that dies breaks it. If the request or the reply is dropped, the call
// fails at its deadline.
func (p *process) send(deadline time.Time, to uint64, label string, handle func(q *process) (any, error), done func(any, error)) {
	p.sendAsync(deadline, to, label, p.w.copies(), p.withAdmission(func(q *process, reply func(any, error)) { reply(handle(q)) }), done)
}

// copies returns how many times the network delivers a request.
func (w *world) copies() int {
	if w.chance(w.duplicateRate) {
		return 2
	}
	return 1
}

// withAdmission wraps handle in the receiver's epoch check, as transport.Server does.
func (p *process) withAdmission(handle func(q *process, reply func(any, error))) func(q *process, reply func(any, error)) {
	epoch := p.rebalancer.OldestEpoch()
	return func(q *process, reply func(any, error)) {
		if q == p {
			handle(q, reply)
			return
		}
		q.onPeerEpoch(p.n, epoch)
		release, err := q.rebalancer.Admit(p.n.id, epoch)
		if err != nil {
			reply(nil, err)
			return
		}
		handle(q, func(result any, err error) {
			release()
			reply(result, err)
		})
	}
}

// sendAsync is like send, but the handler may reply later, and the request is delivered copies
// times.
func (p *process) sendAsync(deadline time.Time, to uint64, label string, copies int, handle func(q *process, reply func(any, error)), done func(any, error)) {
	w, n := p.w, p.w.nodes[to-1]
	c := &call{from: p, done: done}
	c.end(deadline.Sub(p.now())+w.between(0, 5*time.Millisecond), nil, errTimeout)
	w.trace(label, p.n.id, to)
	switch q := n.process; {
	case w.lost(p.n.id, to):
		w.trace("dropped", p.n.id, to)
	case q == nil:
		if !w.lost(to, p.n.id) {
			c.end(w.delay(), nil, core.ErrUnreachable)
		}
	case !w.healing && w.chance(w.refuseRate):
		c.end(w.delay(), nil, fmt.Errorf("injected rejection: %w", core.ErrOverloaded))
	default:
		q.calls = append(pruneCalls(q.calls), c)
		for range copies {
			q.after(w.delay(), func() {
				handle(q, func(result any, err error) {
					w.trace("handled "+label, to, p.n.id, err)
					if !w.lost(to, p.n.id) {
						p.onPeerEpoch(n, q.rebalancer.OldestEpoch())
						c.end(w.delay(), result, err)
					}
				})
			})
		}
	}
}

// pruneCalls removes the completed calls from a list once it has grown long.
func pruneCalls(calls []*call) []*call {
	if len(calls) < 64 {
		return calls
	}
	return slices.DeleteFunc(calls, func(c *call) bool { return c.ended || c.from.dead })
}

// transport is the network as seen by the coordinator of one process.
type transport struct{ p *process }

var _ core.AsyncTransport = transport{}

func (t transport) StartPut(deadline time.Time, to uint64, r *core.PutRequest, done func(*core.PutReply, error)) {
	sent := t.p.sendTime()
	r = new(*r) // a duplicate may arrive after the reply
	r.Value.Data = slices.Clone(r.Value.Data)
	t.p.send(deadline, to, "put", func(q *process) (any, error) {
		defer q.onWrite(t.p.n.id, sent, r.Key)
		return q.put(r)
	}, func(reply any, err error) {
		x, _ := reply.(*core.PutReply)
		done(x, err)
	})
}

func (t transport) StartMerge(deadline time.Time, to uint64, r *core.MergeRequest, done func(error)) {
	sent := t.p.sendTime()
	r = new(*r) // a duplicate may arrive after the reply
	r.Record = slices.Clone(r.Record)
	for i := range r.Record {
		r.Record[i].Value.Data = slices.Clone(r.Record[i].Value.Data)
	}
	t.p.sendAsync(deadline, to, "merge", t.p.w.copies(), t.p.withAdmission(func(q *process, reply func(any, error)) {
		q.startMerge(r, func(err error) {
			q.onWrite(t.p.n.id, sent, r.Key)
			reply(nil, err)
		})
	}), func(_ any, err error) { done(err) })
}

func (t transport) StartRead(deadline time.Time, to uint64, r *core.ReadRequest, done func(*core.ReadReply, error)) {
	t.p.send(deadline, to, "read", func(q *process) (any, error) { return q.read(r) }, func(reply any, err error) {
		x, _ := reply.(*core.ReadReply)
		done(x, err)
	})
}

// The coordinator uses the blocking methods only for its own node, through Options.Go, which runs
// them as events.

func (t transport) Put(_ context.Context, _ uint64, r *core.PutRequest) (*core.PutReply, error) {
	t.p.w.trace("local put", t.p.n.id, r.HintFor)
	return t.p.put(r)
}

func (t transport) Merge(_ context.Context, _ uint64, r *core.MergeRequest) error {
	t.p.w.trace("local merge", t.p.n.id, r.HintFor)
	return t.p.merge(r, r.Sync)
}

func (t transport) Read(_ context.Context, _ uint64, r *core.ReadRequest) (*core.ReadReply, error) {
	return t.p.read(r)
}

var errNoScans = errors.New("the simulator does not support RangeHashes or Keys requests")

func (t transport) RangeHashes(context.Context, uint64, *core.RangeHashesRequest) ([]core.RangeHash, error) {
	return nil, errNoScans
}

func (t transport) Keys(context.Context, uint64, *core.KeysRequest) ([]core.KeyDots, error) {
	return nil, errNoScans
}
