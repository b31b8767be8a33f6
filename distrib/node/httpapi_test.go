package node

import (
	"bytes"
	"crypto/tls"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/getkin/kin-openapi/openapi3"
	"github.com/getkin/kin-openapi/openapi3filter"
	"github.com/getkin/kin-openapi/routers"
	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/certs"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/node/internal/frontend/httpapi"
	"github.com/cambiumdb/cambium/distrib/node/internal/monitor/health"
	"github.com/cambiumdb/cambium/internal/testing/testenv"
)

// httpClient calls the HTTP API of a node, and validates every exchange against the OpenAPI
// document that the node serves.
type httpClient struct {
	t      *testing.T
	base   string
	client *http.Client
	doc    *openapi3.T
}

type httpReply struct {
	http.Header
	status int
	body   string
}

func newHTTPClient(t *testing.T, n *Node, config *tls.Config) httpClient {
	c := httpClient{t: t, base: "http://" + n.HTTPAddr(), client: &http.Client{Transport: &http.Transport{TLSClientConfig: config}}}
	if config != nil {
		c.base = "https://" + n.HTTPAddr()
	}
	t.Cleanup(c.client.CloseIdleConnections)
	reply, err := c.client.Get(c.base + httpapi.DocumentPath)
	require.NoError(t, err)
	defer reply.Body.Close()
	c.doc, err = openapi3.NewLoader().LoadFromIoReader(reply.Body)
	require.NoError(t, err)
	return c
}

// try sends a request. Each header has the form "Name: value".
func (c httpClient) try(method, target, body string, headers ...string) (httpReply, error) {
	r, err := http.NewRequestWithContext(c.t.Context(), method, c.base+target, strings.NewReader(body))
	if err != nil {
		return httpReply{}, err
	}
	r.Header.Set("Content-Type", map[string]string{"PUT": "application/octet-stream", "POST": "application/json"}[method])
	for _, h := range headers {
		name, value, _ := strings.Cut(h, ": ")
		r.Header.Add(name, value)
	}
	reply, err := c.client.Do(r)
	if err != nil {
		return httpReply{}, err
	}
	defer reply.Body.Close()
	b, err := io.ReadAll(reply.Body)
	if err == nil {
		r.Body = io.NopCloser(strings.NewReader(body))
		err = c.validate(r, reply, b)
	}
	return httpReply{reply.Header, reply.StatusCode, string(b)}, err
}

func (c httpClient) validate(r *http.Request, reply *http.Response, body []byte) error {
	path := r.URL.Path
	key, ok := strings.CutPrefix(path, "/v1/kv/")
	if ok {
		path = "/v1/kv/{key}" // the library's routers do not allow slashes in a parameter
	}
	item := c.doc.Paths.Value(path)
	if item == nil || item.GetOperation(r.Method) == nil || item.GetOperation(r.Method).Responses.Status(reply.StatusCode) == nil {
		return fmt.Errorf("the document lacks status %d of %s %s: %s", reply.StatusCode, r.Method, path, body)
	}
	request := &openapi3filter.RequestValidationInput{
		Request: r, PathParams: map[string]string{"key": key},
		Route:   &routers.Route{Spec: c.doc, Path: path, PathItem: item, Method: r.Method, Operation: item.GetOperation(r.Method)},
		Options: &openapi3filter.Options{AuthenticationFunc: openapi3filter.NoopAuthenticationFunc, SkipSettingDefaults: true},
	}
	if err := openapi3filter.ValidateRequest(r.Context(), request); err != nil && reply.StatusCode != http.StatusBadRequest {
		return err
	}
	return openapi3filter.ValidateResponse(r.Context(), &openapi3filter.ResponseValidationInput{
		RequestValidationInput: request, Status: reply.StatusCode, Header: reply.Header, Body: io.NopCloser(bytes.NewReader(body)),
	})
}

// want sends a request that must get the given status.
func (c httpClient) want(status int, method, target, body string, headers ...string) httpReply {
	c.t.Helper()
	reply, err := c.try(method, target, body, headers...)
	require.NoError(c.t, err)
	require.Equal(c.t, status, reply.status, "%s %s: %.300s", method, target, reply.body)
	return reply
}

func (c httpClient) value(target string, headers ...string) string {
	c.t.Helper()
	return c.want(200, "GET", target, "", headers...).body
}

func (r httpReply) ifMatch() string { return "If-Match: " + r.Get("ETag") }

