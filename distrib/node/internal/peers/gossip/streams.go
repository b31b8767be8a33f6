package gossip

import (
	"io"
	"net"
	"sync"

	"github.com/hashicorp/memberlist"
)

// A node serves at most maxStreams incoming TCP connections at a time, and reads at most
// maxStreamBytes from each, which is enough for the state of thousands of nodes. memberlist buffers
// a whole message before it authenticates it.
const maxStreams, maxStreamBytes = 32, 1 << 20

// limitedTransport closes the incoming TCP connections beyond maxStreams. They carry only joins and
// the periodic state sync, which are both retried. Probes use UDP.
type limitedTransport struct {
	*memberlist.NetTransport
	streams chan net.Conn
	done    chan struct{}
	filter  sync.WaitGroup
}

func limitStreams(inner *memberlist.NetTransport) *limitedTransport {
	t := &limitedTransport{NetTransport: inner, streams: make(chan net.Conn, maxStreams), done: make(chan struct{})}
	t.filter.Go(t.accept)
	return t
}

func (t *limitedTransport) accept() {
	open := make(chan struct{}, maxStreams)
	for {
		select {
		case c := <-t.NetTransport.StreamCh():
			select {
			case open <- struct{}{}:
				t.streams <- &limitedStream{c, io.LimitReader(c, maxStreamBytes), sync.OnceFunc(func() { <-open })}
			default:
				_ = c.Close() // nothing was sent
			}
		case <-t.done:
			return
		}
	}
}

// StreamCh implements memberlist.Transport.
func (t *limitedTransport) StreamCh() <-chan net.Conn { return t.streams }

// Shutdown implements memberlist.Transport.
func (t *limitedTransport) Shutdown() error {
	err := t.NetTransport.Shutdown()
	close(t.done)
	t.filter.Wait()
	return err
}

// limitedStream is a connection that a limitedTransport has admitted.
type limitedStream struct {
	net.Conn
	reader  io.Reader
	release func()
}

// Read implements net.Conn.
func (s *limitedStream) Read(b []byte) (int, error) { return s.reader.Read(b) }

// Close implements net.Conn.
func (s *limitedStream) Close() error {
	s.release()
	return s.Conn.Close()
}
