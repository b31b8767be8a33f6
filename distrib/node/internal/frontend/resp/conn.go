package resp

import (
	"bufio"
	"context"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/certs"
	"github.com/cambiumdb/cambium/distrib/internal/flow/admission"
	"github.com/cambiumdb/cambium/distrib/node/internal/frontend/resp/command"
)

const (
	readBufferBytes = 16 << 10
	// maxUnauthenticatedBytes limits the requests of a client that has not authenticated yet.
	maxUnauthenticatedBytes = 16 << 10
	// A client is disconnected if a request lags by requestGrace behind a rate of 100 KB/s.
	requestGrace, timePerByte = 10 * time.Second, 10 * time.Microsecond
	// transferBytes is the size of the largest single read or write.
	transferBytes = 64 << 10
	// lingerTime is the time for which input is discarded before a connection is closed. A reset
	// would otherwise keep the last reply from the client.
	lingerTime = 100 * time.Millisecond
	// backlogWait is the time in which the input of a blocked client fills the read buffer.
	backlogWait = 100 * time.Millisecond

	errSlowRequest protocolError = "the request is incomplete, or arrives too slowly"
)

// conn is a client's connection. Only its own goroutine, the reader, changes its plain fields.
// Running commands read the session's caller and namespace, which only barriers change.
type conn struct {
	server   *Server
	socket   *socket
	net      net.Conn // socket, or a TLS connection on it
	parser   parser
	pipeline *pipeline
	batches  batchTable
	gate     *overloadGate
	id       int64
	session

	certificate *certs.Identity // from the TLS handshake; may be nil
	quit        bool            // close the connection after the current reply

	// Other goroutines use these fields to end the connection. See drain.go.
	draining    atomic.Bool
	refusal     atomic.Pointer[command.Error]
	atLevelOne  atomic.Bool   // a copy of the session's state
	drained     chan struct{} // closed by markDrained
	drainedOnce sync.Once

	// arguments covers the current command, and those that a transaction has queued.
	arguments    claim
	commandBytes int
	watchdog     *admission.Watchdog

	inRequest  bool          // the first byte of a command has been read, but not its last
	credit     time.Duration // how long reads of that command may still block
	idleCredit time.Duration // how long reads between commands may still block while draining
}