func decodeReply[T any](t *testing.T, r httpReply) (v T) {
	require.NoError(t, json.Unmarshal([]byte(r.body), &v))
	return v
}

// httpItem has the fields of a key's contents, of a sibling and of a batch's result.
type httpItem struct {
	Key, Value, ETag, Context string
	KeyBase64                 []byte `json:"key_base64"`
	ValueBase64               []byte `json:"value_base64"`
	ExpiresMs                 int64  `json:"expires_ms"`
	Deleted                   bool
	Siblings                  []httpItem
	Error                     *httpapi.Error
}

type httpBatch struct {
	Failures int
	Results  []httpItem
}

func newHTTPCluster(t *testing.T, nodes int) *testCluster {
	c := &testCluster{}
	c.adjust = func(o *Config) { o.HTTP = c.host + ":0" }
	c.init(t, nodes)
	return c
}

func TestHTTPAPI(t *testing.T) {
	t.Parallel()
	cluster := newHTTPCluster(t, 1)
	for name, test := range map[string]func(*testing.T, httpClient){
		"keys": testHTTPKeys, "conditions": testHTTPConditions, "contention": testHTTPContention, "retries": testHTTPRetries,
		"siblings": testHTTPSiblings, "expiry": testHTTPExpiry, "batches": testHTTPBatches, "listing": testHTTPListing,
		"lost races": testHTTPLostRaces, "old IDs": testHTTPOldIDs, "transactions": testHTTPTransactions,
	} {
		t.Run(name, func(t *testing.T) { test(t, newHTTPClient(t, cluster.nodes["n1"], nil)) })
	}
	c := newHTTPClient(t, cluster.nodes["n1"], nil)
	c.want(204, "PUT", "/v1/kv/shared/%2F..//%00", "v")
	require.Equal(t, []string{"v"}, cluster.values("n1", "shared//..//\x00"))
	require.Contains(t, c.value(httpapi.DocumentPath), "Cambium HTTP API")
	cluster.eventually("all memory is released", func() bool {
		reserved, _ := cluster.nodes["n1"].memory.Usage()
		return reserved == 0
	})
}

func testHTTPKeys(t *testing.T, c httpClient) {
	keys := []string{"a", "a/", "a//b", "a/b", "a/../b", "a/./b", "/a", "..", "%00%ff%3F%25", "a+b", "a%20b", "../openapi.json"}
	for _, key := range keys {
		c.want(404, "GET", "/v1/kv/"+key, "")
		c.want(204, "PUT", "/v1/kv/"+key, "<script>"+key)
	}
	for _, key := range keys {
		got := c.want(200, "GET", "/v1/kv/"+key, "")
		require.Equal(t, "<script>"+key, got.body)
		require.Equal(t, "application/octet-stream", got.Get("Content-Type"))
	}
	require.Equal(t, "9", c.want(200, "HEAD", "/v1/kv/a", "").Get("Content-Length"))
	c.want(204, "DELETE", "/v1/kv/a", "")
	c.want(404, "HEAD", "/v1/kv/a", "")
	for _, value := range []string{"", strings.Repeat("\x00\xff", distrib.MaxValueBytes/2)} {
		c.want(204, "PUT", "/v1/kv/a", value)
		require.True(t, value == c.value("/v1/kv/a"))
	}
	c.want(400, "PUT", "/v1/kv/", "")
	c.want(400, "GET", "/v1/kv/"+strings.Repeat("k", distrib.MaxKeyBytes+1), "")
	c.want(400, "GET", "/v1/kv/a?namespace=missing", "")
}

