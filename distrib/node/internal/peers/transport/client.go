package transport

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/cambiumdb/cambium/distrib/internal/model/core"
)

// ClientOptions configures a Client. Node and Local are required.
type ClientOptions struct {
	Node   Node
	Local  Handler // handles the requests that this node sends to itself
	Faults *Faults
	// MaxQueuedBytes limits the size of the requests that are queued for one node. Large requests
	// get three quarters of it. The default is 64 MiB.
	MaxQueuedBytes int
	// Credentials secures the connections. The default is plaintext.
	Credentials credentials.TransportCredentials
}

// Client sends requests to the nodes of a cluster. It implements core.AsyncTransport and
// core.RegisterTransport.
type Client struct {
	opts    ClientOptions
	started time.Time
	ctx     context.Context
	cancel  context.CancelFunc
	running sync.WaitGroup

	mu     sync.Mutex // guards the fields below
	routes map[endpoint]*route
	closed bool
}

var _ core.Transport = (*Client)(nil)

// endpoint identifies one of the two connections to a node.
type endpoint struct {
	node      uint64
	transfers bool // see core.WithTransfer
}

// route is the state of one connection.
type route struct {
	link       *link
	connecting chan struct{} // closed when the current attempt ends; nil if there is none
	lastErr    error         // error of the last connection attempt
	retryAt    time.Time     // earliest time for the next attempt
}

// NewClient returns a Client. It connects to each node on first use.
func NewClient(opts ClientOptions) *Client {
	if opts.Credentials == nil {
		opts.Credentials = insecure.NewCredentials()
	}
	opts.MaxQueuedBytes = cmp.Or(opts.MaxQueuedBytes, defaultQueuedBytes)
	c := &Client{opts: opts, started: time.Now(), routes: map[endpoint]*route{}}
	c.ctx, c.cancel = context.WithCancel(context.Background())
	return c
}

var errClosed = errors.New("the client is closed")

// Close closes all connections and fails the calls that are in flight.
func (c *Client) Close() {
	c.mu.Lock()
	c.closed = true
	var links []*link
	for _, r := range c.routes {
		if r.link != nil {
			links = append(links, r.link)
		}
	}
	c.mu.Unlock()
	c.cancel()
	for _, l := range links {
		l.close(errClosed)
	}
	c.running.Wait()
}

