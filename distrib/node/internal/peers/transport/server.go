package transport

import (
	"context"
	"errors"
	"fmt"
	"io"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/cambiumdb/cambium/distrib/certs"
	"github.com/cambiumdb/cambium/distrib/internal/base/version"
	"github.com/cambiumdb/cambium/distrib/internal/flow/admission"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/node/internal/peers/transport/peer"
)

// Node is the local node, as both ends of the transport see it.
type Node interface {
	Identity() Identity
	// Versions returns the acceptable protocol versions.
	Versions() version.Window
	// AddrOf returns a node's host:port.
	AddrOf(node uint64) (addr string, ok bool)
	// NameOf returns a node's name, for errors and faults.
	NameOf(node uint64) string
	// OldestEpoch returns this node's oldest epoch in use, which every message carries.
	OldestEpoch() uint64
	// OnPeerEpoch is called when the epoch in a peer's messages changes.
	OnPeerEpoch(epoch uint64)
	// Admit decides whether to execute a request that node from sent with the given epoch. The
	// server calls release when the request has finished. An error must match core.ErrRefused, and
	// is returned to the caller.
	Admit(from, epoch uint64) (release func(), err error)
	// AnswerClock answers a probe of this node's clock. It must not block.
	AnswerClock() core.ClockReply
}

// Observer follows the repairs and the writes of peers. Its methods receive the send time on the
// peer's clock. They must not block or retain the bytes.
type Observer interface {
	// OnRangeHashes is called before a RangeHashes request executes.
	OnRangeHashes(from uint64, sent core.NodeTime, r *core.RangeHashesRequest)
	// OnWrite is called after a merge or a step has been applied.
	OnWrite(from uint64, sent core.NodeTime, key []byte)
	// OnLearn is called after decisions have been applied.
	OnLearn(from uint64, sent core.NodeTime, decisions []byte)
}

// ServerOptions configures a Server. Node, Handler and Observer are required.
type ServerOptions struct {
	Node     Node
	Handler  Handler
	Observer Observer
	Faults   *Faults
	Limits   Limits
}

// Server serves requests from other nodes.
type Server struct {
	peer.UnimplementedPeerServer
	opts         ServerOptions
	pool         *pool
	operations   sync.WaitGroup // admitted requests that have not been answered
	received     atomic.Uint64
	started      time.Time
	lastRequests sync.Map // by node ID, an *atomic.Int64 with the time since started

	mu      sync.Mutex // guards the fields below
	links   map[*serverLink]struct{}
	closed  bool
	running sync.WaitGroup // goroutines that serve links
}

// NewServer returns a Server. It may be closed before or after the gRPC server is stopped.
func NewServer(opts ServerOptions) *Server {
	opts.Limits = opts.Limits.withDefaults()
	s := &Server{opts: opts, started: time.Now(), links: map[*serverLink]struct{}{}}
	s.pool = newPool(opts.Limits, s.serve, s.queuedReplies)
	return s
}

// Register adds the service to a gRPC server.
func (s *Server) Register(to grpc.ServiceRegistrar) { peer.RegisterPeerServer(to, s) }

// Received returns the number of requests that have arrived, except pings and clock probes.
func (s *Server) Received() uint64 { return s.received.Load() }

// LastRequest returns when the latest request from a node arrived, or the zero time. Pings and
// clock probes do not count.
func (s *Server) LastRequest(from uint64) time.Time {
	if at, ok := s.lastRequests.Load(from); ok && at.(*atomic.Int64).Load() != 0 {
		return s.started.Add(time.Duration(at.(*atomic.Int64).Load()))
	}
	return time.Time{}
}

// Rejected returns the number of requests that the worker queue has rejected for overload.
func (s *Server) Rejected() uint64 { return s.pool.rejected.Load() }

// queuedReplies returns the total size of the replies that wait to be sent.
func (s *Server) queuedReplies() (bytes int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for l := range s.links {
		bytes += l.sender.queued()
	}
	return bytes
}