func testHTTPConditions(t *testing.T, c httpClient) {
	const key = "/v1/kv/cas"
	first := c.want(204, "PUT", key, "1")
	require.Equal(t, first.ifMatch(), c.want(200, "GET", key+"?consistency=one", "").ifMatch())
	c.want(304, "GET", key, "", `If-None-Match: "x", W/`+first.Get("ETag"))
	second := c.want(204, "PUT", key, "1", first.ifMatch())
	require.NotEmpty(t, second.Get("Cambium-Version"))
	for _, level := range []string{"quorum", "all", "linearizable"} {
		require.Equal(t, second.ifMatch(), c.want(200, "GET", key+"?consistency="+level, "", "If-None-Match: "+first.Get("ETag")).ifMatch())
	}
	c.want(412, "GET", key, "", first.ifMatch())
	for _, header := range []string{
		first.ifMatch(), "If-Match: W/" + second.Get("ETag"), `If-Match: "x", "y"`, `If-Match: "` + strings.Repeat("0", 32) + `"`,
		"If-None-Match: *", "If-None-Match: " + second.Get("ETag"),
	} {
		c.want(412, "PUT", key, "lost", header)
		c.want(412, "DELETE", key, "", header)
	}
	c.want(412, "PUT", key, "lost", second.ifMatch(), "If-None-Match: *")
	c.want(409, "PUT", key+"?consistency=linearizable&context="+first.Get("Cambium-Context"), "lost")
	require.Equal(t, "1", c.value(key))

	c.want(204, "PUT", key, "2", first.ifMatch()+", "+second.Get("ETag"))
	last := c.want(204, "PUT", key, "3", "If-Match: *")
	c.want(204, "DELETE", key, "", last.ifMatch())
	c.want(412, "PUT", key, "lost", "If-Match: *")
	c.want(412, "PUT", key, "lost", last.ifMatch())
	c.want(204, "PUT", key, "3", "If-None-Match: *")
	c.want(412, "PUT", key, "lost", last.ifMatch())
	c.want(204, "PUT", key, "4")
	c.want(204, "PUT", key, "5", c.want(200, "GET", key, "").ifMatch())
}

// testHTTPContention increments a counter concurrently, with single ETags and with lists.
func testHTTPContention(t *testing.T, c httpClient) {
	const key, clients, increments = "/v1/kv/counter", 4, 10
	c.want(204, "PUT", key, "0")
	var all errgroup.Group
	for i := range clients {
		all.Go(func() error {
			for done := 0; done < increments; {
				got, err := c.try("GET", key, "")
				if err != nil {
					return err
				}
				n, _ := strconv.Atoi(got.body)
				switch put, err := c.try("PUT", key, strconv.Itoa(n+1), got.ifMatch()+strings.Repeat(`, "x"`, i%2)); {
				case err != nil || got.status != 200 || (put.status != 204 && put.status != 412):
					return fmt.Errorf("%v, then %v: %w", got, put, err)
				case put.status == 204:
					done++
				}
			}
			return nil
		})
	}
	require.NoError(t, all.Wait())
	require.Equal(t, strconv.Itoa(clients*increments), c.value(key))
}

// testHTTPRetries repeats writes after another client has replaced their values.
func testHTTPRetries(t *testing.T, c httpClient) {
	for i, condition := range []string{"Accept: */*", "If-None-Match: *", `If-None-Match: "x"`, "If-Match: *"} {
		key := fmt.Sprint("/v1/kv/retry", i)
		if condition == "If-Match: *" {
			c.want(204, "PUT", key, "old")
		}
		id := idempotencyKey(time.Now())
		first := c.want(204, "PUT", key, "mine", condition, id)
		c.want(204, "DELETE", key, "")
		again := c.want(204, "PUT", key, "mine", condition, id)
		require.Equal(t, first.ifMatch(), again.ifMatch())
		c.want(404, "GET", key, "")
	}
	// The ID of a write to another key is new for this key.
	id := idempotencyKey(time.Now())
	c.want(204, "PUT", "/v1/kv/other", "", id)
	c.want(400, "PUT", "/v1/kv/other?consistency=quorum", "", id)
	c.want(412, "PUT", "/v1/kv/lost", "mine", "If-Match: *", id)
	c.want(204, "PUT", "/v1/kv/lost", "theirs")
	c.want(409, "PUT", "/v1/kv/lost", "mine", "If-Match: *", id)
	require.Equal(t, "theirs", c.value("/v1/kv/lost"))
}

// idempotencyKeys counts the keys, so that those of one millisecond differ.
var idempotencyKeys atomic.Uint64

func idempotencyKey(at time.Time) string {
	return fmt.Sprintf("Idempotency-Key: %012x70008%015x", at.UnixMilli(), idempotencyKeys.Add(1))
}

