package node

import (
	"bufio"
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/certs"
	"github.com/cambiumdb/cambium/distrib/internal/flow/admission"
	"github.com/cambiumdb/cambium/distrib/node/internal/frontend/httpapi"
	"github.com/cambiumdb/cambium/distrib/node/internal/monitor/observe"
)

// echoCaller answers with the caller in the request's context.
var echoCaller = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { fmt.Fprint(w, certs.PeerOf(r.Context())) })

// guarded passes a request through the guard of n. Each header has the form "Name: value".
func guarded(n *Node, method, url string, headers ...string) *httptest.ResponseRecorder {
	r, w := httptest.NewRequest(method, url, nil), httptest.NewRecorder()
	for _, h := range headers {
		name, value, _ := strings.Cut(h, ": ")
		r.Header.Add(name, value)
	}
	n.guardHTTP(echoCaller, echoCaller).ServeHTTP(w, r)
	return w
}

// readyNode returns a node that has only what the guard uses.
func readyNode(cfg Config) *Node {
	n := &Node{cfg: cfg.withDefaults(), memory: admission.NewBudget(minOperationBytes)}
	n.ready.Store(true)
	return n
}

func TestWebGuardRefusesOtherSites(t *testing.T) {
	n := readyNode(Config{Advertise: "db1:7800", HTTPHosts: []string{"kv.example.com"}})
	for _, c := range []struct {
		method, url, header string
		want                int
	}{
		{"GET", "http://127.0.0.1:1/v1/kv/k", "", 200},
		{"GET", "http://[::1]:1/v1/kv/k", "", 200},
		{"PUT", "http://localhost/v1/kv/k", "", 200},
		{"GET", "http://db1:1/", "", 200},
		{"GET", "http://KV.example.com.:1/", "", 200},
		{"GET", "http://evil.example/", "", 403},
		{"GET", "http://127.0.0.1.evil.example/console/app.js", "", 403},
		{"GET", "http://evil.example/v1/kv/k", "Sec-Fetch-Site: same-origin", 403},
		{"GET", "http://evil.example/metrics", "", 403},
		{"GET", "http://evil.example/debug/pprof/heap", "Sec-Fetch-Site: same-origin", 403},
		{"GET", "http://evil.example/any/other/path", "", 403},
		{"GET", "http://db1/metrics", "Sec-Fetch-Site: cross-site", 200},
		{"GET", "http://db1/debug/pprof/heap", "", 200},
		{"GET", "http://db1/debug/pprof/profile", "Sec-Fetch-Site: cross-site", 403},
		{"GET", "http://evil.example/readyz", "", 200},
		{"GET", "http://localhost/", "Sec-Fetch-Site: cross-site", 200},
		{"GET", "http://localhost/v1/kv/k", "Sec-Fetch-Site: none", 200},
		{"POST", "http://localhost/console/api/x", "Sec-Fetch-Site: same-origin", 200},
		{"POST", "http://localhost/console/x", "Sec-Fetch-Site: cross-site", 403},
		{"GET", "http://localhost/v1/kv/k", "Sec-Fetch-Site: cross-site", 403},
		{"GET", "http://localhost/console/%61pi/x", "Sec-Fetch-Site: same-site", 403},
		{"POST", "http://10.0.0.1:1/v1/batch/put", "Origin: http://10.0.0.1:2", 403},
		{"POST", "http://10.0.0.1:1/v1/batch/put", "Origin: null", 403},
		{"POST", "http://10.0.0.1:1/v1/batch/put", "Origin: http://10.0.0.1:1", 200},
	} {
		require.Equal(t, c.want, guarded(n, c.method, c.url, c.header).Code, "%+v", c)
	}
	require.Contains(t, guarded(n, "GET", "http://evil.example/").Body.String(), "http-hosts")
	require.NotEmpty(t, guarded(n, "GET", "http://db1/readyz").Body.String())
	require.Empty(t, guarded(n, "GET", "http://evil.example/readyz").Body.String(), "a problem may quote a key")
	scrape := httptest.NewRecorder()
	n.guardMetrics(echoCaller).ServeHTTP(scrape, httptest.NewRequest("GET", "http://any.example/metrics", nil))
	require.Equal(t, 200, scrape.Code)

	page, data := guarded(n, "GET", "http://localhost/").Header(), guarded(n, "GET", "http://localhost/v1/kv/k").Header()
	require.Contains(t, page.Get("Content-Security-Policy"), "script-src 'self';")
	require.Contains(t, data.Get("Content-Security-Policy"), "sandbox")
	require.Equal(t, "nosniff", data.Get("X-Content-Type-Options"))
	require.Equal(t, "no-store", data.Get("Cache-Control"))

	n.ready.Store(false)
	require.Equal(t, 503, guarded(n, "GET", "http://localhost/console/api/x").Code)
	require.Equal(t, 200, guarded(n, "GET", "http://localhost/").Code)
}

