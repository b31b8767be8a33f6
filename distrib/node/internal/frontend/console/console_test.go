package console

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/status"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/flow/admission"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
	"github.com/cambiumdb/cambium/distrib/internal/model/vclock"
	"github.com/cambiumdb/cambium/distrib/node/internal/frontend/console/query"
	"github.com/cambiumdb/cambium/distrib/node/internal/monitor/history"
	"github.com/cambiumdb/cambium/distrib/node/internal/monitor/observe"
	"github.com/cambiumdb/cambium/distrib/node/internal/upkeep/topology"
)

// The tests of roles and of writes are in package node, and the browser tests in cmd/kvnode.

// fakeCluster connects the consoles of fake nodes. Node i has the ID i+1.
type fakeCluster struct {
	topology *core.Topology
	view     *ring.View
	nodes    []*fakeNode
	queries  atomic.Int64
}

type fakeNode struct {
	Node
	cluster *fakeCluster
	console *Console
	history *history.Recorder
	id      uint64
	silent  bool        // it never answers a query
	record  core.Record // of every key
}

func newFakeCluster(t *testing.T, nodes int) *fakeCluster {
	c := &fakeCluster{}
	var members []core.Member
	for id := uint64(1); id <= uint64(nodes); id++ {
		n := &fakeNode{cluster: c, id: id, history: history.NewRecorder(fmt.Sprintf("n%d", id), "")}
		n.console = New(n, admission.NewBudget(48<<20), slog.New(slog.DiscardHandler))
		c.nodes, members = append(c.nodes, n), append(members, core.Member{ID: id, Name: fmt.Sprintf("n%d", id)})
	}
	c.topology = topology.Bootstrap("test", nil, 3, nil, members...)
	var err error
	c.view, err = topology.ViewOf(c.topology)
	require.NoError(t, err)
	return c
}

const fakeNow = 10_000

func (n *fakeNode) ID() uint64                 { return n.id }
func (n *fakeNode) Topology() *core.Topology   { return n.cluster.topology }
func (n *fakeNode) Placement() *ring.View      { return n.cluster.view }
func (n *fakeNode) Down(uint64) bool           { return false }
func (n *fakeNode) Now() time.Time             { return time.UnixMilli(fakeNow) }
func (n *fakeNode) History() *history.Recorder { return n.history }
func (n *fakeNode) KV() api.KVServer           { return nil }

func (n *fakeNode) Read(_ context.Context, q *core.ReadRequest) (*core.ReadReply, error) {
	if size := (core.PageEntry{Record: n.record}).Bytes(); q.MaxBytes > 0 && size > q.MaxBytes {
		return &core.ReadReply{Withheld: size}, nil
	}
	return &core.ReadReply{Record: n.record}, nil
}

func (n *fakeNode) Query(ctx context.Context, q *query.Request) (*query.Response, error) {
	n.cluster.queries.Add(1)
	if callee := n.cluster.nodes[q.Callee-1]; !callee.silent {
		return callee.console.Query(ctx, q)
	}
	<-ctx.Done()
	return nil, status.FromContextError(ctx.Err()).Err()
}

func (c *fakeCluster) serve(method, path, contentType, body string) *httptest.ResponseRecorder {
	r, w := httptest.NewRequest(method, path, strings.NewReader(body)), httptest.NewRecorder()
	r.Header.Set("Content-Type", contentType)
	c.nodes[0].console.ServeHTTP(w, r)
	return w
}

func get[T any](t *testing.T, c *fakeCluster, endpoint string) (report T) {
	w := c.serve("GET", apiPrefix+endpoint, "", "")
	require.Equal(t, http.StatusOK, w.Code, w.Body.String())
	require.NoError(t, json.Unmarshal(w.Body.Bytes(), &report))
	return report
}

