package httpapi

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"net"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/getkin/kin-openapi/openapi3"
	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/grpc/test/bufconn"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/flow/admission"
)

// These tests cover what the handler does by itself. Package node tests it on real clusters.

// stubKV accepts every request, and records the last put.
type stubKV struct {
	api.UnimplementedKVServer
	put *api.PutRequest
}

func (*stubKV) Get(_ context.Context, q *api.GetRequest) (*api.GetResponse, error) {
	if string(q.Key) == "large" {
		return &api.GetResponse{Siblings: []*api.Sibling{{Value: make([]byte, distrib.MaxValueBytes)}}}, nil
	}
	return &api.GetResponse{Siblings: slices.Repeat([]*api.Sibling{{Value: q.Key}}, len(q.Key)%3)}, nil
}

func (s *stubKV) Put(_ context.Context, q *api.PutRequest) (*api.PutResponse, error) {
	s.put = q
	return &api.PutResponse{OpId: q.OpId}, nil
}

func (*stubKV) Delete(context.Context, *api.DeleteRequest) (*api.PutResponse, error) {
	return &api.PutResponse{}, nil
}

func (*stubKV) CompareAndSwap(context.Context, *api.CompareAndSwapRequest) (*api.CompareAndSwapResponse, error) {
	return &api.CompareAndSwapResponse{Swapped: true}, nil
}

func (*stubKV) BatchGet(context.Context, *api.BatchGetRequest) (*api.BatchGetResponse, error) {
	return &api.BatchGetResponse{}, nil
}

func (*stubKV) BatchPut(context.Context, *api.BatchPutRequest) (*api.BatchPutResponse, error) {
	return &api.BatchPutResponse{}, nil
}

func (*stubKV) Txn(context.Context, *api.TxnRequest) (*api.TxnResponse, error) {
	return &api.TxnResponse{}, nil
}

func (*stubKV) TxnStatus(context.Context, *api.TxnRequest) (*api.OpStatusResponse, error) {
	return &api.OpStatusResponse{}, nil
}

func (*stubKV) Scan(*api.ScanRequest, grpc.ServerStreamingServer[api.ScanResponse]) error { return nil }

type fixture struct {
	http.Handler
	kv     stubKV
	memory *admission.Budget
}

func newFixture() *fixture {
	f := &fixture{memory: admission.NewBudget(16 << 20)}
	f.Handler = New(Options{KV: &f.kv, Memory: f.memory, Now: time.Now, Logger: slog.New(slog.DiscardHandler)})
	return f
}

// serve handles a request, and checks that it releases its memory.
func (f *fixture) serve(t *testing.T, r *http.Request) *httptest.ResponseRecorder {
	w := httptest.NewRecorder()
	f.ServeHTTP(w, r)
	reserved, _ := f.memory.Usage()
	require.Zero(t, reserved)
	return w
}

func loadDocument(t testing.TB) *openapi3.T {
	text, err := documentJSON()
	require.NoError(t, err)
	doc, err := openapi3.NewLoader().LoadFromData(text)
	require.NoError(t, err)
	return doc
}

func TestDocumentMatchesRoutes(t *testing.T) {
	doc := loadDocument(t)
	require.NoError(t, doc.Validate(t.Context()))
	served, documented := map[string][]string{}, map[string][]string{}
	for _, r := range routes {
		served[r.method+" "+r.path] = slices.Sorted(slices.Values(slices.Concat(r.parameters, r.headers)))
	}
	for path, item := range doc.Paths.Map() {
		for method, op := range item.Operations() {
			names := map[string]bool{}
			for _, p := range slices.Concat(item.Parameters, op.Parameters) {
				names[p.Value.Name] = true
			}
			delete(names, "key")
			documented[method+" "+path] = slices.Sorted(maps.Keys(names))
		}
	}
	require.Equal(t, served, documented)
}

