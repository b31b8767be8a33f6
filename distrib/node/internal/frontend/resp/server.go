// Package resp serves the Redis protocol, RESP2 and RESP3, on top of a node's KV service.
//
//	s := resp.New(resp.Options{Service: service, Now: now, Memory: budget, ...})
//	go s.Serve(listener)
//	defer s.Close() // before closing the service
//
// A command passes through these steps:
//
//  1. The connection's goroutine parses it, and reserves its memory (parse.go, memory.go).
//  2. A command on the connection or on all keys is a barrier. It runs on that goroutine, after all
//     earlier commands (dispatch.go).
//  3. Package command turns any other into a function of its keys' states (execute.go). It runs in
//     the background, after the connection's earlier commands on its keys (batch.go).
//  4. On one key, the store applies that function with a get, a put, or a get and a swap
//     (store.go, update.go). On several keys, it runs in a transaction (several_keys.go). A script
//     or a MULTI is one such function, and therefore atomic.
//  5. The replies are sent in the order of the commands (pipeline.go).
//
// The server also acts as a Redis Sentinel, so that clients can fail over (failover.go).
//
// docs/reference/redis.md lists the commands and the differences from Redis.
//
// The methods of Server are safe for concurrent use.
package resp

import (
	"cmp"
	"context"
	"errors"
	"hash/maphash"
	"log/slog"
	"maps"
	"math"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/singleflight"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/certs"
	"github.com/cambiumdb/cambium/distrib/internal/base/workers"
	"github.com/cambiumdb/cambium/distrib/internal/flow/admission"
	"github.com/cambiumdb/cambium/distrib/internal/flow/retry"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/node/internal/frontend/resp/script"
)

// Options configures a Server. Service, Now, CreateNamespace, Cluster and Memory are required.
type Options struct {
	// Service executes the operations. It checks their permissions and limits, and counts them.
	Service api.KVServer
	// Transactor, if not nil, makes the operations on several keys atomic. Without it, the server
	// behaves as in a cluster whose version has no transactions.
	Transactor Transactor
	// OnFallback, if not nil, is called for each command that runs key by key because it exceeds
	// the limits of a transaction, or because a disk is full.
	OnFallback func()
	// AdmitCommand, if not nil, accepts a command that writes key by key, or returns a status as
	// Service does. The server runs an accepted command under admission.WithContinuation, and then
	// calls release once. AdmitCommand must not block.
	AdmitCommand func(context.Context) (release func(), err error)
	// Now returns the cluster's time at which a TTL starts, or an error if that is not known.
	Now func() (time.Time, error)
	// Namespaces, if not nil, returns the current namespaces.
	Namespaces func() core.Namespaces
	// CreateNamespace creates the namespace of a database or of the scripts, which a client has
	// used. It records the client in the audit log.
	CreateNamespace func(ctx context.Context, ns *api.Namespace, caller *certs.Identity, from net.Addr) error
	// Cluster connects a flush to all nodes.
	Cluster Cluster
	// Flushes, if not nil, is the table to which this node applies the announcements of flushes.
	Flushes *FlushTable
	// Memory limits the size of the requests and replies in flight.
	Memory *admission.Budget
	// Security, if not nil, turns on TLS. A client must then present a certificate or a token.
	Security *certs.Security
	// ScriptWorker is the command of a process that calls script.Serve. EVAL fails without it.
	ScriptWorker []string
	// ScriptMemory limits each worker, in bytes. The default is script.MaxMemory.
	ScriptMemory int64
	// AllowFlush allows FLUSHALL, and FLUSHDB in database 0.
	AllowFlush bool
	// OrderedPipelines makes a connection execute one command at a time.
	OrderedPipelines bool
	// Logger, if not nil, receives warnings.
	Logger *slog.Logger
}

// Server is a server for the Redis protocol.
type Server struct {
	opts    Options
	store   store
	scripts scriptCache
	keyUses keyUseTable
	workers *script.Pool
	started time.Time

	batchWorkers *workers.Pool[*batch]

	pipelinedMemory   *admission.Budget  // see memory.go
	pipelining        atomic.Int64       // the number of connections with several requests
	creating          singleflight.Group // namespaces, by name
	readerScriptBytes atomic.Int64       // stored for clients that may not write

	handlers    map[string]handler
	subcommands map[string][]string

	stopping context.Context // done once Close has been called
	stop     context.CancelFunc
	closing  context.Context // done executeGrace later, or once all connections have ended
	close    context.CancelFunc

	running     sync.WaitGroup
	stopWorkers sync.Once
	lastID      atomic.Int64

	mu          sync.Mutex      // guards the fields below, and orders running.Go before Close
	endpoints   *Endpoints      // never changed in place
	handover    <-chan struct{} // from handOver, for the latest change of the master
	conns       map[*conn]struct{}
	subscribers map[*conn]*subscriber
	steppedDown time.Time // when keepsClients last became false
	lastDrain   time.Time
}