func TestSurveyIsBoundedAndShared(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newFakeCluster(t, maxSurveyed+6)
		for i := range uint64(2) {
			for _, n := range c.nodes {
				n.history.Measure(int64(i)*history.Interval.Milliseconds(), func() history.Counters {
					return history.Counters{Requests: observe.Totals{Reads: 20 * i, Buckets: []uint64{0, 20 * i}}, Memory: int64(n.id)}
				})
			}
			time.Sleep(history.Interval)
		}
		var browsers sync.WaitGroup
		for range 10 {
			browsers.Go(func() { c.serve("GET", apiPrefix+"history?window=5m", "", "") })
		}
		browsers.Wait()
		require.EqualValues(t, maxSurveyed-1, c.queries.Load())

		time.Sleep(maxSurveyed * chartTimePerNode)
		c.nodes[1].silent = true
		s := get[chartReport](t, c, "history?window=5m")
		require.Equal(t, maxSurveyed+6, s.Nodes)
		require.Equal(t, maxSurveyed-1, s.Answered)
		require.NotContains(t, s.Latest, "n2")
		require.EqualValues(t, 3, s.Latest["n3"].Memory)
		require.Len(t, s.Points, 1)
		require.EqualValues(t, 10*s.Answered, s.Points[0].Reads)
		require.InDelta(t, 150e-6, s.Points[0].Median, 1e-9)
		require.EqualValues(t, 70, get[chartReport](t, c, "history?window=1h&node=n70").Points[0].Memory)
	})
}

func TestRequestsInFlightAreLimited(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newFakeCluster(t, 3)
		c.nodes[1].silent = true
		var browsers sync.WaitGroup
		for range maxRequests {
			browsers.Go(func() { c.serve("GET", apiPrefix+"key?key=k", "", "") })
		}
		synctest.Wait()
		require.Equal(t, http.StatusTooManyRequests, c.serve("GET", apiPrefix+"ring", "", "").Code)
		browsers.Wait()
		get[ringPicture](t, c, "ring")
	})
}

func TestStalledBodiesKeepOutOnlyLargeBodies(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newFakeCluster(t, 1)
		stalled, sender := io.Pipe()
		defer sender.Close()
		for _, length := range slices.Repeat([]int64{100, maxBodyBytes}, maxRequests) {
			r := httptest.NewRequest("POST", apiPrefix+"key", stalled)
			r.ContentLength = length
			r.Header.Set("Content-Type", "application/json")
			go c.nodes[0].console.ServeHTTP(httptest.NewRecorder(), r)
		}
		synctest.Wait()
		get[ringPicture](t, c, "ring")
		require.Equal(t, http.StatusBadRequest, c.serve("POST", apiPrefix+"key", "application/json", "{}").Code)
		require.Equal(t, http.StatusTooManyRequests, c.serve("POST", apiPrefix+"key", "application/json", strings.Repeat(" ", maxBodyBytes)).Code)
	})
}

func sibling(node, epoch, counter uint64, value distrib.Value, past ...distrib.Sibling) distrib.Sibling {
	return distrib.Sibling{
		Dot:   vclock.Dot{Actor: vclock.Actor{Node: node, ActorEpoch: epoch}, Counter: counter},
		Value: value,
		Past:  vclock.Context(core.Record(past)),
	}
}

func TestKeyReport(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newFakeCluster(t, 3)
		old := sibling(1, 7, 1, distrib.Value{Data: []byte("old")})
		large := sibling(1, 9, 1, distrib.Value{Data: make([]byte, 3*previewBytes), Expires: fakeNow + 1}, old)
		expired := sibling(2, 5, 1, distrib.Value{Data: []byte("gone"), Expires: fakeNow}, old)
		c.nodes[0].record, c.nodes[1].record, c.nodes[2].silent = core.Record{old}, core.Record{large, expired}, true

		r := get[keyReport](t, c, "key?key=%ff%00")
		require.Equal(t, []version{
			{ID: "1-9-1", Label: "n1.2:1", Clock: []string{"n1:1", "n1.2:1"}, Preview: make([]byte, previewBytes),
				Size: 3 * previewBytes, Expires: fakeNow + 1},
			{ID: "2-5-1", Label: "n2:1", Clock: []string{"n1:1", "n2:1"}, Size: 4, Expired: true, Expires: fakeNow},
		}, r.Versions)
		require.ElementsMatch(t, []keyCopy{
			{Node: "n1", Versions: []version{{ID: "1-7-1", Label: "n1:1", Clock: []string{"n1:1"}, Preview: []byte("old"), Size: 3}}},
			{Node: "n2", Versions: r.Versions, Complete: true},
			{Node: "n3", Versions: []version{}, Error: "did not answer"},
		}, r.Replicas)
		require.Len(t, c.nodes[1].record[0].Value.Data, 3*previewBytes, "the replica's record must not change")
	})
}