var malformedRequests = []struct {
	method, target, header, body string
	status                       int
	message                      string
}{
	{"GET", "/v1/nothing", "", "", 404, "openapi.json"},
	{"POST", "/v1/kv/k", "", "", 405, "use GET, HEAD, PUT, DELETE"},
	{"GET", "/v1/kv/k?consistancy=all", "", "", 400, "unknown parameter"},
	{"GET", "/v1/kv/k?ttl=1", "", "", 400, "unknown parameter"},
	{"GET", "/v1/kv/k?consistency=strong", "", "", 400, "want one, quorum"},
	{"GET", "/v1/kv/k?consistency=consistency_unspecified", "", "", 400, "want one, quorum"},
	{"GET", "/v1/kv/k?consistency=one&consistency=all", "", "", 400, "2 times"},
	{"GET", "/v1/kv/k?strict=yes", "", "", 400, "want true or false"},
	{"GET", "/v1/kv/k?namespace=", "", "", 400, "give it a value"},
	{"GET", "/v1/kv/k?namespace=a;ttl=1", "", "", 400, "malformed query"},
	{"GET", "/v1/kv/k?timeout=2m", "", "", 400, "the limit is 1m"},
	{"GET", "/v1/kv?limit=1001", "", "", 400, "1 to 1000"},
	{"GET", "/v1/kv?cursor=_w", "", "", 400, "previous page"},
	{"PUT", "/v1/kv/k?ttl=0", "", "", 400, "at least 1ms"},
	{"PUT", "/v1/kv/k?ttl=-1s", "", "", 400, "at least 1ms"},
	{"PUT", "/v1/kv/k?ttl=1us", "", "", 400, "at least 1ms"},
	{"PUT", "/v1/kv/k?ttl=99999999999999999999", "", "", 400, "number of seconds"},
	{"PUT", "/v1/kv/k?context=%0A", "", "", 400, "want the context"},
	{"PUT", "/v1/kv/k", "If-Match: ", "", 400, "give it a value"},
	{"PUT", "/v1/kv/k", "If-Match: abc", "", 400, "double quotes"},
	{"PUT", "/v1/kv/k", `If-None-Match: *, "a"`, "", 400, "double quotes"},
	{"PUT", "/v1/kv/k?consistency=one", "If-Match: *", "", 400, "always linearizable"},
	{"PUT", "/v1/kv/k?context=AA", "If-Match: *", "", 400, "leave out the parameter context"},
	{"PUT", "/v1/kv/k", "Idempotency-Key: 8e03978e-40d5-43e8-bc93-6894a57f9324", "", 400, "version 7"},
	{"PUT", "/v1/kv/k", "Idempotency-Key: ffffffffffff7fff8fffffffffffffff", "", 400, "synchronize the client's clock"},
	{"POST", "/v1/batch/put", "", `[{"key": "a", "value": "", "op_id": "ffffffffffff7fff8fffffffffffffff"}]`, 400, "the time in op_id"},
	{"PUT", "/v1/kv/k?consistency=quorum", "Idempotency-Key: 017f22e279b07cc398c4dc0c0c07398f", "", 400, "always linearizable"},
	{"DELETE", "/v1/kv/k?consistency=one", "Idempotency-Key: 017f22e279b07cc398c4dc0c0c07398f", "", 400, "always linearizable"},
	{"POST", "/v1/batch/put?consistency=all", "", `[{"key": "a", "value": "", "op_id": "017f22e279b07cc398c4dc0c0c07398f"}]`, 400, "always linearizable"},
	{"PUT", "/v1/kv/k", "Content-Encoding: gzip", "", 400, "does not support"},
	{"PUT", "/v1/kv/k", "Cambium-Context: AA", "", 400, "does not support"},
	{"POST", "/v1/batch/put", "If-None-Match: *", "[]", 400, "does not support"},
	{"POST", "/v1/batch/get", "", `{"keys": []}`, 400, "JSON array"},
	{"POST", "/v1/batch/get", "", `[{"key": "a"}`, 400, "unexpected end of JSON"},
	{"POST", "/v1/batch/get", "", `[][]`, 400, "closing bracket"},
	{"POST", "/v1/batch/get", "", `[null]`, 400, "exactly one of key and key_base64"},
	{"POST", "/v1/batch/get", "", `[{"key": "a", "key_base64": "YQ=="}]`, 400, "exactly one"},
	{"POST", "/v1/batch/get", "", `[{"key": "\ud800"}]`, 400, "use key_base64"},
	{"POST", "/v1/batch/put", "", `[{"key": "a"}]`, 400, "exactly one of value"},
	{"POST", "/v1/batch/put", "", `[{"key": "a", "value": "", "tll": "1s"}]`, 400, "unknown field"},
	{"POST", "/v1/batch/put", "", `[{"key": "a", "value": "", "ttl": ""}]`, 400, "item 0 of the batch: ttl"},
	{"POST", "/v1/txn?consistency=one", "", `[{"key": "a"}]`, 400, "unknown parameter"},
	{"POST", "/v1/txn", "If-Match: *", `[{"key": "a"}]`, 400, "does not support"},
	{"POST", "/v1/txn", "", `[{"key": "a", "value": "", "delete": true}]`, 400, "either a value or delete"},
	{"POST", "/v1/txn", "", `[{"key": "a", "if_value": "", "if_exists": false}]`, 400, "at most one of"},
	{"POST", "/v1/txn", "", `[{"key": "a", "if_context": ""}]`, 400, "item 0 of the transaction: if_context"},
	{"POST", "/v1/txn", "", "[" + strings.Repeat(`{"key": "a"},`, distrib.MaxTxnKeys) + "not JSON", 400, "limit of 256 items"},
	{"POST", "/v1/txn", "", `[{"key": "null"} , {"key": "a", "if_value": null, "value": "x"}]`, 400,
		`item 1 of the transaction: if_value is null: use \"if_ex`},
	{"POST", "/v1/txn", "", `[{"key": "a", "if_context": "AA", "if_context": null, "value": "x"}]`, 400, "if_context is null"},
	{"POST", "/v1/txn", "", `[{"key": "a", "if_exists": null, "value": "x"}]`, 400, "if_exists is null"},
	{"POST", "/v1/txn", "", `[{"key": "a", "value": null}]`, 400, `\"delete\": true`},
	{"POST", "/v1/txn", "", `[{"key": "a", "delete": null}]`, 400, "delete is null"},
	{"POST", "/v1/batch/put", "", `[{"key": "a", "value": "", "context": null}]`, 400, "context is null"},
	{"POST", "/v1/batch/put", "", `[{"key": "a", "value": "", "op_id": null}]`, 400, "op_id is null"},
	{"POST", "/v1/batch/put", "", `[{"key": "a", "ttl": null, "value": null}]`, 400, "value is null"},
	{"POST", "/v1/txn", "", `[{"key": "a", "value": 5}]`, 400, `transaction: value must be a string, such as \"5\"`},
	{"POST", "/v1/txn", "", `[{"key": "a", "value": "", "ttl": 30}]`, 400, `ttl must be a string, such as \"30s\"`},
	{"POST", "/v1/txn", "", `[{"key": "a", "value_base64": "!"}]`, 400, "value_base64 must be a string in base64"},
	{"POST", "/v1/txn", "", `[{"key": "a", "delete": "yes"}]`, 400, "delete must be true or false"},
	{"POST", "/v1/txn", "", `[{"key": "a"}, "b"]`, 400, "item 1 of the transaction: want an object"},
	{"POST", "/v1/txn", "", `[{"key": "a", "ttl": "1s"}]`, 400, "ttl needs a value"},
	{"POST", "/v1/txn?ttl=3", "", `[{"key": "a"}]`, 400, `\"accept_collections\"]"`},
	{"GET", "/v1/kv/what?now", "", "", 400, "%3F"},
	{"POST", "/v1/txn/status", "", `[{"key": "a", "delete": true}]`, 400, "Idempotency-Key is missing"},
}

