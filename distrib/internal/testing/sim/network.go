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
	errBroken = errors.New("the connection broke: it may have been carried out")
	errSilent = fmt.Errorf("it may have been carried out: %w", context.DeadlineExceeded)
)

// call is a request of one process to another.
type call struct {
	from  *process
	done  func(reply any, err error)
	ended bool
}

// end brings an answer, or why there is none, in d.
func (c *call) end(d time.Duration, reply any, err error) {
	c.from.after(d, func() {
		if !c.ended {
			c.ended = true
			c.done(reply, err)
		}
	})
}

// delay is how long a message takes.
func (w *world) delay() time.Duration {
	if !w.healing && w.chance(w.late) {
		return w.between(10*time.Millisecond, 4*time.Second)
	}
	return w.between(100*time.Microsecond, w.slow)
}

func (w *world) lost(from, to uint64) bool {
	return w.cut[from][to] || !w.healing && w.chance(w.loss)
}

// ask sends a request. A node that does not run refuses the connection; what was on its way to one that dies ends with
// that connection; what is cut or lost is not heard of until the deadline.
func (p *process) ask(deadline time.Time, to uint64, what string, handle func(q *process) (any, error), done func(any, error)) {
	p.askLater(deadline, to, what, p.w.copies(), p.admitted(func(q *process, tell func(any, error)) { tell(handle(q)) }), done)
}

// copies is how many times a request comes.
func (w *world) copies() int {
	if w.chance(w.twice) {
		return 2
	}
	return 1
}

// admitted has a request let in by whom it comes to, as transport.Server does.
func (p *process) admitted(handle func(q *process, tell func(any, error))) func(q *process, tell func(any, error)) {
	epoch := p.mover.OldestEpoch()
	return func(q *process, tell func(any, error)) {
		if q == p {
			handle(q, tell)
			return
		}
		q.saw(p.n, epoch)
		release, err := q.mover.Admit(p.n.id, epoch)
		if err != nil {
			tell(nil, err)
			return
		}
		handle(q, func(reply any, err error) {
			release()
			tell(reply, err)
		})
	}
}

// askLater is ask where the answer takes its time, and the request comes so many times.
func (p *process) askLater(deadline time.Time, to uint64, what string, copies int, handle func(q *process, tell func(any, error)), done func(any, error)) {
	w, n := p.w, p.w.nodes[to-1]
	c := &call{from: p, done: done}
	c.end(deadline.Sub(p.now())+w.between(0, 5*time.Millisecond), nil, errSilent)
	w.trace(what, p.n.id, to)
	switch q := n.process; {
	case w.lost(p.n.id, to):
		w.trace("lost", p.n.id, to)
	case q == nil:
		if !w.lost(to, p.n.id) {
			c.end(w.delay(), nil, core.ErrUnreachable)
		}
	case !w.healing && w.chance(w.refuse):
		c.end(w.delay(), nil, fmt.Errorf("by chance: %w", core.ErrOverloaded))
	default:
		q.calls = append(open(q.calls), c)
		for range copies {
			q.after(w.delay(), func() {
				handle(q, func(reply any, err error) {
					w.trace("did "+what, to, p.n.id, err)
					if !w.lost(to, p.n.id) {
						p.saw(n, q.mover.OldestEpoch())
						c.end(w.delay(), reply, err)
					}
				})
			})
		}
	}
}

// open leaves calls out that have ended, now and then.
func open(calls []*call) []*call {
	if len(calls) < 64 {
		return calls
	}
	return slices.DeleteFunc(calls, func(c *call) bool { return c.ended || c.from.dead })
}

// transport is that of a coordinator.
type transport struct{ p *process }

var _ core.AsyncTransport = transport{}

func (t transport) StartPut(deadline time.Time, to uint64, r *core.PutRequest, done func(*core.PutReply, error)) {
	sent := t.p.sent()
	r = new(*r) // a copy of it may arrive behind the answer
	r.Value.Data = slices.Clone(r.Value.Data)
	t.p.ask(deadline, to, "put", func(q *process) (any, error) {
		defer q.wrote(t.p.n.id, sent, r.Key)
		return q.put(r)
	}, func(reply any, err error) {
		x, _ := reply.(*core.PutReply)
		done(x, err)
	})
}

func (t transport) StartMerge(deadline time.Time, to uint64, r *core.MergeRequest, done func(error)) {
	sent := t.p.sent()
	r = new(*r) // a copy of it may arrive behind the answer
	r.Record = slices.Clone(r.Record)
	for i := range r.Record {
		r.Record[i].Value.Data = slices.Clone(r.Record[i].Value.Data)
	}
	t.p.askLater(deadline, to, "merge", t.p.w.copies(), t.p.admitted(func(q *process, tell func(any, error)) {
		q.startMerge(r, func(err error) {
			q.wrote(t.p.n.id, sent, r.Key)
			tell(nil, err)
		})
	}), func(_ any, err error) { done(err) })
}

func (t transport) StartRead(deadline time.Time, to uint64, r *core.ReadRequest, done func(*core.ReadReply, error)) {
	t.p.ask(deadline, to, "read", func(q *process) (any, error) { return q.read(r) }, func(reply any, err error) {
		x, _ := reply.(*core.ReadReply)
		done(x, err)
	})
}

// The methods that wait are for the own node only: Go has them called by an event.

func (t transport) Put(_ context.Context, _ uint64, r *core.PutRequest) (*core.PutReply, error) {
	t.p.w.trace("own put", t.p.n.id, r.HintFor)
	return t.p.put(r)
}

func (t transport) Merge(_ context.Context, _ uint64, r *core.MergeRequest) error {
	t.p.w.trace("own merge", t.p.n.id, r.HintFor)
	return t.p.merge(r, r.Sync)
}

func (t transport) Read(_ context.Context, _ uint64, r *core.ReadRequest) (*core.ReadReply, error) {
	return t.p.read(r)
}

var errNot = errors.New("the simulator does not scan")

func (t transport) RangeHashes(context.Context, uint64, *core.RangeHashesRequest) ([]core.RangeHash, error) {
	return nil, errNot
}

func (t transport) Keys(context.Context, uint64, *core.KeysRequest) ([]core.KeyDots, error) {
	return nil, errNot
}
