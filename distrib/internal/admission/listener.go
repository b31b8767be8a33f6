package admission

import (
	"container/list"
	"context"
	"net"
	"net/http"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// HandshakeTimeout is the time that a server should give a new connection for its TLS and HTTP
	// handshakes.
	HandshakeTimeout = 10 * time.Second
	// minLifetime is the time for which an unauthenticated connection is safe from eviction. It
	// lets handshakes finish during a flood of connections.
	minLifetime = 500 * time.Millisecond
)

// Limit returns a listener that keeps at most limit unauthenticated connections open. At the limit,
// a new connection evicts the oldest one, so idle connections cannot lock clients out. A connection
// stops counting once its remote address has been passed to Authenticated.
func Limit(l net.Listener, limit int) net.Listener { return &listener{Listener: l, limit: limit} }

type listener struct {
	net.Listener
	limit int

	mu      sync.Mutex // guards pending
	pending list.List  // of *conn, oldest first
}

// Accept implements net.Listener.
func (l *listener) Accept() (net.Conn, error) {
	raw, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	for oldest := l.oldestIfFull(); oldest != nil; oldest = l.oldestIfFull() {
		if time.Since(oldest.accepted) < minLifetime {
			time.Sleep(minLifetime / 50) // further connections wait in the kernel's backlog
			continue
		}
		_ = oldest.Close() // the server notices, and cleans up
	}
	c := &conn{Conn: raw, listener: l, accepted: time.Now()}
	l.mu.Lock()
	defer l.mu.Unlock()
	c.entry.Store(l.pending.PushBack(c))
	return c, nil
}

func (l *listener) oldestIfFull() *conn {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.pending.Len() < l.limit {
		return nil
	}
	return l.pending.Front().Value.(*conn)
}

// conn is a connection from a listener.
type conn struct {
	net.Conn
	listener *listener
	accepted time.Time
	entry    atomic.Pointer[list.Element] // in listener.pending, or nil
}

// remoteAddr is an address that leads back to its connection. gRPC gives a handler only the
// address.
type remoteAddr struct {
	net.Addr
	conn *conn
}

// RemoteAddr implements net.Conn.
func (c *conn) RemoteAddr() net.Addr { return remoteAddr{c.Conn.RemoteAddr(), c} }

// Close implements net.Conn.
func (c *conn) Close() error {
	c.stopCounting()
	return c.Conn.Close()
}

func (c *conn) stopCounting() {
	if c.entry.Load() == nil {
		return
	}
	c.listener.mu.Lock()
	defer c.listener.mu.Unlock()
	if e := c.entry.Swap(nil); e != nil {
		c.listener.pending.Remove(e)
	}
}

// Authenticated exempts the connection with the given remote address from its listener's limit.
func Authenticated(remote net.Addr) {
	if a, ok := remote.(remoteAddr); ok {
		a.conn.stopCounting()
	}
}

type remoteAddrKey struct{}

// ConnContext is the http.Server.ConnContext that AuthenticatedHTTP needs.
func ConnContext(ctx context.Context, c net.Conn) context.Context {
	return context.WithValue(ctx, remoteAddrKey{}, c.RemoteAddr())
}

// AuthenticatedHTTP calls Authenticated for the connection of r.
func AuthenticatedHTTP(r *http.Request) {
	remote, _ := r.Context().Value(remoteAddrKey{}).(net.Addr)
	Authenticated(remote)
}