func setHeader(r *http.Request, header string) {
	if name, value, ok := strings.Cut(header, ": "); ok {
		r.Header.Set(name, value)
	}
}

func TestMalformedRequests(t *testing.T) {
	f := newFixture()
	for _, c := range malformedRequests {
		r := httptest.NewRequest(c.method, c.target, strings.NewReader(c.body))
		setHeader(r, c.header)
		w := f.serve(t, r)
		require.Equal(t, c.status, w.Code, "%+v", c)
		require.Contains(t, w.Body.String(), c.message, "%+v", c)
	}
	require.Nil(t, f.kv.put)

	items := "[" + strings.Repeat(`{"key": "a"},`, api.MaxBatchKeys) + "not JSON"
	require.Contains(t, f.serve(t, httptest.NewRequest("POST", "/v1/batch/get", strings.NewReader(items))).Body.String(), "limit of 4096 items")
}

// collectionKV has a hash in the first of two keys, and fails all transactions on one key.
type collectionKV struct{ stubKV }

var hashResponse = &api.GetResponse{Siblings: []*api.Sibling{{Type: api.ValueType_HASH}}}

func (*collectionKV) BatchGet(context.Context, *api.BatchGetRequest) (*api.BatchGetResponse, error) {
	return &api.BatchGetResponse{Results: []*api.SessionResponse{
		{Result: &api.SessionResponse_Get{Get: hashResponse}}, {Result: &api.SessionResponse_Get{Get: &api.GetResponse{}}},
	}}, nil
}

