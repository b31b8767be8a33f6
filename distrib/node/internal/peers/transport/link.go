package transport

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/cambiumdb/cambium/distrib/internal/base/buffers"
	"github.com/cambiumdb/cambium/distrib/internal/base/dial"
	"github.com/cambiumdb/cambium/distrib/internal/flow/admission"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/node/internal/peers/transport/peer"
)

// link is the client side of an open stream to a node, with the calls that await replies on it.
type link struct {
	to           endpoint
	name         string
	protocol     uint32 // the negotiated version, which decides the frames that may be sent
	client       *Client
	conn         *grpc.ClientConn
	stream       grpc.ClientStream
	cancel       context.CancelFunc
	sender       *sender
	lastReceived atomic.Int64 // time of the last message, in milliseconds since opened
	opened       time.Time
	closed       chan struct{}
	closeOnce    sync.Once

	mu             sync.Mutex // guards the fields below
	lastID         uint64
	pending        map[uint64]*pendingCall
	broken         error
	congestedUntil time.Time // see Client.Congested
}

// pendingCall is a request that awaits its reply.
type pendingCall struct {
	// Called once, by the goroutine that removes the call from link.pending.
	done func(body []byte, err error)

	// These fields are guarded by link.mu. The link can break before start has recorded the ticket
	// and set queued. In that case close sets orphaned, and start calls done.
	queued, orphaned bool
	ticket           ticket
	expires          time.Time // zero if the call has no timeout
}

// connect dials addr and performs the handshake. Its errors match core.ErrRefused, because no
// request has been sent.
func (c *Client) connect(to endpoint, name, addr string) (*link, error) {
	refused := func(err error) error {
		if s, ok := status.FromError(err); ok {
			text := s.Message()
			if _, cause, dialing := strings.Cut(text, "Error while dialing: "); dialing {
				text = strings.TrimSuffix(cause, `"`)
			}
			err = errors.New(text)
		}
		return fmt.Errorf("node %s at %s: %w: %w", name, addr, core.ErrUnreachable, err)
	}
	conn, err := dial.GRPC(addr, c.opts.Credentials,
		grpc.WithStaticStreamWindowSize(WindowBytes), grpc.WithStaticConnWindowSize(WindowBytes), buffers.DialOption())
	if err != nil {
		return nil, refused(err)
	}
	offer, protocol := c.opts.Node.Versions(), uint32(0)
	ctx, cancel := context.WithCancel(metadata.NewOutgoingContext(c.ctx, c.opts.Node.Identity().metadata(to.node, offer)))
	timer := time.AfterFunc(connectTimeout, cancel)
	stream, err := conn.NewStream(ctx, &peer.Peer_ServiceDesc.Streams[0], peer.Peer_Exchange_FullMethodName, grpc.ForceCodecV2(codec{}))
	if err == nil {
		var md metadata.MD
		// Rejected; RecvMsg returns the reason.
		if md, err = stream.Header(); err == nil && len(md.Get(keyNode)) == 0 {
			if err = stream.RecvMsg(&inBatch{}); err == nil || err == io.EOF {
				err = errors.New("the server is not a Cambium node")
			}
		} else if err == nil {
			protocol, err = negotiate(offer, md)
		}
	}
	if !timer.Stop() && err == nil {
		err = fmt.Errorf("no response within %s", connectTimeout)
	}
	if err != nil {
		cancel()
		_ = conn.Close() // the connection carries no calls
		return nil, refused(err)
	}
	l := &link{to: to, name: name, protocol: protocol, client: c, conn: conn, stream: stream, cancel: cancel, opened: time.Now(),
		closed: make(chan struct{}), pending: map[uint64]*pendingCall{}}
	l.run()
	return l, nil
}

// run starts the goroutines of the link.
func (l *link) run() {
	c := l.client
	var sending transit
	l.sender = newSender(func(b *outBatch) error {
		l.onProgress(&sending, b.id, b.size())
		return l.stream.SendMsg(b)
	}, c.opts.Node.OldestEpoch)
	c.running.Go(func() { l.close(l.sender.run()) })
	c.running.Go(func() { l.close(l.receive()) })
	c.running.Go(l.keepalive)
}

// close shuts the link down with err and fails all pending calls.
func (l *link) close(err error) {
	l.closeOnce.Do(func() {
		if err == io.EOF {
			err = errors.New("the node closed the stream")
		}
		l.sender.close(err) // nothing is written to the stream after this
		l.mu.Lock()
		l.broken = err
		var lost []*pendingCall
		for id, w := range l.pending {
			w.orphaned = !w.queued
			if w.queued {
				lost = append(lost, w)
			}
			delete(l.pending, id)
		}
		l.mu.Unlock()
		close(l.closed)
		l.cancel()
		_ = l.conn.Close() // the stream is already canceled
		for _, w := range lost {
			w.done(nil, l.brokenError(w))
		}
	})
}

// brokenError returns the error for a call on a broken link. The error matches core.ErrRefused only
// if the request was never written to the stream.
func (l *link) brokenError(w *pendingCall) error {
	if l.sender.wasTaken(w.ticket) {
		return fmt.Errorf("node %s: the request may have been executed: %w", l.name, l.broken)
	}
	return fmt.Errorf("node %s: %w: %w", l.name, l.broken, core.ErrUnreachable)
}

func (l *link) alive() bool {
	select {
	case <-l.closed:
		return false
	default:
		return true
	}
}

