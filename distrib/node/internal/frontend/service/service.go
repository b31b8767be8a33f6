// Package service implements the client-facing gRPC service, api.KV, on top of a node's
// coordinators.
//
//	s := service.New(service.Options{Self: "n1", Node: node, Quorum: q, Linear: lin})
//	g := grpc.NewServer(service.ServerOptions()...)
//	s.Register(g)
//	defer s.Close() // before stopping g, so that in-flight requests are answered
//
// The server validates each request before it contacts a replica. In a session, a worker then
// starts the operation, and the goroutine that delivers the last replica's reply queues the
// response. No goroutine waits for the operation in between.
//
// The server and each session limit the number of in-flight operations, and each key's share of
// them. The server lowers its limit while operations queue in the cluster (see admit.go). It
// does not queue the excess, but rejects it with RESOURCE_EXHAUSTED and a retry delay.
// Requests and responses also reserve their size before they are buffered, and wait a limited time
// for it; see stream.go. Large responses are sent in chunks, so that small ones can overtake them.
//
// All methods are safe for concurrent use.
package service

import (
	"context"
	"log/slog"
	"math"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/time/rate"
	"google.golang.org/grpc"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/metadata"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/certs"
	"github.com/cambiumdb/cambium/distrib/internal/base/buffers"
	"github.com/cambiumdb/cambium/distrib/internal/base/rpcutil"
	"github.com/cambiumdb/cambium/distrib/internal/base/sched"
	"github.com/cambiumdb/cambium/distrib/internal/base/workers"
	"github.com/cambiumdb/cambium/distrib/internal/flow/admission"
	"github.com/cambiumdb/cambium/distrib/internal/flow/hotkey"
	"github.com/cambiumdb/cambium/distrib/internal/flow/readcache"
	"github.com/cambiumdb/cambium/distrib/internal/model/clockoffset"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/hlc"
	"github.com/cambiumdb/cambium/distrib/node/internal/coord/linear"
	"github.com/cambiumdb/cambium/distrib/node/internal/coord/quorum"
	"github.com/cambiumdb/cambium/distrib/node/internal/coord/txn"
	"github.com/cambiumdb/cambium/distrib/node/internal/frontend/watch"
	"github.com/cambiumdb/cambium/distrib/node/internal/monitor/observe"
)

// Options configures a Server. Node, Quorum and Linear are required, and transactions need Txn.
type Options struct {
	Node   Node
	Quorum *quorum.Coordinator
	Linear *linear.Coordinator
	Txn    *txn.Coordinator
	// Self is the name of this node.
	Self string
	// Sync is the durability of eventual writes. Linearizable writes are always fsynced.
	Sync core.Sync
	// Now measures how long operations take. The default is time.Now.
	Now func() time.Time
	// Time provides the time for TTLs and expiry. While it reports an error, the server rejects all
	// operations. The default trusts Now.
	Time *clockoffset.Monitor
	// Operations, if not nil, records the number and the latency of operations.
	Operations *observe.Operations
	// HotKeys, if not nil, counts the reads and writes of each key.
	HotKeys *hotkey.Detector
	// Logger, if not nil, receives warnings.
	Logger *slog.Logger
	// Memory limits the size of the requests and responses in flight. The default has DefaultMemory
	// bytes.
	Memory *admission.Budget
	Limits Limits
	// HotReadRate is the number of gets per second at which a key gains read replicas; see
	// stale.go. If it is 0, this node keeps no copies.
	HotReadRate float64
	// Watches holds the waiting watches. The server closes it. If it is nil, the server creates a
	// hub that writes do not wake, so watches find changes only through periodic reads.
	Watches *watch.Hub
	// CheckRevoked, if not nil, returns an error if a caller's certificate has been revoked.
	CheckRevoked func(*certs.Identity) error
	// Scheduler runs the timeouts of the watches' reads. The default is the system's scheduler.
	Scheduler sched.Scheduler
}

// Node is the server to which the service belongs.
type Node interface {
	// Topology returns the latest topology, which has the namespaces and the key that authenticates
	// tickets.
	Topology() *core.Topology
	NameOf(id uint64) string
	// CanServe returns an error while the node must reject all operations.
	CanServe() error
}

const (
	// DefaultMemory is the default size of Options.Memory.
	DefaultMemory = 48 << 20
	// MaxWatches is the number of watches that may wait on one node.
	MaxWatches = 20_000
)

// Limits bounds the work that a server accepts. Zero values select the defaults.
type Limits struct {
	// Operations limits the number of in-flight operations. An operation is in flight until its
	// response has been sent. The default is the coordinators' MaxOperations.
	Operations int
	// SessionOperations and SessionBytes are the limits for one session. SessionBytes applies to
	// requests and to responses separately. The defaults are 1024 and 128 MiB. The responses of a
	// session also take at most half of Options.Memory.
	SessionOperations, SessionBytes int
	// Timeout applies to operations for which the client has set none. The default is 5 s.
	Timeout time.Duration
	// Grace is how long Close waits for in-flight operations. The default is 5 s.
	Grace time.Duration
}

