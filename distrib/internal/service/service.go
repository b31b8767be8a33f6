// Package service answers the clients of a node: api.KV over a coordinator.
//
//	s := service.New(service.Options{Self: "n1", Coordinator: coordinator, Name: name})
//	g := grpc.NewServer(service.ServerOptions()...)
//	s.Register(g)
//	defer s.Close() // before g is stopped: what is under way gets its answer
//
// A request is checked whole before anything is asked of a node: what it says of a wrong one names the field and
// the limit. Those of a session are then started by workers, and answered by whoever brings the last answer of a node: none
// has a goroutine that waits. How many are under way, and how many bytes they hold, is bounded for the server and for each
// session. What is beyond is refused at once and told when to come again: nothing queues. But a read whose answer has no room beside those that its client has not taken yet is put off until
// it has: its client reads on meanwhile, and its short answers pass the long ones, which go in parts.
//
// All methods may be called by many goroutines at once.
package service

import (
	"context"
	"log/slog"
	"math"
	"sync"
	"time"

	"golang.org/x/time/rate"
	"google.golang.org/grpc"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/buffers"
	"github.com/cambiumdb/cambium/distrib/internal/core"
	"github.com/cambiumdb/cambium/distrib/internal/hlc"
	"github.com/cambiumdb/cambium/distrib/internal/linear"
	"github.com/cambiumdb/cambium/distrib/internal/observe"
	"github.com/cambiumdb/cambium/distrib/internal/quorum"
	"github.com/cambiumdb/cambium/distrib/internal/rpcutil"
	"github.com/cambiumdb/cambium/distrib/internal/workers"
)

// Options of a Server. Coordinator is required.
type Options struct {
	Quorum *quorum.Coordinator
	Linear *linear.Coordinator
	Self   string                 // the name of this node
	Name   func(id uint64) string // of any node; nil: its number
	Sync   core.Sync              // of all writes but linearizable ones, which are always on the device first
	// Namespaces are those that there are now; nil: none.
	Namespaces func() core.Namespaces
	Now        func() time.Time    // of expiry; nil: time.Now
	Clock      *hlc.Clock          // gives the times of values; nil: one of its own, by Now
	Operations *observe.Operations // counts and times operations; nil: nobody does
	Logger     *slog.Logger        // nil: nothing is logged
	Limits     Limits
}

// Limits bound what a server takes on. Zero values are the defaults.
type Limits struct {
	// Operations is how many may be under way, and Bytes what their requests and answers hold, until the answers
	// were sent. Defaults 4096 and 512 MiB. A single operation may exceed Bytes.
	Operations, Bytes int
	// SessionOperations is the same for one session, SessionBytes what its requests hold, and what its answers do.
	// Defaults 1024 and 128 MiB.
	SessionOperations, SessionBytes int
	// Timeout is that of operations whose client named none. Default 5 s.
	Timeout time.Duration
	// Grace is how long Close waits for clients to take their answers. Default 5 s.
	Grace time.Duration
}