// token returns the header that presents a new token.
func (c *tlsCluster) token(name string, access certs.Access) string {
	token, _, err := certs.CreateToken(c.ca, name, access)
	require.NoError(c.t, err)
	return "Authorization: Bearer " + token
}

func TestWebGuardIdentifiesCaller(t *testing.T) {
	t.Parallel()
	c := newTLSCluster(t, 1, nil)
	n, app := c.nodes["n1"], c.token("app", certs.Access{Role: certs.ReadOnly})
	for _, path := range []string{"/v1/kv/k", "/console/api/x", "/v1/kv/../openapi.json"} {
		url := "https://any.example" + path
		require.Equal(t, "client app (read-only)", guarded(n, "GET", url, app).Body.String())
		for _, header := range []string{"", "Authorization: Bearer", "Authorization: Basic eDp5", app + "x"} {
			w := guarded(n, "GET", url, header)
			require.Equal(t, 401, w.Code, header)
			require.Contains(t, w.Header().Get("WWW-Authenticate"), "Bearer")
		}
	}
	for _, path := range []string{"/", "/console/app.js", httpapi.DocumentPath} {
		require.Equal(t, 200, guarded(n, "GET", path).Code, path)
	}
	require.Equal(t, 403, guarded(n, "GET", "/metrics", app).Code)
	require.Equal(t, 200, guarded(n, "GET", "/metrics", c.token("prometheus", certs.Access{Role: certs.Monitor})).Code)

	admin := c.issue("root", certs.Access{Role: certs.Admin})
	code, _ := c.fetch("n1", "/v1/nothing", admin.ClientTLS())
	require.Equal(t, 404, code)
	code, _ = c.fetch("n1", "/v1/nothing", &tls.Config{RootCAs: admin.ClientTLS().RootCAs})
	require.Equal(t, 401, code)
	_, err := api.NewAccessClient(c.connect("n1", admin)).Revoke(t.Context(), &api.Revocation{Client: "app"})
	require.NoError(t, err)
	require.Equal(t, 401, guarded(n, "GET", "/v1/kv/k", app).Code)
}

func TestHTTPConnectionLimit(t *testing.T) {
	t.Parallel()
	entered, release := make(chan struct{}), make(chan struct{})
	web := http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/v1/slow" {
			close(entered)
			<-release
		}
	})
	s, err := observe.Start(observe.Options{Listen: "127.0.0.1:0", MaxConnections: 1, Guard: func(monitoring http.Handler) http.Handler {
		return readyNode(Config{}).guardHTTP(monitoring, web)
	}})
	require.NoError(t, err)
	defer s.Close(t.Context())
	// send sends a request on a new connection, and returns a function that waits for the status.
	send := func(path string) func() int {
		conn, err := net.Dial("tcp", s.Addr())
		require.NoError(t, err)
		t.Cleanup(func() { _ = conn.Close() })
		_, err = io.WriteString(conn, "GET "+path+" HTTP/1.1\r\nHost: localhost\r\n\r\n")
		require.NoError(t, err)
		return func() int {
			reply, err := http.ReadResponse(bufio.NewReader(conn), nil)
			require.NoError(t, err)
			return reply.StatusCode
		}
	}
	slow := send("/v1/slow")
	<-entered
	require.Equal(t, 429, send("/v1/fast")())
	require.Equal(t, 200, send("/livez")())
	close(release)
	require.Equal(t, 200, slow())
	newTestCluster(t, 0).eventually("the idle connection makes room", func() bool { return send("/v1/fast")() == 200 })
}
