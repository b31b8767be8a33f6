// Package console is a node's web console: static pages, and the JSON endpoints under /console/api/
// that they poll. The endpoints are not a supported API.
//
//	c := console.New(node, memory, logger)
//	mux.Handle("/{$}", c)
//	mux.Handle("/console/", c)
//	query.RegisterConsoleServer(grpcServer, c) // for the consoles of other nodes
//
// # Security
//
// The HTTP server must set a content security policy, reject cross-site requests, and store the
// caller of each endpoint with certs.WithPeer. The endpoints then require the same roles as the
// corresponding gRPC methods. A node queries its peers with its own certificate, so an endpoint
// either checks the role before it queries them, or filters their reports.
//
// # Cost
//
// The console sends no queries until a browser asks. All browsers share the reports about the whole
// cluster, which are refreshed at most once per second from at most 64 nodes.
//
// A request reserves memory before its endpoint runs. Values count against the node's budget.
// Reports have a budget of their own, so that they still load when clients exhaust the node's.
//
// All methods are safe for concurrent use.
package console

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"log/slog"
	"mime"
	"net/http"
	"strings"
	"sync"
	"time"

	"golang.org/x/sync/semaphore"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/certs"
	"github.com/cambiumdb/cambium/distrib/internal/flow/admission"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
	"github.com/cambiumdb/cambium/distrib/node/internal/frontend/console/query"
	"github.com/cambiumdb/cambium/distrib/node/internal/frontend/httpapi"
	"github.com/cambiumdb/cambium/distrib/node/internal/monitor/history"
)

// Node is the node that serves a console. The console calls it only for API requests and queries,
// which the servers must reject until the node is ready.
type Node interface {
	// ID returns the node's ID in the ring.
	ID() uint64
	Topology() *core.Topology
	// Placement returns the current owners of the keys.
	Placement() *ring.View
	// Down reports whether the failure detector considers a node to be down.
	Down(node uint64) bool
	// Now returns the cluster's time, by which values expire.
	Now() time.Time
	// Query sends a request to another node.
	Query(ctx context.Context, q *query.Request) (*query.Response, error)

	// Status is the gRPC method Cluster.Status, which also provides the problems of the nodes.
	Status(context.Context, *api.StatusRequest) (*api.StatusResponse, error)
	// Plan is the gRPC method Cluster.Plan. It records the caller of r in the audit log.
	Plan(r *http.Request, q *api.PlanRequest) (*api.PlanResponse, error)
	// Top is the gRPC method HotKeys.Top.
	Top(context.Context, *api.TopRequest) (*api.TopResponse, error)
	// KV returns the service for client requests, which checks the caller's role itself.
	KV() api.KVServer
	// Read reads from the node's own replica.
	Read(context.Context, *core.ReadRequest) (*core.ReadReply, error)
	History() *history.Recorder
	Storage() Storage
}

const (
	apiPrefix = "/console/api/"
	// maxRequests limits the API requests in flight. The console rejects the excess.
	maxRequests = 32
	// maxBodyBytes limits the body of a request, which holds values in base64.
	maxBodyBytes = 2 * maxRecordBytes
	// bodyCopies is the memory that decoding a body takes, in multiples of its size.
	bodyCopies = 4
	// A report reserves reportBytes, plus reportBytesPerNode for each node. All reports share
	// reportBudgetBytes.
	reportBytes, reportBytesPerNode, reportBudgetBytes = 384 << 10, 2 << 10, 16 << 20
	// requestTimeout limits the work for one request. A plan for a large cluster takes longest.
	requestTimeout = 30 * time.Second
)

// Console serves the pages and their endpoints, and answers the queries of other nodes' consoles.
type Console struct {
	query.UnimplementedConsoleServer

	node     Node
	api      http.ServeMux
	inFlight *semaphore.Weighted // the calls of endpoints
	memory   *admission.Budget   // the node's
	reports  *admission.Budget
	planning sync.Mutex // a plan builds whole rings, so only one runs at a time
	logger   *slog.Logger

	status  cache[encodedStatus]
	ring    cache[*ringPicture]
	charts  map[string]*cache[*chartReport] // by the name of the window
	events  cache[eventSurvey]
	hotKeys cache[survey[*api.TopResponse]]
}