func (s *Server) serveConn(raw *socket) {
	defer raw.Close()
	c := &conn{
		server: s, socket: raw, net: raw, id: s.lastID.Add(1), watchdog: s.watchdog(raw), gate: newOverloadGate(),
		drained: make(chan struct{}), idleCredit: drainWait,
	}
	defer c.markDrained()
	done := make(chan struct{})
	defer close(done)
	go raw.watchDelivery(done)
	if s.opts.Security != nil && !c.handshake() {
		return
	}
	handover, ok := s.register(c)
	if !ok {
		return
	}
	defer s.unregister(c)
	select {
	case <-handover:
	default: // the client may be about to close this connection, and to repeat its commands
		<-handover
		time.Sleep(lingerTime)
	}
	c.parser = parser{bufio.NewReaderSize(c, readBufferBytes), c.reserve}
	c.pipeline = s.startPipeline(c.net)
	c.resetMemory()
	err := c.reset()
	for err == nil && !c.quit {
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
	ctx, cancel := context.WithTimeout(c.server.stopping, admission.HandshakeTimeout)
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

// serveCommand reads and starts one command. It returns an error if the connection must end.
func (c *conn) serveCommand() error {
	if _, err := c.parser.in.Peek(1); err != nil {
		return err
	}
	call, err := admission.Begin(c.net.RemoteAddr(), 1) // keeps the connection from being evicted as idle
	if err != nil {
		return err
	}
	defer call.End()
	maxUnsent := maxUnsentBytes
	if !c.authenticated {
		maxUnsent = admission.FreeBytes
	}
	overflows, err := c.pipeline.awaitRoom(c.isBacklogged, maxUnsent)
	if err != nil {
		return err
	}
	c.inRequest, c.credit, c.commandBytes = true, requestGrace, 0
	args, err := c.parser.next()
	c.inRequest = false
	_, isRejected := err.(command.Error)
	if !isRejected && (err != nil || len(args) == 0) {
		return err
	}
	c.holdIfDraining()
	switch {
	case overflows:
		c.skip(args, errOverflow)
		c.takeMemory().reservation.Release()
		c.pipeline.refuse()
	case isRejected:
		c.submit(&request{reply: c.skip(args, err)})
	default:
		r := c.dispatch(args)
		c.selection.Record(args, r.reply)
		c.submit(&r)
	}
	return nil
}

// submit appends the current command to the pipeline. It has either a reply or an operation.
func (c *conn) submit(r *request) {
	r.protocol, r.hasSuccessor = c.protocol, c.parser.in.Buffered() > 0
	if c.transaction == nil || c.transaction.failed {
		r.memory = c.takeMemory()
	}
	c.pipeline.append(r, c.isBacklogged)
	if r.op.apply == nil {
		c.pipeline.finish(r)
	} else {
		c.start(r)
	}
}

// takeMemory returns the memory of the current command. The caller must release it.
func (c *conn) takeMemory() *commandMemory {
	m := c.arguments.memory
	m.isBacklogged = nil
	c.resetMemory()
	return m
}

func (c *conn) resetMemory() {
	c.arguments = claim{memory: &commandMemory{
		server: c.server, pipeline: c.pipeline, isBacklogged: c.isBacklogged, reservation: c.server.pipelinedMemory.Reservation(),
	}}
}

// isBacklogged reports whether the client has sent so much input that it may be blocked in a write.
func (c *conn) isBacklogged() bool {
	inRequest, credit := c.inRequest, c.credit
	c.inRequest, c.credit = true, backlogWait
	_, err := c.parser.in.Peek(readBufferBytes)
	c.inRequest, c.credit = inRequest, credit
	return err == nil
}

// finish waits until all replies have been sent. It adds the reason for ending the connection, if
// the client needs one.
func (c *conn) finish(err error) {
	c.transaction = nil
	c.takeMemory().reservation.Release()
	var reason []byte
	_, malformed := err.(protocolError)
	_, refused := err.(command.Error)
	if malformed || refused {
		reason = command.ErrorReply(err).Append(nil, c.protocol)
	}
	if err == errSlowRequest && c.socket.undelivered() > 0 { // both directions are stuck
		admission.Reset(c.socket)
	}
	// The client may have to finish its write before it reads.
	inputEnded := make(chan struct{})
	_ = c.net.SetReadDeadline(time.Time{}) // fails if the connection is closed
	go func() {
		defer close(inputEnded)
		_, _ = io.Copy(io.Discard, c.net)
	}()
	c.pipeline.close(reason)
	defer time.AfterFunc(lingerTime, c.markDrained).Stop() // even if the client is unreachable
	isDelivered := c.socket.undelivered() == 0
	admission.CloseWrite(c.net) // keeps a client's pool from reusing the connection
	if !isDelivered {
		c.socket.awaitDelivery(inputEnded)
	}
	if !c.quit && c.net.SetReadDeadline(time.Now().Add(lingerTime)) == nil {
		<-inputEnded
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

// reserveMemory makes c.arguments cover the current command and the queued ones.
func (c *conn) reserveMemory() error {
	total := c.commandBytes
	if c.transaction != nil {
		total += c.transaction.bytes
	}
	if total > api.MaxRequestBytes {
		return command.Error("ERR the command or transaction exceeds the limit of 32 MiB; split it")
	}
	return c.arguments.retry(func() error { return c.arguments.reserve(total) })
}

// Read implements io.Reader for the parser. It enforces the limits on slow clients.
func (c *conn) Read(b []byte) (int, error) {
	b = b[:min(len(b), transferBytes)]
	if c.arguments.bytes > admission.FreeBytes {
		c.watchdog.Start(len(b))
		defer c.watchdog.Stop()
	}
	for {
		draining := c.draining.Load()
		began, deadline := time.Now(), time.Time{} // an idle connection has no deadline
		if c.inRequest {
			deadline = began.Add(c.credit)
		} else if draining {
			deadline = began.Add(c.idleCredit)
		}
		if err := c.net.SetReadDeadline(deadline); err != nil {
			return 0, err
		}
		if draining != c.draining.Load() { // the new deadline may have replaced that of startDrain
			continue
		}
		n, err := c.net.Read(b)
		waited := time.Since(began)
		c.credit = min(requestGrace, c.credit-waited+time.Duration(n)*timePerByte)
		if draining && !c.inRequest {
			c.idleCredit -= waited
		}
		switch {
		case n > 0 || !errors.Is(err, os.ErrDeadlineExceeded):
			return n, err
		case deadline.IsZero() || time.Now().Before(deadline): // startDrain has woken the reader
		case c.inRequest:
			return 0, errSlowRequest
		default:
			return 0, err
		}
	}
}
