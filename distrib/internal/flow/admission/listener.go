package admission

import (
	"container/list"
	"context"
	"crypto/tls"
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
	// minLifetime is the time for which a connection is safe from eviction after it was opened or
	// used. It lets handshakes finish during a flood of connections.
	minLifetime = 500 * time.Millisecond
	// minProgressBytes is the size of the smallest read or write that counts as progress. Pings and
	// window updates are smaller.
	minProgressBytes = 256
)

// Limits bounds the connections of a listener, and their calls.
type Limits struct {
	// Unauthenticated limits the connections that have been passed to neither Authenticated nor
	// Exempt. At the limit, a new connection evicts the oldest one, so idle connections cannot lock
	// clients out.
	Unauthenticated int
	// Authenticated limits the connections that have been passed to Authenticated.
	Authenticated int
	// CallBytes limits the total size of the open calls. See Begin.
	CallBytes int
}

// Limit returns a listener that enforces limits.
func Limit(l net.Listener, limits Limits) net.Listener { return &listener{Listener: l, limits: limits} }

type listener struct {
	net.Listener
	limits Limits
	bytes  atomic.Int64 // read and written

	mu            sync.Mutex // guards the fields below, and some of each conn
	pending       list.List  // of *conn: the unauthenticated ones, oldest first
	authenticated list.List  // of *conn
	callBytes     int        // total bytes by which connections exceed allowanceBytes
}

// Traffic returns the bytes that all connections of l have read and written. l must be from Limit.
func Traffic(l net.Listener) int64 { return l.(*listener).bytes.Load() }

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
	c.moveTo(&l.pending)
	return c, nil
}

func (l *listener) oldestIfFull() *conn {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.pending.Len() < l.limits.Unauthenticated {
		return nil
	}
	return l.pending.Front().Value.(*conn)
}

// conn is a connection from a listener.
type conn struct {
	net.Conn
	listener *listener
	accepted time.Time
	progress atomic.Int64 // the number of reads and writes that have made progress
	blocked  atomic.Int32 // the number of reads and writes that have not returned

	// Guarded by listener.mu.
	list      *list.List    // nil if the connection is exempt or closed
	entry     *list.Element // in list
	callBytes int           // the total size of the open calls
	lastUsed  time.Time
}

// remoteAddr is an address that leads back to its connection. gRPC gives a handler only the
// address.
type remoteAddr struct {
	net.Addr
	conn *conn
}

// RemoteAddr implements net.Conn.
func (c *conn) RemoteAddr() net.Addr { return remoteAddr{c.Conn.RemoteAddr(), c} }

// connOf returns the connection with the given remote address, or nil if it is not from Limit.
func connOf(remote net.Addr) *conn {
	a, _ := remote.(remoteAddr)
	return a.conn
}

// Read implements net.Conn.
func (c *conn) Read(b []byte) (int, error) { return c.transfer(c.Conn.Read, b) }

// Write implements net.Conn.
func (c *conn) Write(b []byte) (int, error) { return c.transfer(c.Conn.Write, b) }

// transfer runs a read or a write, and records it for the connection's watchdogs.
func (c *conn) transfer(do func([]byte) (int, error), b []byte) (int, error) {
	c.blocked.Add(1)
	defer c.blocked.Add(-1)
	n, err := do(b)
	c.listener.bytes.Add(int64(n))
	if n >= minProgressBytes {
		c.progress.Add(1)
	}
	return n, err
}

// Close implements net.Conn.
func (c *conn) Close() error {
	c.stopCounting()
	return c.Conn.Close()
}

// Reset closes c and discards its undelivered output, so that even a peer that does not read
// notices. If c does not wrap a TCP connection from Limit, Reset only closes it.
func Reset(c net.Conn) {
	if tcp := tcpOf(c); tcp != nil {
		_ = tcp.SetLinger(0) // fails if c is closed
		_ = tcp.Close()      // keeps a TLS connection from waiting to send its alert
	}
	_ = c.Close() // the reads and writes of c report the end
}

// CloseWrite tells the peer that c will send no more. If c does not wrap a TCP connection from
// Limit, CloseWrite does nothing.
func CloseWrite(c net.Conn) {
	tcp := tcpOf(c)
	if tcp == nil {
		return
	}
	if secure, ok := c.(*tls.Conn); ok {
		_ = secure.CloseWrite() // fails if c is closed
	}
	_ = tcp.CloseWrite() // likewise
}

// tcpOf returns the TCP connection below c, or nil.
func tcpOf(c net.Conn) (tcp *net.TCPConn) {
	if limited := connOf(c.RemoteAddr()); limited != nil {
		tcp, _ = limited.Conn.(*net.TCPConn)
	}
	return tcp
}

func (c *conn) stopCounting() {
	c.listener.mu.Lock()
	defer c.listener.mu.Unlock()
	c.moveTo(nil)
}

// moveTo moves c to a list, or to none. The caller must hold the listener's mutex.
func (c *conn) moveTo(to *list.List) {
	if c.list != nil {
		c.list.Remove(c.entry)
	}
	c.list = to
	if to != nil {
		c.entry = to.PushBack(c)
	}
}

// Exempt stops counting the connection with the given remote address. Its calls still count.
func Exempt(remote net.Addr) {
	if c := connOf(remote); c != nil {
		c.stopCounting()
	}
}

// Authenticated counts the connection with the given remote address as authenticated. At the limit,
// it evicts the connection that has been without a call for the longest time. If all are in use, it
// returns a *core.OverloadedError, and the connection remains unauthenticated.
func Authenticated(remote net.Addr) error {
	c := connOf(remote)
	if c == nil {
		return nil
	}
	evicted, err := c.listener.authenticate(c)
	if evicted != nil {
		_ = evicted.Close() // a gRPC client reconnects for its next call
	}
	return err
}

func (l *listener) authenticate(c *conn) (evicted *conn, err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	c.lastUsed = time.Now()
	if c.list != &l.pending {
		return nil, nil
	}
	if l.authenticated.Len() >= l.limits.Authenticated {
		before := c.lastUsed.Add(-minLifetime)
		for e := l.authenticated.Front(); e != nil; e = e.Next() {
			if other := e.Value.(*conn); other.callBytes == 0 && other.lastUsed.Before(before) {
				evicted, before = other, other.lastUsed
			}
		}
		if evicted == nil {
			return nil, Overloaded(Connections, l.limits.Authenticated)
		}
		evicted.moveTo(nil)
	}
	c.moveTo(&l.authenticated)
	return evicted, nil
}

type remoteAddrKey struct{}

// ConnContext is the http.Server.ConnContext that RemoteAddr needs.
func ConnContext(ctx context.Context, c net.Conn) context.Context {
	return context.WithValue(ctx, remoteAddrKey{}, c.RemoteAddr())
}

// RemoteAddr returns the remote address of r, in the form that leads back to its connection.
func RemoteAddr(r *http.Request) net.Addr {
	remote, _ := r.Context().Value(remoteAddrKey{}).(net.Addr)
	return remote
}
