package sim

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/node/internal/server"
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
	c.from.w.after(d, func() {
		if c.ended { // as at most deadlines, so the process need not poll its tasks
			return
		}
		c.from.do(func() {
			if !c.ended { // a pause may have deferred both the reply and the deadline
				c.ended = true
				c.done(reply, err)
			}
		})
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
	return w.cut[from][to] || (!w.healing && w.chance(w.lossRate))
}

// copies returns how many times the network delivers a request.
func (w *world) copies() int {
	if w.chance(w.duplicateRate) {
		return 2
	}
	return 1
}

// newCall returns a call that fails at its deadline, unless it has completed by then.
func (p *process) newCall(deadline time.Time, done func(any, error)) *call {
	c := &call{from: p, done: done}
	c.end(deadline.Sub(p.monotonic())+p.w.between(0, 5*time.Millisecond), nil, errTimeout)
	return c
}

// typed adapts a callback to the untyped reply of a call.
func typed[T any](done func(T, error)) func(any, error) {
	return func(reply any, err error) {
		r, _ := reply.(T)
		done(r, err)
	}
}

// handler executes a request on the process q that received it.
type handler func(q *process, reply func(any, error))

// deliver sends a request the given number of times. A stopped node refuses the connection, and a
// node that dies breaks it. If the request or the reply is dropped, the call fails at its deadline.
func (p *process) deliver(deadline time.Time, to uint64, label string, copies int, handle handler, done func(any, error)) {
	w, c := p.w, p.newCall(deadline, done)
	w.trace(label, p.n.id, to)
	p.countMessage(label, to)
	switch q := w.nodes[to-1].running; {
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
			q.after(w.delay()+q.useCPU(w.requestCost), func() {
				if p.dead && w.chance(500) { // the request was still in the sender's queue
					return
				}
				handle(q, func(result any, err error) {
					w.trace("handled "+label, to, p.n.id, err)
					if !w.lost(to, p.n.id) {
						c.end(w.delay()+w.congestion(p.n), result, err)
					}
				})
			})
		}
	}
}

// useCPU appends work to the queue of the node's only CPU, and returns the time until it is done.
func (p *process) useCPU(cost time.Duration) time.Duration {
	p.n.busyUntil = max(p.n.busyUntil, p.w.now) + cost
	return p.n.busyUntil - p.w.now
}

// countMessage counts a request to another node.
func (p *process) countMessage(label string, to uint64) {
	if to == p.n.id {
		return
	}
	p.w.meter.onMessage(label, p.w.now)
	if l := p.w.large; l != nil {
		l.messages[label]++
	}
}

// pruneCalls removes the completed calls from a list once it has grown long.
func pruneCalls(calls []*call) []*call {
	if len(calls) < 64 {
		return calls
	}
	return slices.DeleteFunc(calls, func(c *call) bool { return c.ended || c.from.dead })
}

// network implements server.Network for a process.
type network struct{ p *process }

// callMembership calls a method of the membership service, which also answers during startup.
func callMembership[Q, A any](ctx context.Context, p *process, addr, label string, r Q,
	method func(*server.Server, context.Context, Q) (A, error)) (A, error) {
	return await(ctx, p, func(deadline time.Time, done func(A, error)) {
		to := p.w.hosts[addr]
		if to == nil {
			typed(done)(nil, core.ErrUnreachable)
			return
		}
		p.deliver(deadline, to.id, label, 1, func(q *process, reply func(any, error)) { reply(method(q.Server, context.Background(), r)) }, typed(done))
	})
}

func (n network) Hello(ctx context.Context, addr string, r *api.HelloRequest) (*api.HelloResponse, string, error) {
	response, err := callMembership(ctx, n.p, addr, "hello", r, (*server.Server).Hello)
	n.p.hasMetPeer = n.p.hasMetPeer || (err == nil && addr != n.p.n.addr)
	return response, "", err
}

func (n network) Stage(ctx context.Context, addr string, r *api.StageRequest) (*api.StageResponse, error) {
	response, err := callMembership(ctx, n.p, addr, "stage", r, (*server.Server).Stage)
	if err != nil && !n.p.w.nodes[r.Callee-1].left {
		n.p.unanswered++
	}
	return response, err
}

func (n network) StartGossip(_ []string, onChange func()) (server.Gossip, error) {
	n.p.gossip = gossip{p: n.p, onChange: onChange, heard: map[uint64]core.NodeState{}, met: map[uint64]bool{}, failures: map[uint64]failures{}}
	return &n.p.gossip, nil
}

func (n network) Transport() server.Transport { return transport(n) }
