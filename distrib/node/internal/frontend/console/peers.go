package console

import (
	"context"
	"encoding/json"
	"net/http"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/node/internal/frontend/console/query"
	"github.com/cambiumdb/cambium/distrib/node/internal/frontend/httpapi"
)

// The topics of a query.Request, in addition to the names of windows.
const (
	topicEvents  = "events"   // a list of history.Event
	topicStorage = "storage"  // a Storage
	topicHotKeys = "hot-keys" // an api.TopResponse
	topicCopy    = "copy"     // a storedCopy
)

const (
	// maxSurveyed limits the nodes that contribute to a report about the whole cluster.
	maxSurveyed = 64
	// queryTimeout limits the wait for one node.
	queryTimeout = 2 * time.Second
	// downTimeout replaces queryTimeout for a node that is down, which must not slow every page.
	// Such a node is still queried, because the partitions of the demo do not affect queries.
	downTimeout = 500 * time.Millisecond
)

// Query implements query.ConsoleServer. The gRPC server must accept only nodes as callers.
func (c *Console) Query(ctx context.Context, q *query.Request) (*query.Response, error) {
	if q.GetCallee() != c.node.ID() {
		return nil, status.Error(codes.FailedPrecondition, "another node has taken over the address")
	}
	report, err := c.ownReport(ctx, q)
	if err != nil {
		return nil, err
	}
	b, err := json.Marshal(report)
	return &query.Response{Json: b}, err
}

func (c *Console) ownReport(ctx context.Context, q *query.Request) (any, error) {
	if window, ok := windows[q.GetTopic()]; ok {
		return c.ownSamples(window), nil
	}
	switch q.GetTopic() {
	case topicEvents:
		return c.node.History().Events(), nil
	case topicStorage:
		return c.node.Storage(), nil
	case topicHotKeys:
		return c.node.Top(ctx, &api.TopRequest{Limit: hotKeysPerNode})
	case topicCopy:
		return c.ownCopy(ctx, q.GetKey())
	}
	return nil, status.Errorf(codes.Unimplemented, "this release does not know the topic %q", q.GetTopic())
}

// answer is one node's report, or the reason why there is none.
type answer[T any] struct {
	Node   string `json:"node"`
	Report T      `json:"report"`
	Error  string `json:"error,omitempty"`
}

// ask queries one node, which may be this one.
func ask[T any](ctx context.Context, c *Console, m core.Member, topic string, key []byte) answer[T] {
	send, timeout := c.node.Query, queryTimeout
	if m.ID == c.node.ID() {
		send = c.Query
	} else if c.node.Down(m.ID) {
		timeout = downTimeout
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	a := answer[T]{Node: m.Name}
	response, err := send(ctx, &query.Request{Callee: m.ID, Topic: topic, Key: key})
	if err == nil {
		err = json.Unmarshal(response.GetJson(), &a.Report)
	}
	if err != nil {
		return answer[T]{Node: m.Name, Error: describeError(err)}
	}
	return a
}

func describeError(err error) string {
	switch s := status.Convert(err); s.Code() {
	case codes.Unavailable, codes.DeadlineExceeded:
		return "did not answer"
	case codes.Unimplemented:
		return "runs an earlier release"
	default:
		return s.Message()
	}
}

// askEach queries the given nodes concurrently, and returns their answers in the same order.
func askEach[T any](ctx context.Context, c *Console, members []core.Member, topic string, key []byte) []answer[T] {
	answers := make([]answer[T], len(members))
	var all sync.WaitGroup
	for i, m := range members {
		all.Go(func() { answers[i] = ask[T](ctx, c, m, topic, key) })
	}
	all.Wait()
	return answers
}

// survey holds the answers of the first maxSurveyed nodes.
type survey[T any] struct {
	Answers []answer[T]
	Nodes   int // including those that were not queried
}

func surveyOf[T any](ctx context.Context, c *Console, topic string) survey[T] {
	all := nodesOf(c.node.Topology())
	return survey[T]{askEach[T](ctx, c, all[:min(len(all), maxSurveyed)], topic, nil), len(all)}
}

// selectedNode returns the node in the query parameter "node".
func (c *Console) selectedNode(r *http.Request) (core.Member, error) {
	name := r.URL.Query().Get("node")
	m, ok := findNode(nodesOf(c.node.Topology()), name)
	if !ok {
		return m, httpapi.Invalid("the cluster has no node %.80q", name)
	}
	return m, nil
}

func findNode(nodes []core.Member, name string) (core.Member, bool) {
	if i := slices.IndexFunc(nodes, func(m core.Member) bool { return m.Name == name }); i >= 0 {
		return nodes[i], true
	}
	return core.Member{}, false
}

// nodesOf returns the members and the joining nodes.
func nodesOf(t *core.Topology) []core.Member { return slices.Concat(t.Members, t.Joining) }