// New returns the console of a node, which need not be ready yet. memory is the node's budget for
// requests and responses.
func New(node Node, memory *admission.Budget, logger *slog.Logger) *Console {
	c := &Console{
		node: node, inFlight: semaphore.NewWeighted(maxRequests), memory: memory, reports: admission.NewBudget(reportBudgetBytes),
		logger: logger, charts: map[string]*cache[*chartReport]{},
	}
	for name := range windows {
		c.charts[name] = &cache[*chartReport]{}
	}
	c.handle("GET", "status", c.reports, c.getStatus)
	c.handle("GET", "history", c.reports, forMonitors(c.getHistory))
	c.handle("GET", "events", c.reports, forMonitors(c.getEvents))
	c.handle("GET", "storage", c.reports, forMonitors(c.getStorage))
	c.handle("GET", "hot-keys", c.reports, c.getHotKeys)
	c.handle("GET", "ring", c.reports, c.getRing)
	c.handle("GET", "key", c.reports, c.getKey)
	c.handle("GET", "value", c.memory, c.getValue)
	c.handle("POST", "plan", c.memory, c.postPlan)
	c.handle("POST", "key", c.memory, c.postKey)
	return c
}

// ServeHTTP serves / and the paths under /console/.
func (c *Console) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if strings.HasPrefix(r.URL.Path, apiPrefix) {
		c.api.ServeHTTP(w, r)
	} else {
		serveStatic(w, r)
	}
}

// endpoint returns the response to a request, or an error for httpapi.WriteError.
type endpoint func(*http.Request) (any, error)

func forMonitors(e endpoint) endpoint {
	return func(r *http.Request) (any, error) {
		if !callerOf(r).CanMonitor() {
			return nil, denied(r, "read metrics and events: it needs the role monitor or admin")
		}
		return e(r)
	}
}

func (c *Console) handle(method, name string, budget *admission.Budget, e endpoint) {
	c.api.HandleFunc(method+" "+apiPrefix+name, func(w http.ResponseWriter, r *http.Request) {
		if err := c.serve(w, r, budget, e); err != nil {
			httpapi.WriteError(w, err)
		}
	})
}

var errBusy = admission.Overloaded(admission.ConsoleRequests, maxRequests)

// serve answers a request with e. The transfers do not count as in flight, so that a stalled client
// does not keep other requests out.
func (c *Console) serve(w http.ResponseWriter, r *http.Request, budget *admission.Budget, e endpoint) error {
	x := httpapi.NewExchange(w, r, budget, operationTimeout, c.logger)
	defer x.Release()
	bodyLimit, size := maxBodyBytes, 0
	if budget == c.reports {
		bodyLimit, size = 0, reportBytes+reportBytesPerNode*len(c.node.Topology().Members)
	}
	body, err := x.ReadBody(bodyLimit)
	if err == nil {
		err = x.Reserve(size+bodyCopies*len(body), len(body))
	}
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(x.Context(), requestTimeout)
	defer cancel()
	r = r.WithContext(ctx)
	r.Body = io.NopCloser(bytes.NewReader(body))
	response, err := c.run(e, r)
	if err != nil {
		return err
	}
	if value, ok := response.(download); ok {
		w.Header().Set("Content-Disposition", "attachment")
		x.Send("application/octet-stream", value)
		return nil
	}
	text, err := json.Marshal(response)
	if err == nil {
		x.Send("application/json", text)
	}
	return err
}

// run calls e if the console has room for another request.
func (c *Console) run(e endpoint, r *http.Request) (any, error) {
	if !c.inFlight.TryAcquire(1) {
		return nil, errBusy
	}
	defer c.inFlight.Release(1)
	return e(r)
}

// conflict returns the error for a request that the state of the cluster does not allow.
func conflict(message string) error {
	return httpapi.Refusal(http.StatusConflict, api.ReasonFailedPrecondition, message)
}

func callerOf(r *http.Request) *certs.Identity { return certs.PeerOf(r.Context()) }

// denied returns the error for a caller that lacks the permission to do something.
func denied(r *http.Request, action string) error {
	return httpapi.Refusal(http.StatusForbidden, api.ReasonPermissionDenied, fmt.Sprintf("permission denied: %s may not %s", callerOf(r), action))
}

// decode reads the body of r into v. It insists on a content type that an HTML form cannot send.
func decode(r *http.Request, v any) error {
	if kind, _, _ := mime.ParseMediaType(r.Header.Get("Content-Type")); kind != "application/json" {
		return httpapi.Invalid("the content type must be application/json")
	}
	if err := json.NewDecoder(r.Body).Decode(v); err != nil {
		return httpapi.Invalid("invalid request: %v", err)
	}
	return nil
}

func protoJSON(m proto.Message) (json.RawMessage, error) {
	return protojson.MarshalOptions{EmitDefaultValues: true}.Marshal(m)
}