func (*collectionKV) Txn(_ context.Context, q *api.TxnRequest) (*api.TxnResponse, error) {
	if len(q.Items) == 1 {
		return nil, io.ErrUnexpectedEOF
	}
	return &api.TxnResponse{Applied: true, Results: []*api.TxnResult{{Current: hashResponse}, {Current: &api.GetResponse{}}}}, nil
}

func TestFailuresOfSeveralKeys(t *testing.T) {
	f := newFixture()
	f.Handler = New(Options{KV: &collectionKV{}, Memory: f.memory, Now: time.Now, Logger: slog.New(slog.DiscardHandler)})
	post := func(target, body string) string {
		return f.serve(t, httptest.NewRequest("POST", target, strings.NewReader(body))).Body.String()
	}
	for _, path := range []string{"/v1/batch/get", "/v1/txn"} {
		require.Contains(t, post(path, `[{"key": "a"}, {"key": "b"}]`), `"failures":1,`)
		require.Contains(t, post(path+"?accept_collections=true", `[{"key": "a"}, {"key": "b"}]`), `"failures":0,`)
	}
	require.Contains(t, post("/v1/txn", `[{"key": "a", "delete": true}]`), "read the keys")
}

func TestBodySizes(t *testing.T) {
	f := newFixture()
	for _, size := range []int{0, 1, admission.FreeBytes, admission.FreeBytes + 1, distrib.MaxValueBytes, distrib.MaxValueBytes + 1} {
		value := bytes.Repeat([]byte("abcdefg"), size/7+1)[:size]
		for _, length := range []int{size, -1} {
			r := httptest.NewRequest("PUT", "/v1/kv/k", bytes.NewReader(value))
			r.ContentLength, f.kv.put = int64(length), nil
			w := f.serve(t, r)
			if size > distrib.MaxValueBytes {
				require.Equal(t, 413, w.Code)
				require.Nil(t, f.kv.put)
			} else {
				require.True(t, bytes.Equal(value, f.kv.put.Value), "%d bytes with length %d", size, length)
			}
		}
	}
}

// listen serves f in memory. It returns a function that sends text on a new connection.
func (f *fixture) listen(t *testing.T) func(text string) net.Conn {
	l := bufconn.Listen(64 << 10)
	s := &http.Server{Handler: f, ConnContext: admission.ConnContext, WriteTimeout: time.Second}
	go s.Serve(admission.Limit(l, admission.Limits{Unauthenticated: 10}))
	t.Cleanup(func() {
		_ = s.Close()
		time.Sleep(time.Second) // the server lingers on connections with an unread body
	})
	return func(text string) net.Conn {
		conn, err := l.DialContext(t.Context())
		require.NoError(t, err)
		_, err = io.WriteString(conn, text)
		require.NoError(t, err)
		synctest.Wait()
		return conn
	}
}

func putHeader(query string, size int) string {
	return fmt.Sprintf("PUT /v1/kv/k%s HTTP/1.1\r\nHost: a\r\nContent-Length: %d\r\n\r\n", query, size)
}

func statusOn(t *testing.T, conn net.Conn) int {
	reply, err := http.ReadResponse(bufio.NewReader(conn), nil)
	require.NoError(t, err)
	return reply.StatusCode
}

func TestIncompleteBodyIsNotStored(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture()
		send := f.listen(t)
		for _, text := range []string{putHeader("", 5) + "abc", "PUT /v1/kv/k HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n3\r\nabc\r\n"} {
			require.Equal(t, 408, statusOn(t, send(text)))
			require.NoError(t, send(text).Close())
		}
		require.Equal(t, 413, statusOn(t, send(putHeader("", 1<<40))))
		require.Nil(t, f.kv.put)
	})
}