// Close refuses new requests, waits until those in flight are answered, and closes all streams.
func (s *Server) Close() {
	s.pool.close()
	s.operations.Wait() // the workers have exited, so no more can start
	s.mu.Lock()
	s.closed = true
	for l := range s.links {
		l.sender.close(io.EOF)
	}
	s.mu.Unlock()
	s.running.Wait()
}

// serverLink is the server side of a stream from another node.
type serverLink struct {
	ctx    context.Context
	from   Identity
	stream grpc.ServerStream
	sender *sender
	epochs epochWatch

	acknowledged time.Time // see acknowledge
}

// Exchange implements peer.PeerServer.
func (s *Server) Exchange(stream peer.Peer_ExchangeServer) error {
	md, _ := metadata.FromIncomingContext(stream.Context())
	protocol, err := negotiate(s.opts.Node.Versions(), md)
	if err != nil {
		return status.Error(codes.FailedPrecondition, err.Error())
	}
	self := s.opts.Node.Identity()
	from, err := self.checkPeer(md)
	if err != nil {
		return status.Error(codes.FailedPrecondition, err.Error())
	}
	if id := certs.PeerOf(stream.Context()); id != nil && (id.Kind != certs.Node || id.Name != from.Name) {
		return status.Errorf(codes.PermissionDenied, "caller claims to be node %q but presented the certificate of %s %q", from.Name, id.Kind, id.Name)
	}
	l := &serverLink{ctx: stream.Context(), from: from, stream: stream, epochs: epochWatch{notify: s.opts.Node.OnPeerEpoch}}
	l.sender = newSender(func(b *outBatch) error { return stream.SendMsg(b) }, s.opts.Node.OldestEpoch)
	s.mu.Lock()
	if s.closed {
		s.mu.Unlock()
		return status.Error(codes.Unavailable, "this node is shutting down")
	}
	s.links[l] = struct{}{}
	s.running.Add(2)
	s.mu.Unlock()
	defer func() {
		s.mu.Lock()
		delete(s.links, l)
		s.mu.Unlock()
		s.running.Done()
	}()
	if err := stream.SendHeader(self.metadata(from.Node, version.Window{Min: protocol, Max: protocol})); err != nil {
		s.running.Done()
		return err
	}
	go func() {
		defer s.running.Done()
		l.sender.close(s.receive(l))
	}()
	if err := l.sender.run(); err != io.EOF {
		return err
	}
	return nil
}

// receive submits incoming requests to the workers until the stream ends, and returns the cause.
func (s *Server) receive(l *serverLink) error {
	var chunks reassembler
	var tasks []task
	lastRequest, _ := s.lastRequests.LoadOrStore(l.from.Node, new(atomic.Int64))
	refuse := func(t task, err error) { l.reply(kindFailure, &t.frame, failure{err}, failure{err}.retryAfterMillis()) }
	for {
		var in inBatch
		if err := l.stream.RecvMsg(&in); err != nil {
			return err
		}
		drop, now := s.opts.Faults.DropsFrom(l.from.Name), time.Now()
		tasks = tasks[:0]
		err := eachFrame(in.frames, &chunks, func(f frame) error {
			switch {
			case f.kind == kindPing:
				l.reply(kindPong, &f, emptyBody{}, 0)
			case f.kind == kindClock && !drop: // a wait for a worker would cost precision
				s.respond(l, &f, clockReply(s.opts.Node.AnswerClock()), nil)
			case f.kind.isRequest() && !drop:
				if f.arg != 0 {
					f.deadline = now.Add(time.Duration(min(f.arg, maxDeadline)) * time.Microsecond)
				}
				in.buf.Ref() // if the task is refused, the garbage collector reclaims the buffer
				tasks = append(tasks, task{frame: f, link: l, epoch: in.epoch, arrived: now, buf: in.buf, largeBytes: largeBytes(&f)})
			case !f.kind.isRequest():
				return fmt.Errorf("unexpected frame kind %d, want a request", f.kind)
			}
			return nil
		})
		if len(tasks) > 0 {
			s.received.Add(uint64(len(tasks)))
			lastRequest.(*atomic.Int64).Store(int64(now.Sub(s.started)))
		}
		l.acknowledge(now, chunks.id(), len(in.frames))
		in.buf.Free()
		if err != nil {
			return status.Error(codes.InvalidArgument, err.Error())
		}
		if !drop {
			l.epochs.observe(in.epoch)
		}
		if n := l.sender.queued(); n > s.opts.Limits.MaxQueuedBytes {
			err := admission.Overloaded(admission.PeerBytes, n, "replies for node "+l.from.Name, s.opts.Limits.MaxQueuedBytes)
			for _, t := range tasks {
				refuse(t, err)
			}
			continue
		}
		s.pool.submit(tasks, refuse)
	}
}

