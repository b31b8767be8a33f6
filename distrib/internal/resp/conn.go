package resp

import (
	"bufio"
	"context"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"os"
	"time"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/certs"
	"github.com/cambiumdb/cambium/distrib/internal/admission"
	"github.com/cambiumdb/cambium/distrib/internal/resp/command"
)

const (
	readBufferBytes = 16 << 10
	// maxUnauthenticatedBytes limits the requests of a client that has not authenticated yet.
	maxUnauthenticatedBytes = 16 << 10
	// A client is disconnected if a request lags by requestGrace behind a rate of 100 KB/s.
	requestGrace, timePerByte = 10 * time.Second, 10 * time.Microsecond
	// transferBytes is the size of the largest single read or write.
	transferBytes = 64 << 10
	// closeGrace is the time that a client has to read its replies once the server is closing.
	closeGrace = 5 * time.Second
	// lingerTime is the time for which input is discarded before a connection is closed. A reset
	// would otherwise keep the last reply from the client.
	lingerTime = 100 * time.Millisecond
)

// conn is a client's connection. Only its own goroutine uses it.
type conn struct {
	server *Server
	net    net.Conn
	parser parser
	out    *output
	id     int64
	session

	certificate *certs.Identity // from the TLS handshake; may be nil
	quit        bool            // close the connection after the current reply

	// memory covers the current command, and those that a transaction has queued.
	memory       admission.Reservation
	commandBytes int
	response     admission.Reservation // covers the value that the current command has read
	watchdog     *admission.Watchdog

	inRequest bool          // the first byte of a command has been read, but not its last
	credit    time.Duration // how long reads of that command may still block
}

func (s *Server) serveConn(raw net.Conn) {
	defer raw.Close()
	s.connected.Add(1)
	defer s.connected.Add(-1)
	c := &conn{server: s, net: raw, id: s.lastID.Add(1), watchdog: s.watchdog(raw)}
	c.memory, c.response = s.opts.Memory.Reservation(), s.opts.Memory.Reservation()
	if s.opts.Security != nil && !c.handshake() {
		return
	}
	defer context.AfterFunc(s.closing, func() {
		_ = raw.SetReadDeadline(time.Now()) // fails if the connection is closed
		time.AfterFunc(closeGrace, func() { _ = raw.Close() })
	})()
	c.parser = parser{bufio.NewReaderSize(c, readBufferBytes), c.reserve}
	c.out = startOutput(c.net, s.opts.Memory, s.watchdog(raw))
	err := c.reset()
	for err == nil && !c.quit && s.closing.Err() == nil {
		err = c.serveCommand()
	}
	c.finish(err)
}

func (s *Server) watchdog(raw net.Conn) *admission.Watchdog {
	return s.opts.Memory.Watchdog(raw.RemoteAddr(), func() {
		s.opts.Logger.Warn("disconnected a slow Redis client that held memory which other requests need", "from", raw.RemoteAddr().String())
	})
}

// handshake switches the connection to TLS, and reports whether that has succeeded.
func (c *conn) handshake() bool {
	security := c.server.opts.Security
	secure := tls.Server(c.net, security.ServerTLS())
	ctx, cancel := context.WithTimeout(c.server.closing, admission.HandshakeTimeout)
	defer cancel()
	err := secure.HandshakeContext(ctx)
	if plain, ok := errors.AsType[tls.RecordHeaderError](err); ok && plain.Conn != nil {
		_, _ = io.WriteString(plain.Conn, "-ERR this port requires TLS: use a rediss:// URL, or redis-cli --tls\r\n")
	}
	if err != nil {
		return false
	}
	c.net = secure
	c.certificate, _ = security.HTTPCaller(new(secure.ConnectionState())) // without one, the client needs AUTH
	return true
}