// testHTTPLostRaces sends concurrent writes whose conditions always hold, and then repeats them.
func testHTTPLostRaces(t *testing.T, c httpClient) {
	for round, condition := range slices.Repeat([]string{"If-Match: *", `If-None-Match: "x"`}, 3) {
		// The last winner needs dozens of consecutive round trips.
		key := fmt.Sprintf("/v1/kv/race%d?timeout=%s", round, longTimeout)
		c.want(204, "PUT", key, "old", "If-None-Match: *")
		var ids [6]string
		var replies [len(ids)]httpReply
		var all errgroup.Group
		for i := range ids {
			ids[i] = idempotencyKey(time.Now())
			all.Go(func() (err error) {
				replies[i], err = c.try("PUT", key, "mine", condition, ids[i])
				return err
			})
		}
		require.NoError(t, all.Wait())
		c.want(204, "DELETE", key, "")
		for i, first := range replies {
			require.Equal(t, 204, first.status, first.body)
			require.Equal(t, first.ifMatch(), c.want(204, "PUT", key, "mine", condition, ids[i]).ifMatch())
			c.want(400, "PUT", key, "another value", condition, ids[i])
			c.want(400, "PUT", key, "mine", `If-None-Match: "another tag"`, ids[i])
		}
		c.want(404, "GET", key, "")
	}
}

// testHTTPOldIDs checks that a write whose ID is old succeeds on a key that has forgotten no write.
// Its retry must not replace a later value.
func testHTTPOldIDs(t *testing.T, c httpClient) {
	const key = "/v1/kv/late"
	id := idempotencyKey(time.Now().Add(-time.Hour))
	c.want(204, "PUT", key, "1")
	c.want(204, "PUT", key, "2", id)
	require.Equal(t, "2", c.value(key))
	c.want(204, "PUT", key, "3")
	c.want(204, "PUT", key, "2", id)
	require.Equal(t, "3", c.value(key))
}

// TestHTTPExamples runs the shell blocks of the API's reference, except those that need TLS.
func TestHTTPExamples(t *testing.T) {
	testenv.Tool(t, "curl")
	t.Parallel()
	url := "http://" + newHTTPCluster(t, 1).nodes["n1"].HTTPAddr()
	text, err := os.ReadFile("../../docs/reference/http.md")
	require.NoError(t, err)
	script := `curl() { command curl --fail --noproxy '*' "$@"; }` + "\n"
	for _, block := range regexp.MustCompile("(?s)```sh\n(.*?)```").FindAllStringSubmatch(string(text), -1) {
		if !strings.Contains(block[1], "https://") {
			script += strings.ReplaceAll(block[1], "http://127.0.0.1:7801", url)
		}
	}
	out, err := exec.CommandContext(t.Context(), "bash", "-euc", script).CombinedOutput()
	require.NoError(t, err, "%s", out)
	require.Contains(t, string(out), "hello")
	require.NotRegexp(t, `"failures":[^0]`, string(out))
}

func testHTTPSiblings(t *testing.T, c httpClient) {
	conflict := func(key string) (stale string, got httpReply) {
		stale = key + "?context=" + c.want(404, "GET", key, "").Get("Cambium-Context")
		c.want(204, "PUT", stale, "milk")
		require.Equal(t, "2", c.want(204, "PUT", stale, "\xff").Get("Cambium-Siblings"))
		c.want(204, "DELETE", stale, "")
		return stale, c.want(300, "GET", key, "")
	}
	_, got := conflict("/v1/kv/cart")
	contents := decodeReply[httpItem](t, got)
	require.ElementsMatch(t, []httpItem{{Value: "milk"}, {ValueBase64: []byte{0xff}}, {Deleted: true}}, contents.Siblings)
	c.want(204, "PUT", "/v1/kv/cart?context="+contents.Context, "merged")
	require.Equal(t, "merged", c.value("/v1/kv/cart"))

	stale, got := conflict("/v1/kv/list")
	c.want(204, "PUT", stale, "late")
	fresh := c.want(300, "HEAD", "/v1/kv/list", "")
	c.want(412, "PUT", "/v1/kv/list", "lost", got.ifMatch())
	c.want(204, "PUT", "/v1/kv/list", "merged", fresh.ifMatch())
	require.Equal(t, "merged", c.value("/v1/kv/list"))
}

func testHTTPExpiry(t *testing.T, c httpClient) {
	c.want(204, "PUT", "/v1/kv/session?ttl=3600", "v")
	require.NotEmpty(t, c.want(200, "GET", "/v1/kv/session", "").Get("Cambium-Expires-Ms"))
	for key, header := range map[string]string{"/v1/kv/cached": "Accept: */*", "/v1/kv/lock": "If-None-Match: *"} {
		put := c.want(204, "PUT", key+"?ttl=1ms", "v", header)
		(&testCluster{t: t}).eventually("the value expires", func() bool {
			got, _ := c.try("GET", key, "")
			return got.status == 404
		})
		c.want(412, "PUT", key, "lost", put.ifMatch())
		c.want(204, "PUT", key, "next", "If-None-Match: *")
	}
}

