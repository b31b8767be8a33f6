package testenv

import (
	"context"
	"net"
	"sync"
)

// PipeSource is the part of gRPC's bufconn.Listener that a MemListener uses. The engine's module
// does not depend on gRPC.
type PipeSource interface {
	net.Listener
	Dial() (net.Conn, error)
}

// MemListener is an in-memory listener that is safe to dial concurrently in a synctest bubble.
//
// The race detector of Go 1.26 can crash if two goroutines of a bubble start zero-delay timers at
// once, and bufconn starts four for each connection. MemListeners therefore create one connection
// at a time.
type MemListener struct {
	source  PipeSource
	backlog chan net.Conn
	closed  chan struct{}
	closing sync.Once
}

// NewMemListener returns a listener that takes over source, a result of bufconn.Listen.
func NewMemListener(source PipeSource) *MemListener {
	return &MemListener{source: source, backlog: make(chan net.Conn), closed: make(chan struct{})}
}

// pipeMu must not be held while a dial waits for the server, because virtual time stands still
// while a goroutine waits for a mutex.
var pipeMu sync.Mutex

// pipe returns both ends of a new connection. It cannot fail, because the source is never closed.
func (l *MemListener) pipe() (client, server net.Conn) {
	pipeMu.Lock()
	defer pipeMu.Unlock()
	var accepting sync.WaitGroup
	accepting.Go(func() { server, _ = l.source.Accept() })
	client, _ = l.source.Dial()
	accepting.Wait()
	return client, server
}

// Dial waits until the server accepts a new connection. It ignores the address, which
// grpc.WithContextDialer passes.
func (l *MemListener) Dial(ctx context.Context, _ string) (net.Conn, error) {
	client, server := l.pipe()
	select {
	case l.backlog <- server:
		return client, nil
	case <-l.closed:
		return nil, net.ErrClosed
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// Accept implements net.Listener.
func (l *MemListener) Accept() (net.Conn, error) {
	select {
	case conn := <-l.backlog:
		return conn, nil
	case <-l.closed:
		return nil, net.ErrClosed
	}
}

// Close implements net.Listener.
func (l *MemListener) Close() error {
	l.closing.Do(func() { close(l.closed) })
	return nil
}

// Addr implements net.Listener.
func (l *MemListener) Addr() net.Addr { return l.source.Addr() }