func (l Limits) withDefaults(operations int) Limits {
	for field, value := range map[*int]int{&l.Operations: operations, &l.SessionOperations: api.MaxSessionOperations, &l.SessionBytes: api.MaxSessionBytes} {
		if *field == 0 {
			*field = value
		}
	}
	for field, value := range map[*time.Duration]time.Duration{&l.Timeout: 5 * time.Second, &l.Grace: 5 * time.Second} {
		if *field == 0 {
			*field = value
		}
	}
	return l
}

// Server implements api.KVServer.
type Server struct {
	api.UnimplementedKVServer
	opts Options
	// clock provides the timestamps of values, which decide last-write-wins. It is separate from
	// the clock of the ballots, which resumes seconds ahead after every restart.
	clock     *hlc.Clock
	limit     *admission.Inflight // covers all sessions and unary calls
	allowance *admission.Allowance

	lastSessionID atomic.Uint64
	workers       *workers.Pool[*task]
	warnings      *rate.Limiter // rate-limits warnings about siblings

	readReplicas readReplicas
	// txnSequences issues the IDs of the transactions that have none. They share one stripe,
	// because every written key keeps a history entry for each sequence.
	txnSequences core.SequencePool

	mu      sync.Mutex // guards closed, and orders running.Go before Close
	closed  bool
	ending  chan struct{}  // closed when all sessions must end
	running sync.WaitGroup // the readers and writers of sessions

	blocking sync.WaitGroup // the goroutines of deferred gets
}

// New returns a server. The caller must close it.
func New(opts Options) *Server {
	if opts.Now == nil {
		opts.Now = time.Now
	}
	if opts.Time == nil {
		opts.Time = clockoffset.Trusting(opts.Now)
	}
	if opts.Logger == nil {
		opts.Logger = slog.New(slog.DiscardHandler)
	}
	if opts.Memory == nil {
		opts.Memory = admission.NewBudget(DefaultMemory)
	}
	opts.Scheduler = sched.OrSystem(opts.Scheduler)
	if opts.Watches == nil {
		opts.Watches = watch.NewHub(opts.Scheduler, MaxWatches)
	}
	opts.Limits = opts.Limits.withDefaults(opts.Linear.MaxOperations)
	s := &Server{
		opts: opts, clock: hlc.New(opts.Time.Wall), ending: make(chan struct{}),
		warnings: rate.NewLimiter(rate.Every(siblingWarningInterval), 1),
	}
	s.readReplicas.copies = readcache.New(readReplicaBytes)
	s.limit = &admission.Inflight{MaxOperations: opts.Limits.Operations}
	s.allowance = admission.NewAllowance()
	// The in-flight limit bounds the number of workers, except for those that hang on the local
	// disk.
	s.workers = workers.New(math.MaxInt, s.startTask)
	return s
}

// Register adds the service to a gRPC server.
func (s *Server) Register(to grpc.ServiceRegistrar) {
	to.RegisterService(Gate{s.opts.Memory, s.opts.Self, s.opts.Logger}.Wrap(&api.KV_ServiceDesc), s)
}

// minPingInterval is the shortest interval between a client's keepalive pings that the server
// accepts. It is half of the documented 10 s, which leaves room for network jitter.
const minPingInterval = 5 * time.Second

// A connection carries at most maxStreams calls at a time, each with at most maxHeaderBytes of
// metadata.
const maxStreams, maxHeaderBytes = 1024, 8 << 10

// ServerOptions returns the limits, timeouts, buffer pool and codec that the gRPC server must use.
func ServerOptions() []grpc.ServerOption {
	return []grpc.ServerOption{
		grpc.MaxRecvMsgSize(api.MaxRequestBytes), grpc.MaxSendMsgSize(api.MaxResponseBytes),
		grpc.MaxConcurrentStreams(maxStreams), grpc.MaxHeaderListSize(maxHeaderBytes), grpc.StaticStreamWindowSize(windowBytes),
		grpc.ConnectionTimeout(admission.HandshakeTimeout), buffers.ServerOption(), grpc.ForceServerCodecV2(rpcutil.Codec{}),
		grpc.KeepaliveParams(keepalive.ServerParameters{Time: time.Minute}), // detects clients that have vanished
		grpc.KeepaliveEnforcementPolicy(keepalive.EnforcementPolicy{MinTime: minPingInterval, PermitWithoutStream: true}),
	}
}

// Close rejects new operations, waits at most Limits.Grace for in-flight ones to be answered, and
// ends all sessions.
func (s *Server) Close() {
	s.mu.Lock()
	closed := s.closed
	s.closed = true
	s.mu.Unlock()
	if closed {
		return
	}
	drained := s.limit.Close()
	s.opts.Watches.Close()
	_ = s.opts.Scheduler.Wait(context.Background(), drained, s.opts.Limits.Grace) // never fails
	close(s.ending)
	s.running.Wait()
	s.workers.Close()
	s.blocking.Wait()
}