func testHTTPBatches(t *testing.T, c httpClient) {
	puts := decodeReply[httpBatch](t, c.want(200, "POST", "/v1/batch/put",
		`[{"key": "b1", "value": ""}, {"key_base64": "/w==", "value_base64": "AAE=", "ttl": "1h"}, {"key": "", "value": "v"}]`))
	require.Equal(t, 1, puts.Failures)
	require.Equal(t, "INVALID_ARGUMENT", puts.Results[2].Error.Reason)
	require.Equal(t, "\x00\x01", c.value("/v1/kv/%FF", "If-Match: "+puts.Results[1].ETag))

	got := c.want(200, "POST", "/v1/batch/get?consistency=all", `[{"key": "b1"}, {"key_base64": "/w=="}, {"key": "b3"}, {"key": ""}]`)
	require.Contains(t, got.body, `"value":""`)
	gets := decodeReply[httpBatch](t, got).Results
	require.Equal(t, puts.Results[0].ETag, gets[0].ETag)
	require.Equal(t, []byte{0, 1}, gets[1].Siblings[0].ValueBase64)
	require.NotZero(t, gets[1].Siblings[0].ExpiresMs)
	require.Empty(t, gets[2].Siblings)
	require.Equal(t, "FAILED", gets[3].Error.Outcome)

	once := fmt.Sprintf(`[{"key": "b1", "value": "once", "op_id": %q}]`, strings.TrimPrefix(idempotencyKey(time.Now()), "Idempotency-Key: "))
	require.Zero(t, decodeReply[httpBatch](t, c.want(200, "POST", "/v1/batch/put", once)).Failures)
	c.want(204, "PUT", "/v1/kv/b1", "later")
	require.Zero(t, decodeReply[httpBatch](t, c.want(200, "POST", "/v1/batch/put", once)).Failures)
	require.Equal(t, "later", c.value("/v1/kv/b1"))
	c.want(200, "POST", "/v1/batch/put", fmt.Sprintf(`[{"key": "b1", "value": "stale", "context": %q}]`, gets[0].Context))
	c.want(300, "GET", "/v1/kv/b1", "")
	c.want(200, "POST", "/v1/batch/get", "[]")
}

func testHTTPListing(t *testing.T, c httpClient) {
	var want []string
	for i := range 40 {
		want = append(want, fmt.Sprintf("users/%c", i))
		c.want(204, "PUT", "/v1/kv/"+url.PathEscape(want[i]), "v")
	}
	c.want(204, "PUT", "/v1/kv/users", "v")
	c.want(204, "DELETE", "/v1/kv/users/deleted", "")
	for _, limit := range []int{1, 7, 40, 1000} {
		var keys []string
		for cursor, more := "", true; more; more = cursor != "" {
			page := decodeReply[struct {
				Keys []httpItem
				Next string
			}](t, c.want(200, "GET", fmt.Sprintf("/v1/kv?prefix=users/&limit=%d&cursor=%s", limit, cursor), ""))
			require.LessOrEqual(t, len(page.Keys), limit)
			for _, k := range page.Keys {
				keys = append(keys, k.Key+string(k.KeyBase64))
			}
			cursor = page.Next
		}
		require.ElementsMatch(t, want, keys)
	}
	require.JSONEq(t, `{"keys": []}`, c.value("/v1/kv?prefix=none"))
	c.want(400, "GET", "/v1/kv?consistency=linearizable", "")
}

