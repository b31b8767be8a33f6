// Package httpapi serves the key-value API over HTTP. docs/reference/http.md describes the API, and
// openapi.yaml specifies it.
//
//	handler := httpapi.New(httpapi.Options{KV: server, StartWatch: server.StartWatch, Memory: budget, Now: now, Logger: logger})
//
// The handler translates each request into calls of package service, which checks roles, applies
// limits and records metrics. It does not authenticate. Its caller must put the client's identity
// into the request's context with certs.WithPeer.
//
// Each request reserves memory for its body before reading it. The reservation grows to cover the
// results, and is released after the response.
//
// The handler is safe for concurrent use.
package httpapi

import (
	"context"
	_ "embed" // for the OpenAPI document
	"fmt"
	"log/slog"
	"net/http"
	"strings"
	"sync"
	"time"

	"github.com/goccy/go-yaml"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/flow/admission"
	"github.com/cambiumdb/cambium/distrib/node/internal/frontend/service"
)

const (
	// DocumentPath is the path of the OpenAPI document, which needs no credentials.
	DocumentPath = "/v1/openapi.json"
	// keyPath stands for all paths that consist of keyPrefix and a key.
	keyPrefix, keyPath = "/v1/kv/", keyPrefix + "{key}"
)

// Options configures the handler. All fields are required.
type Options struct {
	KV api.KVServer
	// StartWatch is the method of service.Server.
	StartWatch func(ctx context.Context, q *api.WatchRequest, done func(*api.Failure)) (stop func())
	Memory     *admission.Budget
	// Now returns the cluster's time, to check the IDs of writes.
	Now    func() time.Time
	Logger *slog.Logger
}

// route is one operation of the API.
type route struct {
	method, path string
	parameters   []string // the query parameters that it accepts
	headers      []string // the members of significantHeaders that it accepts
	serve        func(*requestState) error
}

var (
	readParameters  = []string{"namespace", "consistency", "strict", "timeout"}
	writeParameters = []string{"namespace", "consistency", "strict", "timeout", "context"}
	listParameters  = []string{"prefix", "start", "end", "reverse", "details", "limit", "cursor"}
	readHeaders     = []string{"If-Match", "If-None-Match"}
	writeHeaders    = []string{"If-Match", "If-None-Match", "Idempotency-Key"}
)

var routes = []route{
	{http.MethodGet, keyPath, append([]string{"wait", "accept_collections"}, readParameters...), readHeaders, (*requestState).get},
	{http.MethodHead, keyPath, append([]string{"wait", "accept_collections"}, readParameters...), readHeaders, (*requestState).get},
	{http.MethodPut, keyPath, append([]string{"ttl"}, writeParameters...), writeHeaders, (*requestState).put},
	{http.MethodDelete, keyPath, writeParameters, writeHeaders, (*requestState).delete},
	{http.MethodGet, "/v1/kv", append(listParameters, readParameters...), nil, (*requestState).list},
	{http.MethodPost, "/v1/batch/get", append([]string{"accept_collections"}, readParameters...), nil, (*requestState).batchGet},
	{http.MethodPost, "/v1/batch/put", append([]string{"ttl"}, readParameters...), nil, (*requestState).batchPut},
	{http.MethodPost, "/v1/txn", []string{"namespace", "timeout", "accept_collections"}, []string{"Idempotency-Key"}, (*requestState).txn},
	{http.MethodPost, "/v1/txn/status", []string{"namespace", "timeout"}, []string{"Idempotency-Key"}, (*requestState).txnStatus},
	{http.MethodGet, DocumentPath, nil, nil, (*requestState).document},
}

// requestState is one request and its response.
type requestState struct {
	*Options
	parameters
	w      http.ResponseWriter
	r      *http.Request
	memory admission.Reservation
}

// New returns the handler for the paths below /v1/. Do not register it with an http.ServeMux, which
// redirects the keys that contain "//" or "..".
func New(o Options) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		x := &requestState{Options: &o, w: w, r: r, memory: o.Memory.Reservation()}
		defer x.memory.Release()
		// The server's write timeout starts with the request, and could end before the operation.
		setDeadline := http.NewResponseController(w).SetWriteDeadline
		_ = setDeadline(time.Now().Add(maxExchangeTime)) // writes report a closed connection
		err := x.serve()
		_ = setDeadline(time.Now().Add(transferGrace)) // only headers or an error remain to be sent
		if err != nil {
			WriteError(w, err)
		}
	})
}

func (x *requestState) serve() error {
	route, err := x.findRoute()
	if err != nil {
		return err
	}
	if x.parameters, err = parseParameters(x.r, route); err != nil {
		return err
	}
	if err := x.checkID("the header Idempotency-Key", x.retryID); err != nil {
		return err
	}
	return route.serve(x)
}

func (x *requestState) findRoute() (route, error) {
	path := x.r.URL.Path
	if strings.HasPrefix(path, keyPrefix) {
		path = keyPath
	}
	var methods []string
	for _, r := range routes {
		if r.path != path {
			continue
		}
		if r.method == x.r.Method {
			return r, nil
		}
		methods = append(methods, r.method)
	}
	if methods == nil {
		return route{}, Refusal(http.StatusNotFound, api.ReasonUnknownPath, fmt.Sprintf("the API has no path %.100q: see %s", path, DocumentPath))
	}
	allowed := strings.Join(methods, ", ")
	x.w.Header().Set("Allow", allowed)
	return route{}, Refusal(http.StatusMethodNotAllowed, api.ReasonInvalidArgument, fmt.Sprintf("%s does not support %.20q: use %s", path, x.r.Method, allowed))
}

// operationContext returns the context for calls of the service. The timeout starts now, so that
// it does not include the transfer of the body.
func (x *requestState) operationContext() (context.Context, context.CancelFunc) {
	return context.WithTimeout(service.WithMemory(x.r.Context(), &x.memory), x.timeout)
}

//go:embed openapi.yaml
var documentYAML []byte

var documentJSON = sync.OnceValues(func() ([]byte, error) { return yaml.YAMLToJSON(documentYAML) })

func (x *requestState) document() error {
	body, err := documentJSON()
	if err == nil {
		x.send(http.StatusOK, jsonType, body)
	}
	return err
}
