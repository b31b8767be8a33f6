// Package observe serves a node's Prometheus metrics, health checks and pprof profiles over HTTP.
//
//	registry := observe.NewRegistry()
//	operations := observe.NewOperations(registry)
//	observe.Register(registry, observe.Sources{Epoch: epoch, DirtySlots: dirty})
//	server, err := observe.Start(observe.Options{Listen: addr, Registry: registry, Problems: problems})
//	defer server.Close(ctx)
//	operations.Done(observe.Get, observe.Quorum, observe.OK, latency) // after each operation
//
// The package also limits the rate of log messages (see LogLimiter).
//
// The package depends on no node component. It reads all values through the callbacks in Sources.
// TestDocs generates docs/reference/metrics.md from the help strings of the metrics.
//
// All methods are safe for concurrent use.
package observe

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log"
	"log/slog"
	"net"
	"net/http"
	"net/http/pprof"
	"regexp"
	"strings"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	"github.com/prometheus/client_golang/prometheus/promhttp"

	"github.com/cambiumdb/cambium/distrib/internal/flow/admission"
	"github.com/cambiumdb/cambium/distrib/node/internal/monitor/health"
)

// NewRegistry returns a registry with the metrics of the Go runtime and of the process.
func NewRegistry() *prometheus.Registry {
	r := prometheus.NewRegistry()
	r.MustRegister(collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}))
	return r
}

// Options configures a Server. Listen is required.
type Options struct {
	Listen string      // host:port; port 0 picks a free port
	TLS    *tls.Config // if nil, the server uses plain HTTP
	// MaxConnections limits the connections that Guard has passed to admission.Authenticated.
	MaxConnections int
	// Guard, if not nil, wraps the handler of all endpoints to authorize requests and to add paths.
	Guard    func(http.Handler) http.Handler
	Registry *prometheus.Registry
	// Problems returns the problems that decide /readyz. It must not block. If Problems is nil, the
	// node is always reported as ready.
	Problems func() []health.Problem
	// HidesKeys, if not nil, reports whether the caller must not see details that may quote keys.
	HidesKeys func(*http.Request) bool
	// CaughtUp, if not nil, returns an error while the node may lack writes that it missed. It must
	// return within a second.
	CaughtUp func() error
	Logger   *slog.Logger // receives connection errors; may be nil
}

// Server is a node's HTTP server.
type Server struct {
	http   http.Server
	addr   string
	cancel context.CancelFunc // cancels long-running requests such as profiles
	served chan error
}

// maxUnauthenticated limits the connections whose client has not identified itself yet.
const maxUnauthenticated = 128