func TestPreviewReservesMemory(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newFakeCluster(t, 1)
		for i := range uint64(100) {
			c.nodes[0].record = append(c.nodes[0].record, sibling(1, 1, i+1, distrib.Value{Data: make([]byte, 8<<10)}))
		}
		others := c.nodes[0].console.memory.Reservation()
		others.Force(1 << 30)
		require.Contains(t, get[keyReport](t, c, "key?key=k").Replicas[0].Error, "no memory")
		others.Release()
		require.Len(t, get[keyReport](t, c, "key?key=k").Versions[99].Preview, maxPreviewsBytes/100)
	})
}

func TestQueryChecksCallee(t *testing.T) {
	_, err := newFakeCluster(t, 2).nodes[0].console.Query(t.Context(), &query.Request{Callee: 2, Topic: topicEvents})
	require.ErrorContains(t, err, "another node")
}

func TestPictureOfChange(t *testing.T) {
	c := newFakeCluster(t, 4)
	steady := get[ringPicture](t, c, "ring")
	p, err := c.nodes[0].console.pictureOfChange(&api.Change{Kind: "leave", Node: "n4"})
	require.NoError(t, err)
	for i, n := range p.Nodes {
		require.InDelta(t, steady.Nodes[i].Before, n.Before, 1e-9)
		require.InDelta(t, steady.Nodes[i].After, n.Before, 1e-9)
		require.InDelta(t, []float64{1, 1, 1, 0}[i], n.After, 1e-9)
	}
	for i, s := range p.Samples {
		require.Equal(t, steady.Samples[i].Owners, s.Owners)
		require.Subset(t, append(s.Owners, s.Gains...), []int{0, 1, 2})
		require.NotContains(t, s.Gains, 3)
	}
}

func TestInvalidRequests(t *testing.T) {
	c := newFakeCluster(t, 1)
	for _, r := range [][4]string{
		{"GET", "key"},
		{"GET", "key?key=k&namespace=unknown"},
		{"GET", "storage?node=n2"},
		{"POST", "key", "text/plain", `{"action": "put", "key": "aw==", "consistency": "one"}`},
		{"POST", "key", "application/json", `{"action": "put", "key": "aw=="}`},
		{"POST", "key", "application/json", `{"action": "keep", "key": "aw==", "consistency": "one"}`},
		{"GET", "history?window=1y"},
	} {
		w := c.serve(r[0], apiPrefix+r[1], r[2], r[3])
		require.Equal(t, http.StatusBadRequest, w.Code, "%.80s", r)
		require.Contains(t, w.Body.String(), `"outcome":"FAILED"`)
	}
	require.Equal(t, http.StatusRequestEntityTooLarge, c.serve("POST", apiPrefix+"key", "application/json", strings.Repeat(" ", maxBodyBytes+1)).Code)
}

// TestStaticFiles also checks that the scripts use nothing that parses text as markup or as code.
func TestStaticFiles(t *testing.T) {
	c := newFakeCluster(t, 1)
	require.Contains(t, c.serve("GET", "/", "", "").Body.String(), "<title>Cambium")
	for _, path := range []string{"/console/missing.js", "/console/../console.go"} {
		require.Equal(t, http.StatusNotFound, c.serve("GET", path, "", "").Code, path)
	}
	names, err := fs.Glob(static, "static/*")
	require.NoError(t, err)
	for _, name := range append(names, "plot.js") {
		w := c.serve("GET", "/console/"+strings.TrimPrefix(name, "static/"), "", "")
		require.Equal(t, http.StatusOK, w.Code, name)
		require.NotEmpty(t, w.Header().Get("Content-Type"), name)
		for _, unsafe := range []string{"innerHTML", "outerHTML", "insertAdjacentHTML", "document.write", "eval("} {
			require.False(t, strings.Contains(w.Body.String(), unsafe), "%s uses %s", name, unsafe)
		}
	}
}