func TestHTTPRoles(t *testing.T) {
	t.Parallel()
	cluster := newTLSCluster(t, 1, nil)
	n, admin := cluster.nodes["n1"], cluster.issue("root", certs.Access{Role: certs.Admin})
	_, err := api.NewClusterClient(cluster.connect("n1", admin)).CreateNamespace(t.Context(), &api.Namespace{Name: "orders"})
	require.NoError(t, err)
	c := newHTTPClient(t, n, &tls.Config{RootCAs: admin.ClientTLS().RootCAs})
	reader := cluster.token("reader", certs.Access{Role: certs.ReadOnly})
	shop := cluster.token("shop", certs.Access{Namespaces: map[string]certs.Role{"orders": certs.ReadWrite}})
	const order, batch = "/v1/kv/k?namespace=orders", `[{"key": "k", "value": "v"}]`

	c.want(401, "PUT", order, "v")
	c.want(401, "GET", "/v1/kv", "")
	c.want(401, "POST", "/v1/batch/put", batch)
	put := c.want(204, "PUT", order, "order", shop)
	c.want(404, "GET", "/v1/kv/k", "", reader)
	require.JSONEq(t, `{"keys": [{"key": "k"}]}`, c.value("/v1/kv?namespace=orders", shop))

	c.want(403, "GET", "/v1/kv/k", "", shop)
	c.want(403, "GET", "/v1/kv", "", shop)
	c.want(403, "DELETE", order, "", reader)
	c.want(403, "PUT", order, "v", reader, put.ifMatch())
	c.want(403, "PUT", order, "v", reader, "If-Match: *")
	require.Contains(t, c.want(200, "POST", "/v1/batch/put?namespace=orders", batch, reader).body, "PERMISSION_DENIED")
	require.Contains(t, c.want(200, "POST", "/v1/batch/get", `[{"key": "k"}]`, shop).body, "PERMISSION_DENIED")
	require.Equal(t, "order", c.value(order, reader))

	withCertificate := newHTTPClient(t, n, admin.ClientTLS())
	withCertificate.want(403, "DELETE", order, "", reader)
	withCertificate.want(204, "DELETE", order, "")
}

// TestHTTPLostRacesAcrossNodes covers writes that a node forwards to the key's proposer. A failover
// may abort such a write, so the nodes must not give up on a peer that is merely slow.
func TestHTTPLostRacesAcrossNodes(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	cluster := &testCluster{}
	cluster.adjust = func(o *Config) { o.HTTP, o.hooks.replicaTimeout = cluster.host+":0", time.Minute }
	cluster.init(t, 3)
	cluster.awaitRegisters()
	cluster.awaitGossip()
	testHTTPLostRaces(t, newHTTPClient(t, cluster.nodes["n1"], nil))
}

func TestHTTPOutcomes(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	cluster := newHTTPCluster(t, 3)
	cluster.awaitRegisters()
	cluster.awaitGossip()
	c, other := newHTTPClient(t, cluster.nodes["n1"], nil), newHTTPClient(t, cluster.nodes["n2"], nil)
	context := c.want(204, "PUT", "/v1/kv/k?consistency=all", "old").Get("Cambium-Context")
	delayPeers := func(d time.Duration) {
		cluster.nodes["n2"].faults.Set(nil, nil, d)
		cluster.nodes["n3"].faults.Set(nil, nil, d)
	}

	delayPeers(time.Hour)
	put := "/v1/kv/k?context=" + context
	reply := c.want(424, "PUT", put+"&timeout=500ms", "new")
	unknown := decodeReply[httpapi.Error](t, reply)
	require.Contains(t, unknown.Suggestion, "only a write that has an Idempotency-Key from its first attempt is safe to repeat")
	require.Empty(t, reply.Get("Retry-After"))
	require.Contains(t, c.want(503, "GET", "/v1/kv/k?timeout=100ms", "").body, "consistency=one")
	batch := c.want(200, "POST", "/v1/batch/put?timeout=500ms", fmt.Sprintf(`[{"key": "b", "value": "v", "context": %q}]`,
		c.want(404, "GET", "/v1/kv/b?consistency=one", "").Get("Cambium-Context")))
	require.Equal(t, "UNKNOWN", decodeReply[httpBatch](t, batch).Results[0].Error.Outcome)

	// The write with the unknown outcome takes effect once the peers answer again.
	delayPeers(0)
	require.Equal(t, "new", other.value("/v1/kv/k?consistency=all"))

	cluster.stop("n2")
	cluster.stop("n3")
	cluster.eventually("n1 knows that it is alone", func() bool {
		n1 := cluster.nodes["n1"]
		return !slices.ContainsFunc(n1.clusterState().Nodes, func(m health.Node) bool { return m.Name != "n1" && m.Liveness != core.Down })
	})
	c.want(503, "PUT", "/v1/kv/refused", "v")
	c.want(503, "PUT", "/v1/kv/refused", "v", "If-None-Match: *")
	c.want(404, "GET", "/v1/kv/refused?consistency=one", "")
}