func TestStalledClientGivesUpItsMemory(t *testing.T) {
	for _, request := range []string{putHeader("", distrib.MaxValueBytes), "GET /v1/kv/large HTTP/1.1\r\nHost: a\r\n\r\n"} {
		synctest.Test(t, func(t *testing.T) {
			f := newFixture()
			send := f.listen(t)
			stalled := send(request)
			reserved, _ := f.memory.Usage()
			require.Equal(t, distrib.MaxValueBytes, reserved)
			require.Equal(t, 429, statusOn(t, send(putHeader("?timeout=100ms", 1<<20))))

			require.Equal(t, 204, statusOn(t, send(putHeader("", 1<<20)+strings.Repeat("v", 1<<20))))
			n, _ := io.Copy(io.Discard, stalled) // ends because the connection is closed
			require.Less(t, n, int64(distrib.MaxValueBytes))
		})
	}
}

// newOperationID returns a version 7 UUID with the time at.
func newOperationID(at time.Time) operationID {
	id, _ := parseOperationID(fmt.Sprintf("%012x70008%015x", at.UnixMilli(), 1))
	return id
}

func TestOperationID(t *testing.T) {
	f := newFixture()
	r := httptest.NewRequest("PUT", "/v1/kv/k", nil)
	setHeader(r, `Idempotency-Key: "017F22E2-79B0-7CC3-98C4-DC0C0C07398F"`) // the example of RFC 9562
	require.Equal(t, `"017f22e279b07cc398c4dc0c0c07398f"`, f.serve(t, r).Header().Get("ETag"))
	at := time.Date(2022, 2, 22, 19, 22, 22, 0, time.UTC)
	require.Equal(t, at.UnixMilli(), distrib.Timestamp(f.kv.put.Since).Millis())
	require.True(t, f.kv.put.Retried)

	next, err := parseOperationID(fmt.Sprintf("%x", operationID(f.kv.put.OpId).next()))
	require.NoError(t, err)
	require.NotEqual(t, f.kv.put.OpId, []byte(next))
	require.Equal(t, f.kv.put.Since, next.since())
}

func TestClientClockAhead(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for ahead, status := range map[time.Duration]int{2 * time.Second: 204, 5 * time.Second: 400} {
			r := httptest.NewRequest("PUT", "/v1/kv/k", nil)
			setHeader(r, fmt.Sprintf("Idempotency-Key: %x", newOperationID(time.Now().Add(ahead))))
			w := newFixture().serve(t, r)
			require.Equal(t, status, w.Code)
			require.Equal(t, status == 400, strings.Contains(w.Body.String(), "Idempotency-Key is 5000 ms ahead"))
		}
	})
}

// FuzzRequest checks that every request gets a documented status and well-formed JSON, and that a
// put stores exactly its key and body.
func FuzzRequest(f *testing.F) {
	for _, c := range malformedRequests {
		f.Add(c.method, c.target, c.header, c.body, false)
	}
	f.Add("PUT", "/v1/kv/a//../%ff?ttl=1h&namespace=n&context=AA", "", "value", true)
	f.Add("DELETE", "/v1/kv/k", `If-Match: W/"a", "017f22e279b07cc398c4dc0c0c07398f"`, "", false)
	f.Add("GET", "/v1/kv?prefix=a&limit=5&cursor=CWE", "", "", false)
	f.Add("POST", "/v1/batch/put", "", `[{"key_base64": "AA==", "value": "v", "context": "AA", "op_id": "017f22e279b07cc398c4dc0c0c07398f"}]`, true)
	doc := loadDocument(f)
	f.Fuzz(func(t *testing.T, method, target, header, body string, chunked bool) {
		r, err := http.NewRequest(method, target, strings.NewReader(body))
		if err != nil {
			return
		}
		setHeader(r, header)
		if chunked {
			r.ContentLength = -1
		}
		server := newFixture()
		w := server.serve(t, r)
		if w.Code >= 400 || w.Header().Get("Content-Type") == jsonType {
			require.True(t, json.Valid(w.Body.Bytes()))
		}
		if put := server.kv.put; put != nil {
			require.Equal(t, r.URL.Path, keyPrefix+string(put.Key))
			require.Equal(t, body, string(put.Value))
		}
		if route, err := (&requestState{w: w, r: r}).findRoute(); err == nil {
			require.NotNil(t, doc.Paths.Value(route.path).GetOperation(route.method).Responses.Status(w.Code), w.Code)
		}
	})
}
