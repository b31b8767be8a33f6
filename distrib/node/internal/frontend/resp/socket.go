package resp

import (
	"net"
	"sync/atomic"
	"time"

	"github.com/cambiumdb/cambium/distrib/internal/flow/admission"
)

// deliveryCheckInterval is the time between two checks of socket.watchDelivery.
const deliveryCheckInterval = 5 * time.Second

// socket is the TCP connection of a client.
//
// A client that writes without reading can fill its receive buffer until its kernel drops all
// segments, including the acknowledgments that it needs to continue writing. The server then sees
// an idle connection, and no write has to block, because the send buffer may hold all replies. An
// ordinary close waits behind those replies, so only a reset wakes the client.
type socket struct {
	net.Conn
	undelivered func() int // see admission.Unacknowledged
	transferred atomic.Int64
}

func newSocket(raw net.Conn) *socket {
	return &socket{Conn: raw, undelivered: func() int { return admission.Unacknowledged(raw) }}
}

// Read implements net.Conn.
func (s *socket) Read(b []byte) (int, error) {
	n, err := s.Conn.Read(b)
	s.transferred.Add(int64(n))
	return n, err
}

// Write implements net.Conn.
func (s *socket) Write(b []byte) (int, error) {
	n, err := s.Conn.Write(b)
	s.transferred.Add(int64(n))
	return n, err
}

// watchDelivery resets the connection if it has undelivered replies, and no byte has moved in
// either direction for writeTimeout. It returns then, or when done is closed.
func (s *socket) watchDelivery(done <-chan struct{}) {
	var last [2]int64
	for movedAt := time.Now(); time.Since(movedAt) < writeTimeout; {
		select {
		case <-done:
			return
		case <-time.After(deliveryCheckInterval):
		}
		undelivered := int64(s.undelivered())
		if current := [2]int64{undelivered, s.transferred.Load()}; undelivered == 0 || current != last {
			last, movedAt = current, time.Now()
		}
	}
	admission.Reset(s)
}

// awaitDelivery waits until the client's kernel has all replies that fit into its window, or until
// stop is closed.
func (s *socket) awaitDelivery(stop <-chan struct{}) {
	for delay := time.Millisecond; s.undelivered() > 0; delay = min(2*delay, lingerTime) {
		select {
		case <-stop:
			return
		case <-time.After(delay):
		}
	}
}