// link returns an open link to a node, waiting for at most one connection attempt. Its errors match
// core.ErrRefused.
func (c *Client) link(ctx context.Context, to uint64) (*link, error) {
	at := endpoint{to, core.IsTransfer(ctx)}
	c.mu.Lock()
	r := c.routes[at]
	if r == nil {
		r = &route{}
		c.routes[at] = r
	}
	if r.link != nil && r.link.alive() {
		defer c.mu.Unlock()
		return r.link, nil
	}
	if err := c.startConnect(at, r); err != nil {
		defer c.mu.Unlock()
		return nil, err
	}
	opening := r.connecting
	c.mu.Unlock()
	select {
	case <-opening:
	case <-ctx.Done():
		return nil, fmt.Errorf("node %s: not connected: %w: %w", c.opts.Node.NameOf(to), ctx.Err(), core.ErrUnreachable)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	switch {
	case r.link != nil:
		return r.link, nil
	case r.lastErr != nil:
		return nil, r.lastErr
	}
	// The attempt succeeded, but its link broke and another caller has started the next attempt.
	return nil, fmt.Errorf("node %s: connection lost before the request was sent: %w", c.opts.Node.NameOf(to), core.ErrUnreachable)
}

// startConnect starts a connection attempt, unless one is in progress. The caller must hold c.mu.
func (c *Client) startConnect(at endpoint, r *route) error {
	to := at.node
	switch {
	case c.closed:
		return fmt.Errorf("%w: %w", errClosed, core.ErrRefused)
	case r.connecting != nil:
		return nil
	case time.Now().Before(r.retryAt):
		return r.lastErr
	}
	addr, ok := c.opts.Node.AddrOf(to)
	if !ok {
		return fmt.Errorf("%s has no address because it is not in the topology: %w", c.opts.Node.NameOf(to), core.ErrUnreachable)
	}
	opening := make(chan struct{})
	r.link, r.connecting = nil, opening
	c.running.Go(func() {
		l, err := c.connect(at, c.opts.Node.NameOf(to), addr)
		c.mu.Lock()
		defer c.mu.Unlock()
		r.link, r.lastErr, r.connecting = l, err, nil
		if err != nil {
			r.retryAt = time.Now().Add(reconnectDelay)
		} else if c.closed {
			defer l.close(errClosed)
		}
		close(opening)
	})
	return nil
}

// call sends a request to a remote node and returns the body of the reply.
func (c *Client) call(ctx context.Context, to uint64, k kind, o payload) ([]byte, error) {
	if err := ctx.Err(); err != nil {
		return nil, fmt.Errorf("node %s: request not sent: %w: %w", c.opts.Node.NameOf(to), err, core.ErrRefused)
	}
	if name := c.opts.Node.NameOf(to); c.opts.Faults.DropsTo(name) {
		var stalled <-chan time.Time
		if core.IsTransfer(ctx) {
			stalled = time.After(core.StallTimeout)
		}
		err := errClosed
		select {
		case <-stalled:
			err = context.DeadlineExceeded
		case <-ctx.Done():
			err = ctx.Err()
		case <-c.ctx.Done():
		}
		return nil, fmt.Errorf("node %s: the request may have been executed: %w", name, err)
	}
	l, err := c.link(ctx, to)
	if err != nil {
		return nil, err
	}
	return l.call(ctx, k, o)
}

func (c *Client) isLocal(to uint64) bool { return to == c.opts.Node.Identity().Node }

// Reserve implements core.Transport.
func (c *Client) Reserve(ctx context.Context, to uint64, r *core.ReserveRequest) (*core.Reservation, error) {
	if c.isLocal(to) {
		return c.opts.Local.Reserve(ctx, r)
	}
	body, err := c.call(ctx, to, kindReserve, (*reserveRequest)(r))
	if err != nil {
		return nil, err
	}
	return decodeReserveReply(body)
}

// Merge implements core.Transport.
func (c *Client) Merge(ctx context.Context, to uint64, r *core.MergeRequest) (siblings int, err error) {
	if c.isLocal(to) {
		result := make(chan error, 1)
		c.opts.Local.StartMerge(r, func(n int, err error) {
			siblings = n
			result <- err
		})
		err = <-result
		return siblings, err
	}
	body, err := c.call(ctx, to, kindMerge, (*mergeRequest)(r))
	if err != nil {
		return 0, err
	}
	return decodeMergeReply(body)
}

// Read implements core.Transport.
func (c *Client) Read(ctx context.Context, to uint64, r *core.ReadRequest) (*core.ReadReply, error) {
	if c.isLocal(to) {
		return c.opts.Local.Read(ctx, r)
	}
	body, err := c.call(ctx, to, kindRead, (*readRequest)(r))
	if err != nil {
		return nil, err
	}
	return decodeReadReply(body)
}

// RangeHashes implements core.Transport.
func (c *Client) RangeHashes(ctx context.Context, to uint64, r *core.RangeHashesRequest) ([]core.RangeHash, error) {
	if c.isLocal(to) {
		return c.opts.Local.RangeHashes(ctx, r)
	}
	body, err := c.call(ctx, to, kindRangeHashes, (*rangeHashesRequest)(r))
	if err != nil {
		return nil, err
	}
	return decodeRangeHashesReply(body)
}

// Keys implements core.Transport.
func (c *Client) Keys(ctx context.Context, to uint64, r *core.KeysRequest) (core.Page, error) {
	if c.isLocal(to) {
		return c.opts.Local.Keys(ctx, r)
	}
	body, err := c.call(ctx, to, kindKeys, (*keysRequest)(r))
	if err != nil {
		return core.Page{}, err
	}
	return decodeKeysReply(body)
}

// MergePage implements core.Transport.
func (c *Client) MergePage(ctx context.Context, to uint64, r *core.MergePageRequest) (changed int, err error) {
	if c.isLocal(to) {
		return c.opts.Local.MergePage(ctx, r)
	}
	body, err := c.call(ctx, to, kindMergePage, (*mergePageRequest)(r))
	if err != nil {
		return 0, err
	}
	return decodeMergeReply(body)
}