func (l Limits) withDefaults() Limits {
	for field, value := range map[*int]int{&l.Operations: 4096, &l.Bytes: 512 << 20, &l.SessionOperations: api.MaxSessionOperations, &l.SessionBytes: api.MaxSessionBytes} {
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

// retryAfter is when to come again after a refusal.
const retryAfter = 50 * time.Millisecond

// Server is an api.KVServer.
type Server struct {
	api.UnimplementedKVServer
	opts     Options
	limit    *inflightLimit // of all operations
	workers  *workers.Pool[*task]
	warnings *rate.Limiter // of siblings

	mu      sync.Mutex // guards what follows
	closed  bool
	ending  chan struct{}  // closed when the sessions must end
	running sync.WaitGroup // readers and writers of sessions

	statusQueries sync.WaitGroup // operations that are looked for; workers begin it
}

// New returns a server. Close it.
func New(opts Options) *Server {
	if opts.Now == nil {
		opts.Now = time.Now
	}
	if opts.Clock == nil {
		opts.Clock = hlc.New(opts.Now)
	}
	if opts.Name == nil {
		opts.Name = defaultNodeName
	}
	if opts.Namespaces == nil {
		opts.Namespaces = func() core.Namespaces { return nil }
	}
	if opts.Logger == nil {
		opts.Logger = slog.New(slog.DiscardHandler)
	}
	opts.Limits = opts.Limits.withDefaults()
	s := &Server{opts: opts, ending: make(chan struct{}), warnings: rate.NewLimiter(rate.Every(siblingWarningInterval), 1)}
	s.limit = newInflightLimit("this node", opts.Limits.Operations, opts.Limits.Bytes)
	s.workers = workers.New(math.MaxInt, s.startTask) // the budget bounds them, but for those that hang with this node's device
	return s
}

// Register adds the service to a gRPC server.
func (s *Server) Register(to grpc.ServiceRegistrar) { api.RegisterKVServer(to, s) }

// ServerOptions are what a gRPC server needs so that the longest requests and answers pass.
func ServerOptions() []grpc.ServerOption {
	return []grpc.ServerOption{grpc.MaxRecvMsgSize(api.MaxRequestBytes), grpc.MaxSendMsgSize(api.MaxResponseBytes), buffers.ServerOption(),
		grpc.ForceServerCodecV2(rpcutil.Codec{})}
}

// Close refuses new operations, waits for those under way to be answered, and ends all sessions.
func (s *Server) Close() {
	s.mu.Lock()
	closed := s.closed
	s.closed = true
	s.mu.Unlock()
	if closed {
		return
	}
	s.limit.close()
	s.limit.waitDrained(s.opts.Limits.Grace)
	close(s.ending)
	s.running.Wait()
	s.workers.Close()
	s.statusQueries.Wait()
}

// timeout is that of an operation: its own, or else the default. 0 leaves it to the deadline of ctx.
func (s *Server) timeout(ctx context.Context, ms uint32) time.Duration {
	if ms != 0 {
		return time.Duration(ms) * time.Millisecond
	}
	if _, ok := ctx.Deadline(); ok {
		return 0
	}
	return s.opts.Limits.Timeout
}

// unary carries out one operation in the goroutine of its call.
func unary[Q sized, A any](ctx context.Context, s *Server, q Q, do func(context.Context, Q) (A, *api.Failure)) (response A, err error) {
	since, size := time.Now(), messageBytes(q)
	if err := s.limit.acquire(size); err != nil {
		f := s.rejection(err)
		s.recordMetrics(q, f, since)
		return response, statusOf(f)
	}
	defer s.limit.release(1, size)
	if timeout := s.timeout(ctx, 0); timeout > 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, timeout)
		defer cancel()
	}
	response, f := do(ctx, q)
	s.recordMetrics(q, worstFailure(any(response), f), since)
	if f != nil {
		return response, statusOf(f)
	}
	return response, nil
}

// unaryCall is unary of what start starts, whose answer result picks.
func unaryCall[Q sized, A any](ctx context.Context, s *Server, q Q, start func(*call, Q) func(error), result func(*api.SessionResponse) A) (A, error) {
	return unary(ctx, s, q, func(ctx context.Context, q Q) (A, *api.Failure) {
		r := runCall(ctx, s, start, q)
		return result(r), r.GetFailure()
	})
}

// Get implements api.KVServer.
func (s *Server) Get(ctx context.Context, q *api.GetRequest) (*api.GetResponse, error) {
	return unaryCall(ctx, s, q, (*call).get, (*api.SessionResponse).GetGet)
}

// Put implements api.KVServer.
func (s *Server) Put(ctx context.Context, q *api.PutRequest) (*api.PutResponse, error) {
	return unaryCall(ctx, s, q, (*call).put, (*api.SessionResponse).GetPut)
}

// Delete implements api.KVServer.
func (s *Server) Delete(ctx context.Context, q *api.DeleteRequest) (*api.PutResponse, error) {
	return unaryCall(ctx, s, q, (*call).del, (*api.SessionResponse).GetPut)
}

// CompareAndSwap implements api.KVServer.
func (s *Server) CompareAndSwap(ctx context.Context, q *api.CompareAndSwapRequest) (*api.CompareAndSwapResponse, error) {
	return unaryCall(ctx, s, q, (*call).compareAndSwap, (*api.SessionResponse).GetCompareAndSwap)
}

// BatchGet implements api.KVServer.
func (s *Server) BatchGet(ctx context.Context, q *api.BatchGetRequest) (*api.BatchGetResponse, error) {
	return unary(ctx, s, q, s.batchGet)
}

// BatchPut implements api.KVServer.
func (s *Server) BatchPut(ctx context.Context, q *api.BatchPutRequest) (*api.BatchPutResponse, error) {
	return unary(ctx, s, q, s.batchPut)
}

// OpStatus implements api.KVServer.
func (s *Server) OpStatus(ctx context.Context, q *api.OpStatusRequest) (*api.OpStatusResponse, error) {
	return unary(ctx, s, q, s.opStatus)
}
