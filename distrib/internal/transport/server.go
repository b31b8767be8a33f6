package transport

import (
	"context"
	"errors"
	"fmt"
	"io"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/cambiumdb/cambium/distrib/certs"
	"github.com/cambiumdb/cambium/distrib/internal/core"
	"github.com/cambiumdb/cambium/distrib/internal/transport/peer"
)

// ServerOptions of a Server. Self and Handler are required.
type ServerOptions struct {
	Self        func() Identity
	Handler     Handler
	Epoch       func() uint64 // the oldest under which something goes on at this node; told with every message
	OnPeerEpoch func(uint64)  // called with the epochs of others when they change
	// Admit lets a request of a node in, whose topology has epoch; release is called when it was carried out. Its error,
	// an ErrRefused, is the answer. Default: all are let in.
	Admit func(from, epoch uint64) (release func(), err error)
	// OnRangeHashes hears that a node asks for what this one holds to compare it, and Wrote that a put or a merge of a node is done, each with
	// when it was sent. They must not wait, nor keep the key. nil: nobody listens.
	OnRangeHashes func(from uint64, sent core.NodeTime, r *core.RangeHashesRequest)
	OnWrite       func(from uint64, sent core.NodeTime, key []byte)
	Faults        *Faults
	Limits        Limits
}

// Server answers the requests of other nodes.
type Server struct {
	peer.UnimplementedPeerServer
	opts       ServerOptions
	pool       *pool
	operations sync.WaitGroup // that were started

	mu      sync.Mutex // guards what follows
	links   map[*serverLink]struct{}
	closed  bool
	running sync.WaitGroup // links
}

// NewServer returns a server. Close it after the gRPC server has been told to stop, or before.
func NewServer(opts ServerOptions) *Server {
	if opts.Epoch == nil {
		opts.Epoch = func() uint64 { return 0 }
	}
	if opts.OnRangeHashes == nil {
		opts.OnRangeHashes = func(uint64, core.NodeTime, *core.RangeHashesRequest) {}
	}
	if opts.OnWrite == nil {
		opts.OnWrite = func(uint64, core.NodeTime, []byte) {}
	}
	opts.Limits = opts.Limits.withDefaults()
	s := &Server{opts: opts, links: map[*serverLink]struct{}{}}
	s.pool = newPool(opts.Limits, s.carryOut)
	return s
}

// Register adds the service to a gRPC server.
func (s *Server) Register(to grpc.ServiceRegistrar) { peer.RegisterPeerServer(to, s) }

// Rejected returns how many requests of other nodes were refused since too many waited.
func (s *Server) Rejected() uint64 { return s.pool.refused.Load() }

// Close refuses new requests, waits for those under way to be answered, and ends all streams.
func (s *Server) Close() {
	s.pool.close()
	s.operations.Wait() // no worker starts one any more
	s.mu.Lock()
	s.closed = true
	for l := range s.links {
		l.sender.close(io.EOF)
	}
	s.mu.Unlock()
	s.running.Wait()
}

// serverLink is a stream of another node.
type serverLink struct {
	ctx    context.Context
	from   Identity
	stream grpc.ServerStream
	sender *sender
	epochs epochWatch
}