// Start listens on o.Listen and serves requests in the background.
func Start(o Options) (*Server, error) {
	if o.Logger == nil {
		o.Logger = slog.New(slog.DiscardHandler)
	}
	l, err := net.Listen("tcp", o.Listen)
	if err != nil {
		return nil, fmt.Errorf("listen for HTTP on %s: %w", o.Listen, err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	s := &Server{addr: l.Addr().String(), cancel: cancel, served: make(chan error, 1)}
	s.http = http.Server{
		Handler:        newHandler(o),
		TLSConfig:      o.TLS,
		ReadTimeout:    admission.HandshakeTimeout, // also limits the TLS handshake
		WriteTimeout:   time.Minute,                // a profile adds its duration
		MaxHeaderBytes: 16 << 10,
		ConnContext:    admission.ConnContext,
		IdleTimeout:    2 * time.Minute,
		ErrorLog:       log.New(errorLog{o.Logger}, "", 0),
		BaseContext:    func(net.Listener) context.Context { return ctx },
	}
	if o.Guard != nil {
		s.http.Handler = o.Guard(s.http.Handler)
	}
	l = admission.Limit(l, admission.Limits{Unauthenticated: maxUnauthenticated, Authenticated: o.MaxConnections})
	go func() {
		if o.TLS != nil {
			s.served <- s.http.ServeTLS(l, "", "")
		} else {
			s.served <- s.http.Serve(l)
		}
	}()
	return s, nil
}

// Addr returns the host:port on which the server listens.
func (s *Server) Addr() string { return s.addr }

// Close stops the server. It cancels running profiles and waits for other requests until ctx is
// done.
func (s *Server) Close(ctx context.Context) error {
	s.cancel()
	err := s.http.Shutdown(ctx)
	if err != nil {
		err = s.http.Close()
	}
	if e := <-s.served; !errors.Is(e, http.ErrServerClosed) {
		err = errors.Join(err, e)
	}
	return err
}

// readiness returns the response of /readyz: a verdict, and then one line per relevant problem.
func (o *Options) readiness(scope string, redact bool) (code int, body string) {
	if scope != "" && scope != "node" && scope != "replica" {
		return http.StatusBadRequest, "unknown scope: want scope=node, scope=replica or no scope\n"
	}
	var problems []health.Problem
	if o.Problems != nil {
		problems = o.Problems()
	}
	var behind error
	if scope == "replica" && o.CaughtUp != nil {
		behind = o.CaughtUp()
	}
	ready, problems := health.Readiness(problems, scope != "")
	switch {
	case behind != nil:
		code, body = http.StatusServiceUnavailable, "not ready\ncatching up: "+behind.Error()+"\n"
	case !ready:
		code, body = http.StatusServiceUnavailable, "not ready\n"
	case len(problems) > 0:
		code, body = http.StatusOK, "degraded\n"
	default:
		code, body = http.StatusOK, "ok\n"
	}
	for _, p := range problems {
		if redact && p.Kind.MayQuoteKeys() {
			p.Detail = health.Redacted
		}
		body += p.String() + "\n"
	}
	return code, body
}

// newHandler returns the handler for all of a Server's endpoints.
func newHandler(o Options) http.Handler {
	mux := http.NewServeMux()
	text := func(w http.ResponseWriter, code int, body string) {
		w.Header().Set("Content-Type", "text/plain; charset=utf-8")
		w.WriteHeader(code)
		fmt.Fprint(w, body)
	}
	for _, pattern := range []string{"GET /livez", "GET /healthz"} {
		mux.HandleFunc(pattern, func(w http.ResponseWriter, _ *http.Request) { text(w, http.StatusOK, "ok\n") })
	}
	mux.HandleFunc("GET /readyz", func(w http.ResponseWriter, r *http.Request) {
		code, body := o.readiness(r.URL.Query().Get("scope"), o.HidesKeys != nil && o.HidesKeys(r))
		text(w, code, body)
	})
	if o.Registry != nil {
		mux.Handle("GET /metrics", promhttp.HandlerFor(o.Registry, promhttp.HandlerOpts{
			Registry: o.Registry, ErrorHandling: promhttp.ContinueOnError, MaxRequestsInFlight: 4,
		}))
	}
	mux.HandleFunc("/debug/pprof/", pprof.Index)
	mux.HandleFunc("/debug/pprof/cmdline", pprof.Cmdline)
	mux.HandleFunc("/debug/pprof/profile", pprof.Profile)
	mux.HandleFunc("/debug/pprof/symbol", pprof.Symbol)
	mux.HandleFunc("/debug/pprof/trace", pprof.Trace)
	return mux
}

// errorLog logs the errors of an http.Server as warnings, except those of TCP health checks.
type errorLog struct{ *slog.Logger }

// abandonedHandshake matches the error for a connection that its peer closed, reset or left idle.
var abandonedHandshake = regexp.MustCompile(`^http: TLS handshake error from \S+ (EOF|unexpected EOF|read tcp|write tcp)`)

// Write implements io.Writer.
func (l errorLog) Write(line []byte) (int, error) {
	if !abandonedHandshake.Match(line) {
		l.Warn(strings.TrimSpace(string(line)))
	}
	return len(line), nil
}