// timeout returns the timeout of an operation whose request asks for ms milliseconds. If ms is 0,
// it returns 0 if ctx has a deadline, and otherwise the default timeout.
func (s *Server) timeout(ctx context.Context, ms uint32) time.Duration {
	if ms != 0 {
		return time.Duration(ms) * time.Millisecond
	}
	if _, ok := ctx.Deadline(); ok {
		return 0
	}
	return s.opts.Limits.Timeout
}

// unary runs do on the RPC's goroutine, with admission control, a timeout and metrics.
// do must make memory cover its response.
func unary[Q, A any](
	ctx context.Context, s *Server, q Q, do func(ctx context.Context, q Q, memory *admission.Reservation) (A, *api.Failure),
) (response A, err error) {
	since := time.Now()
	p, f := s.admit(ctx, q, limits{node: s.limit})
	if f != nil {
		s.recordMetrics(q, f, since)
		return response, statusOf(f)
	}
	defer p.release()
	memory, own := s.requestMemory(ctx)
	if own {
		defer memory.Release()
	}
	if timeout := s.timeout(ctx, 0); timeout > 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, timeout)
		defer cancel()
	}
	response, f = do(ctx, q, memory)
	p.finish(s.opts.Now(), f)
	s.recordMetrics(q, worstFailure(any(response), f), since)
	if f != nil {
		return response, statusOf(f)
	}
	return response, nil
}

// unaryCall runs a call as a unary RPC. result extracts the RPC's response from the call's.
func unaryCall[Q keyRequest, A any](ctx context.Context, s *Server, q Q, start func(*call, Q) func(error), result func(*api.SessionResponse) A) (A, error) {
	return unary(ctx, s, q, func(ctx context.Context, q Q, memory *admission.Reservation) (A, *api.Failure) {
		r := runWithMemory(ctx, s, memory, start, q)
		return result(r), r.GetFailure()
	})
}

// isPolicyRetry reports whether the retry policy of a gRPC library has sent the write with this ID
// before. Such a policy also repeats a call whose connection broke, and cannot set retried itself.
func isPolicyRetry(ctx context.Context, id []byte) bool {
	return len(id) > 0 && len(metadata.ValueFromIncomingContext(ctx, "grpc-previous-rpc-attempts")) > 0
}

// Get implements api.KVServer.
func (s *Server) Get(ctx context.Context, q *api.GetRequest) (*api.GetResponse, error) {
	return unaryCall(ctx, s, q, (*call).get, (*api.SessionResponse).GetGet)
}

// Reserve implements api.KVServer.
func (s *Server) Reserve(ctx context.Context, q *api.ReserveRequest) (*api.ReserveResponse, error) {
	return unaryCall(ctx, s, q, (*call).reserve, (*api.SessionResponse).GetReserve)
}

// Put implements api.KVServer.
func (s *Server) Put(ctx context.Context, q *api.PutRequest) (*api.PutResponse, error) {
	q.Retried = q.Retried || isPolicyRetry(ctx, q.OpId)
	return unaryCall(ctx, s, q, (*call).put, (*api.SessionResponse).GetPut)
}

// Delete implements api.KVServer.
func (s *Server) Delete(ctx context.Context, q *api.DeleteRequest) (*api.PutResponse, error) {
	q.Retried = q.Retried || isPolicyRetry(ctx, q.OpId)
	return unaryCall(ctx, s, q, (*call).del, (*api.SessionResponse).GetPut)
}

// CompareAndSwap implements api.KVServer.
func (s *Server) CompareAndSwap(ctx context.Context, q *api.CompareAndSwapRequest) (*api.CompareAndSwapResponse, error) {
	q.Retried = q.Retried || isPolicyRetry(ctx, q.OpId)
	return unaryCall(ctx, s, q, (*call).compareAndSwap, (*api.SessionResponse).GetCompareAndSwap)
}

// BatchGet implements api.KVServer.
func (s *Server) BatchGet(ctx context.Context, q *api.BatchGetRequest) (*api.BatchGetResponse, error) {
	return unary(ctx, s, q, s.batchGet)
}

// BatchPut implements api.KVServer.
func (s *Server) BatchPut(ctx context.Context, q *api.BatchPutRequest) (*api.BatchPutResponse, error) {
	for _, p := range q.Puts {
		p.Retried = p.Retried || isPolicyRetry(ctx, p.OpId)
	}
	return unary(ctx, s, q, s.batchPut)
}

// OpStatus implements api.KVServer.
func (s *Server) OpStatus(ctx context.Context, q *api.OpStatusRequest) (*api.OpStatusResponse, error) {
	return unaryCall(ctx, s, q, (*call).opStatus, (*api.SessionResponse).GetOpStatus)
}