// New returns a server. The caller must close it.
func New(opts Options) *Server {
	if opts.Logger == nil {
		opts.Logger = slog.New(slog.DiscardHandler)
	}
	if opts.Namespaces == nil {
		opts.Namespaces = func() core.Namespaces { return nil }
	}
	if opts.AdmitCommand == nil {
		opts.AdmitCommand = func(context.Context) (func(), error) { return func() {}, nil }
	}
	if opts.OnFallback == nil {
		opts.OnFallback = func() {}
	}
	s := &Server{opts: opts, workers: script.NewPool(opts.ScriptWorker, opts.ScriptMemory), started: time.Now()}
	s.store = store{retries: retry.NewThrottler(), service: opts.Service, now: opts.Now, namespaces: opts.Namespaces}
	s.batchWorkers = workers.New(math.MaxInt, (*batch).run) // each pipeline limits its own batches
	s.store.flushes = cmp.Or(opts.Flushes, &FlushTable{})
	s.pipelinedMemory = opts.Memory.Share(pipelinedBytes)
	s.keyUses.seed = maphash.MakeSeed()
	s.handlers = allHandlers()
	s.subcommands = subcommandsOf(s.handlers)
	noHandover := make(chan struct{})
	close(noHandover)
	s.endpoints, s.handover = &Endpoints{}, noHandover
	s.conns, s.subscribers = map[*conn]struct{}{}, map[*conn]*subscriber{}
	s.stopping, s.stop = context.WithCancel(context.Background())
	s.closing, s.close = context.WithCancel(context.Background())
	return s
}

// acceptRetryDelay is the pause after an error such as a lack of file descriptors.
const acceptRetryDelay = 100 * time.Millisecond

// Serve accepts connections until Close is called, which also closes l. To limit the connections,
// pass a listener from admission.Limit.
func (s *Server) Serve(l net.Listener) {
	// A refused connection would make its client ask another Sentinel during the handover.
	defer context.AfterFunc(s.stopping, func() {
		s.awaitHandover()
		_ = l.Close() // Accept returns the error
	})()
	for {
		raw, err := l.Accept()
		if err != nil {
			if errors.Is(err, net.ErrClosed) || s.stopping.Err() != nil {
				return
			}
			s.opts.Logger.Warn("could not accept a Redis connection; retrying", "error", err)
			time.Sleep(acceptRetryDelay)
			continue
		}
		if !s.startConn(raw) {
			s.awaitHandover()
			_ = raw.Close() // nothing was sent on it
		}
	}
}

// startConn serves a connection in the background. It returns false if the server is stopping.
func (s *Server) startConn(raw net.Conn) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.stopping.Err() != nil {
		return false
	}
	s.running.Go(func() { s.serveConn(newSocket(raw)) })
	return true
}

// register adds a connection that has not read a command yet. It returns the handover that does
// not cover the connection, or false if the server is stopping.
func (s *Server) register(c *conn) (handover <-chan struct{}, ok bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.stopping.Err() != nil {
		return nil, false
	}
	s.conns[c] = struct{}{}
	return s.handover, true
}

func (s *Server) unregister(c *conn) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.conns, c)
	delete(s.subscribers, c)
}

func (s *Server) connectionCount() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.conns)
}

const (
	// executeGrace is the time for which Close lets the connections execute their pipelines. They
	// then refuse the remaining commands.
	executeGrace = 2 * time.Second
	// closeGrace is the time that Close gives a client to read its replies. It exceeds executeGrace
	// plus commandTimeout.
	closeGrace = 5 * time.Second
)

// Close lets each connection finish its pipeline for executeGrace, and resets it after closeGrace.
// It then stops the script workers. Further calls do nothing.
func (s *Server) Close() {
	conns := s.drainAll()
	refuse := time.AfterFunc(executeGrace, func() {
		s.close()
		for _, c := range conns {
			c.refuseOperations(errShuttingDown)
		}
	})
	defer refuse.Stop()
	reset := time.AfterFunc(closeGrace, func() {
		for _, c := range conns {
			admission.Reset(c.socket)
		}
	})
	defer reset.Stop()
	s.running.Wait()
	s.close()
	s.batchWorkers.Close()
	s.stopWorkers.Do(s.workers.Close)
}

// drainAll stops serving new connections. It drains the existing ones, and returns them.
func (s *Server) drainAll() []*conn {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.stopping.Err() != nil {
		return nil
	}
	s.stop()
	d := *s.endpoints
	d.Self.Up, d.Self.Healthy = false, false
	s.endpoints = &d
	conns := slices.Collect(maps.Keys(s.conns))
	s.handover = s.handOver(conns, true)
	return conns
}