// sentAt returns the time at which a request was sent, on the peer's clock.
func (l *serverLink) sentAt(f *frame) core.NodeTime {
	return core.NodeTime{Incarnation: l.from.Incarnation, Uptime: time.Duration(f.id) * time.Microsecond}
}

// reply queues a reply to f. It ignores errors, because the caller notices a closed stream by
// itself.
func (l *serverLink) reply(k kind, f *frame, o payload, arg uint64) {
	_, _ = l.sender.queue(f.deadline, k, f.id, arg, o)
}

// serve admits and starts one request. It runs on a worker.
func (s *Server) serve(t task) {
	defer t.buf.Free()
	s.opts.Faults.delay(t.link.ctx, t.link.from.Name, t.deadline)
	release, err := s.admit(&t)
	if err != nil {
		s.respond(t.link, &t.frame, nil, err)
		return
	}
	s.operations.Add(1)
	r := newActiveRequest()
	r.server, r.link, r.frame, r.release = s, t.link, frame{id: t.id, deadline: t.deadline}, release
	if err := s.start(&t, r); err != nil {
		r.done(nil, badRequest(err))
	}
}

// activeRequest holds the state needed to answer a request that has started. It is pooled together
// with its callbacks, so that a merge or a step allocates no closures.
type activeRequest struct {
	server  *Server
	link    *serverLink
	frame   frame // without the body, so that waiting for an fsync does not pin the receive buffer
	release func()
	key     []byte // copy of the key of a merge

	mergeDone    func(int, error)    // completion callback for a merge
	registerDone func([]byte, error) // completion callback for a step or an operation
}

var requestPool sync.Pool

func newActiveRequest() *activeRequest {
	if r, ok := requestPool.Get().(*activeRequest); ok {
		return r
	}
	r := new(activeRequest)
	r.mergeDone = func(siblings int, err error) {
		r.server.opts.Observer.OnWrite(r.link.from.Node, r.link.sentAt(&r.frame), r.key)
		r.done(mergeReply(siblings), err)
	}
	r.registerDone = func(answer []byte, err error) { r.done(registerReply(answer), err) }
	return r
}

// done sends the reply and returns r to the pool. The caller must not use r afterwards.
func (r *activeRequest) done(answer payload, err error) {
	defer r.server.operations.Done()
	r.release()
	r.server.respond(r.link, &r.frame, answer, err)
	requestPool.Put(r)
}

// admit decides whether a request may start. The caller must call release when the request has
// finished. The deadline is checked only here; see Handler.
func (s *Server) admit(t *task) (release func(), err error) {
	switch {
	case t.link.ctx.Err() != nil:
		return nil, fmt.Errorf("the stream closed before the request started: %w: %w", t.link.ctx.Err(), core.ErrRefused)
	case t.arg != 0 && time.Until(t.deadline) <= 0:
		return nil, fmt.Errorf("the request expired after waiting %s to start: %w: %w", time.Since(t.arrived), context.DeadlineExceeded, core.ErrRefused)
	}
	return s.opts.Node.Admit(t.link.from.Node, t.epoch)
}

