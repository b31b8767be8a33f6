package transport

import (
	"context"
	"fmt"
	"time"

	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/register"
)

var (
	_ core.AsyncTransport    = (*Client)(nil)
	_ core.RegisterTransport = (*Client)(nil)
)

// StartReserve implements core.AsyncTransport.
func (c *Client) StartReserve(deadline time.Time, to uint64, r *core.ReserveRequest, done func(*core.Reservation, error)) {
	c.start(deadline, to, kindReserve, (*reserveRequest)(r), decodeThen(decodeReserveReply, done))
}

// StartMerge implements core.AsyncTransport.
func (c *Client) StartMerge(deadline time.Time, to uint64, r *core.MergeRequest, done func(siblings int, err error)) {
	c.start(deadline, to, kindMerge, (*mergeRequest)(r), decodeThen(decodeMergeReply, done))
}

// StartRead implements core.AsyncTransport.
func (c *Client) StartRead(deadline time.Time, to uint64, r *core.ReadRequest, done func(*core.ReadReply, error)) {
	c.start(deadline, to, kindRead, (*readRequest)(r), decodeThen(decodeReadReply, done))
}

// decodeThen returns a callback that decodes the body of a reply and passes the result to done.
func decodeThen[T any](decode func([]byte) (T, error), done func(T, error)) func(body []byte, err error) {
	return func(body []byte, err error) {
		if err != nil {
			done(*new(T), err)
			return
		}
		done(decode(body))
	}
}

// StartStep implements core.RegisterTransport.
func (c *Client) StartStep(deadline time.Time, to uint64, key, request []byte, done func([]byte, error)) {
	switch {
	case !c.isLocal(to):
		c.start(deadline, to, kindStep, registerRequest{key, request}, done)
	case register.IsAccept(request):
		// An accept may read the disk, and usually follows a peer's reply. It must not block the
		// goroutine that delivers all replies of that peer.
		c.spawn(done, func() { c.opts.Local.StartStep(key, request, done) })
	default:
		c.opts.Local.StartStep(key, request, done)
	}
}

// StartLearn implements core.RegisterTransport.
func (c *Client) StartLearn(deadline time.Time, to uint64, decisions []byte, done func([]byte, error)) {
	if !c.isLocal(to) {
		c.start(deadline, to, kindLearn, registerRequest{body: decisions}, done)
		return
	}
	c.spawn(done, func() { done(c.opts.Local.Learn(c.ctx, decisions)) })
}

// StartOperate implements core.RegisterTransport.
func (c *Client) StartOperate(deadline time.Time, to uint64, key, operation []byte, done func([]byte, error)) {
	if !c.isLocal(to) {
		c.start(deadline, to, kindOperate, registerRequest{key, operation}, done)
		return
	}
	c.opts.Local.StartOperate(deadline, key, operation, done)
}

// spawn runs f in a goroutine that Close waits for. If the client is closed, spawn calls done with
// an error instead.
func (c *Client) spawn(done func(body []byte, err error), f func()) {
	c.mu.Lock()
	if c.closed {
		c.mu.Unlock()
		done(nil, fmt.Errorf("%w: %w", errClosed, core.ErrUnreachable))
		return
	}
	c.running.Go(f)
	c.mu.Unlock()
}

// start sends a request without blocking. If the link is not open, or an injected fault drops the
// request, a goroutine does the waiting.
func (c *Client) start(deadline time.Time, to uint64, k kind, o payload, done func(body []byte, err error)) {
	if l := c.liveLink(to); l != nil {
		l.start(deadline, k, o, done)
		return
	}
	c.spawn(done, func() {
		ctx, cancel := context.WithDeadline(c.ctx, deadline)
		defer cancel()
		done(c.call(ctx, to, k, o))
	})
}

// liveLink returns the open link to a node. It returns nil if there is none, or if an injected
// fault drops messages to that node.
func (c *Client) liveLink(to uint64) *link {
	c.mu.Lock()
	defer c.mu.Unlock()
	if r := c.routes[endpoint{node: to}]; r != nil && r.link != nil && r.link.alive() && !c.opts.Faults.DropsTo(r.link.name) {
		return r.link
	}
	return nil
}