// receive delivers replies to pending calls until the stream ends.
func (l *link) receive() error {
	var chunks reassembler
	var receiving, acknowledged transit
	epochs := epochWatch{notify: l.client.opts.Node.OnPeerEpoch}
	for {
		var in inBatch
		if err := l.stream.RecvMsg(&in); err != nil {
			return err
		}
		l.lastReceived.Store(time.Since(l.opened).Milliseconds())
		drop := l.client.opts.Faults.DropsFrom(l.name)
		err := eachFrame(in.frames, &chunks, func(f frame) error {
			switch f.kind {
			case kindPong:
				l.onProgress(&acknowledged, f.id, int(f.arg))
			case kindReply, kindFailure:
				if !drop {
					l.deliver(f.owned())
				}
			default:
				return fmt.Errorf("unexpected frame kind %d, want a reply", f.kind)
			}
			return nil
		})
		l.onProgress(&receiving, chunks.id(), len(in.frames))
		in.buf.Free()
		if err != nil {
			return err
		}
		if !drop {
			epochs.observe(in.epoch)
		}
	}
}

// deliver completes the pending call for a reply, unless the call has already ended.
func (l *link) deliver(f frame) {
	w := l.take(f.id)
	switch {
	case w == nil:
	case f.kind == kindFailure:
		w.done(nil, decodeFailure(f, l.name))
	default:
		w.done(f.body, nil)
	}
}

// take removes and returns a pending call, or returns nil if there is none with that ID.
func (l *link) take(id uint64) *pendingCall {
	l.mu.Lock()
	defer l.mu.Unlock()
	w := l.pending[id]
	delete(l.pending, id)
	return w
}

// expire fails the pending calls whose deadline has passed.
func (l *link) expire(now time.Time) {
	var late []*pendingCall
	l.mu.Lock()
	for id, w := range l.pending {
		if w.queued && !w.expires.IsZero() && now.After(w.expires) {
			late = append(late, w)
			delete(l.pending, id)
		}
	}
	l.mu.Unlock()
	for _, w := range late {
		l.sender.abandon(w.ticket)
		w.done(nil, fmt.Errorf("node %s: the request may have been executed: %w", l.name, context.DeadlineExceeded))
	}
}

// keepalive periodically sends a ping and expires calls. It closes the link if nothing has arrived
// for idleTimeout.
func (l *link) keepalive() {
	tick := time.NewTicker(pingInterval)
	defer tick.Stop()
	for {
		select {
		case <-l.closed:
			return
		case <-tick.C:
		}
		silent := time.Since(l.opened) - time.Duration(l.lastReceived.Load())*time.Millisecond
		if silent > idleTimeout && !(l.to.transfers && l.congested()) {
			l.close(fmt.Errorf("connection timed out: nothing received for %s", silent))
			return
		}
		l.expire(time.Now())
		// If the sender is closed, the link is closing anyway.
		_, _ = l.sender.queue(time.Time{}, kindPing, 0, 0, emptyBody{})
	}
}

// start queues a request and returns its ID. It arranges for done to be called exactly once, with
// the reply or an error.
func (l *link) start(deadline time.Time, k kind, o payload, done func(body []byte, err error)) (id uint64) {
	limit := l.client.opts.MaxQueuedBytes
	if o.size() > chunkBytes {
		limit = limit / 4 * 3
	}
	if n := l.sender.queued(); n > limit {
		done(nil, admission.Overloaded(admission.PeerBytes, n, "requests for node "+l.name, limit))
		return 0
	}
	now := time.Since(l.client.started)
	var arg uint64
	if !deadline.IsZero() {
		arg = uint64(max((deadline.Sub(l.client.started) - now).Microseconds(), 1))
	}
	w := &pendingCall{done: done, expires: deadline}
	if l.to.transfers { // call enforces the deadline
		w.expires = time.Now().Add(core.StallTimeout)
	}
	l.mu.Lock()
	if l.broken != nil {
		l.mu.Unlock()
		done(nil, fmt.Errorf("node %s: %w: %w", l.name, l.broken, core.ErrUnreachable))
		return 0
	}
	l.lastID = max(l.lastID+1, uint64(now.Microseconds()))
	id = l.lastID
	l.pending[id] = w
	l.mu.Unlock()
	ticket, err := l.sender.queue(deadline, k, id, arg, o)
	l.mu.Lock()
	if err != nil && !w.orphaned {
		w.orphaned = true
		delete(l.pending, id)
	}
	w.queued, w.ticket = true, ticket
	orphaned := w.orphaned
	l.mu.Unlock()
	switch {
	case err != nil:
		done(nil, fmt.Errorf("node %s: %w: %w", l.name, err, core.ErrUnreachable))
	case orphaned:
		done(nil, l.brokenError(w))
	}
	return id
}

// call sends a request and waits for its reply.
func (l *link) call(ctx context.Context, k kind, o payload) ([]byte, error) {
	type answer struct {
		body []byte
		err  error
	}
	result := make(chan answer, 1)
	deadline, _ := ctx.Deadline()
	id := l.start(deadline, k, o, func(body []byte, err error) { result <- answer{body, err} })
	select {
	case a := <-result:
		return a.body, a.err
	case <-ctx.Done():
		if w := l.take(id); w != nil {
			l.sender.abandon(w.ticket)
		}
		return nil, fmt.Errorf("node %s: the request may have been executed: %w", l.name, ctx.Err())
	}
}