// respond sends the reply or the error for a request, unless an injected fault drops it.
func (s *Server) respond(l *serverLink, f *frame, answer payload, err error) {
	switch {
	case s.opts.Faults.DropsTo(l.from.Name):
	case err != nil:
		l.reply(kindFailure, f, failure{err}, failure{err}.retryAfterMillis())
	default:
		l.reply(kindReply, f, answer, 0)
	}
}

// start dispatches a request to the handler. It returns an error only for a malformed request, and
// the caller must then complete active itself.
func (s *Server) start(t *task, active *activeRequest) error {
	f := t.frame
	switch f.kind {
	case kindMerge:
		r, err := decodeMerge(f.body)
		if err != nil {
			return err
		}
		active.key = append(active.key[:0], r.Key...)
		s.opts.Handler.StartMerge(r, active.mergeDone)
	case kindStep:
		r, err := decodeRegisterRequest(f.body)
		if err != nil {
			return err
		}
		s.opts.Handler.StartStep(r.key, r.body, active.registerDone)
		s.opts.Observer.OnWrite(t.link.from.Node, t.link.sentAt(&f), r.key)
	case kindOperate:
		r, err := decodeRegisterRequest(f.owned().body)
		switch {
		case err != nil:
			return err
		case f.arg == 0:
			return errors.New("operate request has no deadline")
		}
		s.opts.Handler.StartOperate(t.deadline, r.key, r.body, active.registerDone)
	default:
		active.done(s.handle(t.link, &f))
	}
	return nil
}

// handle decodes and executes a request whose handler may block the worker.
func (s *Server) handle(l *serverLink, f *frame) (payload, error) {
	ctx := l.ctx
	switch f.kind {
	case kindReserve:
		r, err := decodeReserve(f.body)
		if err != nil {
			return nil, badRequest(err)
		}
		reply, err := s.opts.Handler.Reserve(ctx, r)
		return (*reserveReply)(reply), err
	case kindRead:
		r, err := decodeRead(f.body)
		if err != nil {
			return nil, badRequest(err)
		}
		reply, err := s.opts.Handler.Read(ctx, r)
		return (*readReply)(reply), err
	case kindRangeHashes:
		r, err := decodeRangeHashes(f.body)
		if err != nil {
			return nil, badRequest(err)
		}
		s.opts.Observer.OnRangeHashes(l.from.Node, l.sentAt(f), r)
		hashes, err := s.opts.Handler.RangeHashes(ctx, r)
		return rangeHashesReply(hashes), err
	case kindKeys:
		r, err := decodeKeys(f.body)
		if err != nil {
			return nil, badRequest(err)
		}
		keys, err := s.opts.Handler.Keys(ctx, r)
		return keysReply(keys), err
	case kindMergePage:
		r, err := decodeMergePage(f.body)
		if err != nil {
			return nil, badRequest(err)
		}
		changed, err := s.opts.Handler.MergePage(ctx, r)
		for _, k := range r.Entries {
			s.opts.Observer.OnWrite(l.from.Node, l.sentAt(f), k.Key)
		}
		return mergeReply(changed), err
	case kindLearn:
		r, err := decodeRegisterRequest(f.body)
		if err != nil {
			return nil, badRequest(err)
		}
		answer, err := s.opts.Handler.Learn(ctx, r.body)
		s.opts.Observer.OnLearn(l.from.Node, l.sentAt(f), r.body)
		return registerReply(answer), err
	}
	return nil, badRequest(errors.New("unknown request kind"))
}

// badRequest wraps the error for a malformed request, which had no effect.
func badRequest(err error) error { return fmt.Errorf("%w: %w", err, core.ErrRefused) }

// epochWatch calls notify whenever a peer's epoch changes. It is not safe for concurrent use.
type epochWatch struct {
	notify func(uint64)
	last   uint64
}

func (w *epochWatch) observe(epoch uint64) {
	if epoch != w.last {
		w.last = epoch
		w.notify(epoch)
	}
}