// Exchange implements peer.PeerServer.
func (s *Server) Exchange(stream peer.Peer_ExchangeServer) error {
	md, _ := metadata.FromIncomingContext(stream.Context())
	self := s.opts.Self()
	from, err := self.check(md)
	if err != nil {
		return status.Error(codes.FailedPrecondition, err.Error())
	}
	if role, name := certs.PeerOf(stream.Context()); role != certs.Anonymous && name != from.Name {
		return status.Errorf(codes.PermissionDenied, "who calls says to be node %q and has the certificate of %s %q", from.Name, role, name)
	}
	l := &serverLink{ctx: stream.Context(), from: from, stream: stream, epochs: epochWatch{saw: s.opts.OnPeerEpoch}}
	l.sender = newSender(func(b *outBatch) error { return stream.SendMsg(b) }, s.opts.Epoch)
	s.mu.Lock()
	if s.closed {
		s.mu.Unlock()
		return status.Error(codes.Unavailable, "this node is being stopped")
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
	if err := stream.SendHeader(self.metadata(from.Node)); err != nil {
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

// receive takes requests on until the stream ends, and returns why it did.
func (s *Server) receive(l *serverLink) error {
	var pieces assembly
	var tasks []task
	refuse := func(t task, err error) { l.answer(kindFailure, &t.frame, failure{err}, failure{err}.retry()) }
	for {
		var in inBatch
		if err := l.stream.RecvMsg(&in); err != nil {
			return err
		}
		deaf, now := s.opts.Faults.DropsFrom(l.from.Name), time.Now()
		tasks = tasks[:0]
		err := eachFrame(in.frames, &pieces, func(f frame) error {
			switch {
			case f.kind == kindPing:
				l.answer(kindPong, &f, noAnswer{}, 0)
			case f.kind.request() && !deaf:
				in.memory.Ref() // of a task that is refused it is left to the collector
				tasks = append(tasks, task{frame: f, link: l, epoch: in.epoch, since: now, memory: in.memory})
			case !f.kind.request():
				return fmt.Errorf("frame of kind %d, want a request", f.kind)
			}
			return nil
		})
		in.memory.Free()
		if err != nil {
			return status.Error(codes.InvalidArgument, err.Error())
		}
		if !deaf {
			l.epochs.see(in.epoch)
		}
		if n := l.sender.queued(); n > s.opts.Limits.MaxQueuedBytes {
			what := fmt.Sprintf("%d bytes of answers to node %s wait, the limit is %d", n, l.from.Name, s.opts.Limits.MaxQueuedBytes)
			for _, t := range tasks {
				refuse(t, &core.OverloadedError{Detail: what, RetryAfter: s.opts.Limits.MaxQueueWait / 10})
			}
			continue
		}
		s.pool.submit(tasks, refuse)
	}
}

// sent is when a request was.
func (l *serverLink) sent(f *frame) core.NodeTime {
	return core.NodeTime{Incarnation: l.from.Incarnation, Uptime: time.Duration(f.id) * time.Microsecond}
}

// answer sends an answer to f. A stream that has ended takes none: the asker knows.
func (l *serverLink) answer(k kind, f *frame, o outgoing, arg uint64) {
	_, _ = l.sender.queue(k, f.id, arg, o)
}

// carryOut is what a worker does with a request.
func (s *Server) carryOut(t task) {
	defer t.memory.Free()
	if slow := s.opts.Faults.Delay(); slow > 0 {
		if t.arg != 0 {
			slow = min(slow, time.Until(t.deadline()))
		}
		select {
		case <-time.After(slow):
		case <-t.link.ctx.Done():
		}
	}
	release, err := s.admit(&t)
	if err != nil {
		s.tell(t.link, &t.frame, nil, err)
		return
	}
	s.operations.Add(1)
	r := newRequest()
	r.server, r.link, r.frame, r.release = s, t.link, frame{id: t.id}, release
	if err := s.start(&t, r); err != nil {
		r.done(nil, bad(err))
	}
}

// request is what is needed to answer one that has begun. It is used again then, so that no merge or step makes functions of its own.
type request struct {
	server  *Server
	link    *serverLink
	frame   frame // without its body: it may wait for the device while others come
	release func()
	key     []byte // of a merge

	merged     func(error)         // is done, for a merge
	ofRegister func([]byte, error) // is done, for the answer of a register
}

var spareRequests sync.Pool

func newRequest() *request {
	if r, ok := spareRequests.Get().(*request); ok {
		return r
	}
	r := new(request)
	r.merged = func(err error) {
		r.server.opts.OnWrite(r.link.from.Node, r.link.sent(&r.frame), r.key)
		r.done(noAnswer{}, err)
	}
	r.ofRegister = func(answer []byte, err error) { r.done(registerAnswer(answer), err) }
	return r
}

// done answers. It is the last use of r.
func (r *request) done(answer outgoing, err error) {
	defer r.server.operations.Done()
	r.release()
	r.server.tell(r.link, &r.frame, answer, err)
	spareRequests.Put(r)
}

// deadline is that of a request, which has one.
func (t *task) deadline() time.Time {
	return t.since.Add(time.Duration(min(t.arg, maxDeadline)) * time.Microsecond)
}

// admit lets a request in until release, or says why not. Its deadline counts here only: what has begun waits for nobody.
func (s *Server) admit(t *task) (release func(), err error) {
	switch {
	case t.link.ctx.Err() != nil:
		return nil, fmt.Errorf("the stream ended before it began: %w: %w", t.link.ctx.Err(), core.ErrRefused)
	case t.arg != 0 && time.Until(t.deadline()) <= 0:
		return nil, fmt.Errorf("%s passed before it began: %w: %w", time.Since(t.since), context.DeadlineExceeded, core.ErrRefused)
	case s.opts.Admit == nil:
		return func() {}, nil
	}
	return s.opts.Admit(t.link.from.Node, t.epoch)
}

// tell answers a request.
func (s *Server) tell(l *serverLink, f *frame, answer outgoing, err error) {
	switch {
	case s.opts.Faults.DropsTo(l.from.Name):
	case err != nil:
		l.answer(kindFailure, f, failure{err}, failure{err}.retry())
	default:
		l.answer(kindAnswer, f, answer, 0)
	}
}

// start has a request carried out. An error says that it cannot be read; then begun is not done.
func (s *Server) start(t *task, begun *request) error {
	f := t.frame
	switch f.kind {
	case kindMerge:
		r, err := decodeMerge(f.body)
		if err != nil {
			return err
		}
		begun.key = append(begun.key[:0], r.Key...)
		s.opts.Handler.StartMerge(r, begun.merged)
	case kindStep:
		r, err := decodeRegisterRequest(f.body)
		if err != nil {
			return err
		}
		s.opts.Handler.StartStep(r.key, r.body, begun.ofRegister)
	case kindOperate:
		r, err := decodeRegisterRequest(f.owned().body)
		switch {
		case err != nil:
			return err
		case f.arg == 0:
			return errors.New("an operation without a deadline")
		}
		s.opts.Handler.StartOperate(t.deadline(), r.key, r.body, begun.ofRegister)
	default:
		begun.done(s.handle(t.link, &f))
	}
	return nil
}

// handle decodes a request that a worker may wait for, and has it carried out.
func (s *Server) handle(l *serverLink, f *frame) (outgoing, error) {
	ctx := l.ctx
	switch f.kind {
	case kindPut:
		r, err := decodePut(f.body)
		if err != nil {
			return nil, bad(err)
		}
		reply, err := s.opts.Handler.Put(ctx, r)
		s.opts.OnWrite(l.from.Node, l.sent(f), r.Key)
		return &putAnswer{reply, r.Value.Data}, err
	case kindRead:
		r, err := decodeRead(f.body)
		if err != nil {
			return nil, bad(err)
		}
		reply, err := s.opts.Handler.Read(ctx, r)
		return (*readAnswer)(reply), err
	case kindParts:
		r, err := decodeParts(f.body)
		if err != nil {
			return nil, bad(err)
		}
		s.opts.OnRangeHashes(l.from.Node, l.sent(f), r)
		parts, err := s.opts.Handler.RangeHashes(ctx, r)
		return partsAnswer(parts), err
	case kindKeys:
		r, err := decodeKeys(f.body)
		if err != nil {
			return nil, bad(err)
		}
		keys, err := s.opts.Handler.Keys(ctx, r)
		return keysAnswer(keys), err
	case kindLearn:
		r, err := decodeRegisterRequest(f.body)
		if err != nil {
			return nil, bad(err)
		}
		answer, err := s.opts.Handler.Learn(ctx, r.body)
		return registerAnswer(answer), err
	}
	return nil, bad(errors.New("no such request"))
}

// bad is the answer to a request that cannot be read: nothing happened.
func bad(err error) error { return fmt.Errorf("%w: %w", err, core.ErrRefused) }

// epochWatch tells of epochs when they change. One goroutine uses it.
type epochWatch struct {
	saw  func(uint64)
	last uint64
}

func (w *epochWatch) see(epoch uint64) {
	if epoch != w.last && w.saw != nil {
		w.last = epoch
		w.saw(epoch)
	}
}