// serveCommand reads and executes one command. It returns an error if the connection must end.
func (c *conn) serveCommand() error {
	if _, err := c.parser.in.Peek(1); err != nil {
		return err
	}
	call, err := admission.Begin(c.net.RemoteAddr(), 1) // keeps the connection from being evicted as idle
	if err != nil {
		return err
	}
	defer call.End()
	c.inRequest, c.credit, c.commandBytes = true, requestGrace, 0
	args, err := c.parser.next()
	c.inRequest = false
	switch rejected, ok := err.(command.Error); {
	case ok:
		err = c.answer(args, c.reject(rejected))
	case err == nil && len(args) > 0:
		err = c.answer(args, c.dispatch(args))
	}
	if c.transaction == nil || c.transaction.failed {
		c.memory.Release()
	}
	return err
}

// answer sends the reply to a command. Every reply passes through it, so it sees a refused
// selection whichever check has refused it.
func (c *conn) answer(args [][]byte, r command.Reply) error {
	if len(args) > 0 {
		c.selection.Record(args, r)
	}
	return c.send(r)
}

// send queues a reply. The output then accounts for its memory.
func (c *conn) send(r command.Reply) error {
	defer c.response.Release()
	if !c.authenticated {
		return c.out.send(r, c.protocol, admission.FreeBytes)
	}
	return c.out.send(r, c.protocol, maxUnsentBytes)
}

// finish sends the reason for ending the connection, if the client needs one, and waits until all
// replies have been sent.
func (c *conn) finish(err error) {
	c.memory.Release()
	_, malformed := err.(protocolError)
	_, refused := err.(command.Error)
	if malformed || refused {
		_ = c.send(command.ErrorReply(err)) // the connection ends anyway
	}
	c.out.close()
	if !c.quit && c.net.SetReadDeadline(time.Now().Add(lingerTime)) == nil {
		_, _ = io.Copy(io.Discard, c.net)
	}
	_ = c.net.Close() // the replies have been sent
}

// reserve implements parser.reserve.
func (c *conn) reserve(size int) error {
	c.commandBytes += size
	switch {
	case !c.authenticated && c.commandBytes > maxUnauthenticatedBytes:
		return errNoAuth
	case !c.authenticated || c.commandBytes <= admission.FreeBytes: // EXEC must never be refused
		return nil
	}
	return c.reserveMemory()
}

// reserveMemory makes c.memory cover the current command and the queued ones.
func (c *conn) reserveMemory() error {
	total := c.commandBytes
	if c.transaction != nil {
		total += c.transaction.bytes
	}
	if total > api.MaxRequestBytes {
		return command.Error("ERR the command or transaction exceeds the limit of 32 MiB; split it")
	}
	if c.memory.TryGrow(total) {
		return nil
	}
	ctx, cancel := context.WithTimeout(c.server.closing, commandTimeout)
	defer cancel()
	if err := c.memory.Grow(ctx, total, c.memory.Bytes()); err != nil {
		return command.Errorf("TRYAGAIN %v", err)
	}
	return nil
}

// Read implements io.Reader for the parser. It enforces the limits on slow clients. An idle
// connection has no deadline.
func (c *conn) Read(b []byte) (int, error) {
	began, deadline := time.Now(), time.Time{}
	if c.inRequest {
		deadline = began.Add(c.credit)
	}
	// Check for Close afterwards, because the new deadline may replace the one that Close has set.
	if err := errors.Join(c.net.SetReadDeadline(deadline), c.server.closing.Err()); err != nil {
		return 0, err
	}
	b = b[:min(len(b), transferBytes)]
	if c.memory.Bytes() > 0 {
		c.watchdog.Start(len(b))
		defer c.watchdog.Stop()
	}
	n, err := c.net.Read(b)
	c.credit = min(requestGrace, c.credit-time.Since(began)+time.Duration(n)*timePerByte)
	if errors.Is(err, os.ErrDeadlineExceeded) && c.server.closing.Err() == nil {
		err = protocolError("the request is incomplete, or arrives too slowly")
	}
	return n, err
}
