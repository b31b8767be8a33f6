package demo

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/internal/tool/proc"
)

// newTestWeb returns a function that sends a request to the demo's server. Each node answers with
// its name and the query. A header has the form "Name: value".
func newTestWeb(t *testing.T) (f *fakeCluster, servers []*httptest.Server, send func(method, url, header string) (int, string)) {
	f = newFake(t, 3)
	for _, n := range f.nodes {
		server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { fmt.Fprint(w, n.Name, r.URL.RawQuery) }))
		t.Cleanup(server.Close)
		n.HTTP, servers = server.Listener.Addr().String(), append(servers, server)
	}
	s, err := startWeb(t.Context(), f)
	require.NoError(t, err)
	t.Cleanup(s.close)
	return f, servers, func(method, url, header string) (int, string) {
		if url[0] == '/' {
			url = s.url() + url
		}
		r, w := httptest.NewRequest(method, url, nil), httptest.NewRecorder()
		if name, value, ok := strings.Cut(header, ": "); ok {
			r.Header.Set(name, value)
		}
		s.ServeHTTP(w, r)
		return w.Code, w.Body.String()
	}
}

func TestWebControls(t *testing.T) {
	f, _, send := newTestWeb(t)
	for _, c := range []struct {
		method, url, header string
		want                int
	}{
		{"GET", "http://evil.example:80/demo/state", "", 403},
		{"GET", "http://evil.example:80/v1/kv/k", "", 403},
		{"POST", "/demo/kill?arg=1", "Sec-Fetch-Site: cross-site", 403},
		{"POST", "/demo/kill?arg=1", "Origin: http://127.0.0.1:1", 403},
		{"GET", "/demo/kill?arg=1", "", 405},
		{"POST", "/demo/quit", "", 400},
		{"POST", "/demo/heal?arg=%3B%5Ckill+1", "", 400},
		{"POST", "/demo/kill", "", 409},
		{"POST", "/demo/kill?arg=4", "", 409},
		{"POST", "/demo/partition?arg=1|2", "", 409},
		{"POST", "/demo/load?arg=1", "", 200},
		{"POST", "/demo/kill?arg=3", "Sec-Fetch-Site: same-origin", 200},
	} {
		code, body := send(c.method, c.url, c.header)
		require.Equal(t, c.want, code, "%+v: %s", c, body)
	}
	for i, n := range f.List() {
		require.Equal(t, i < 2, n.State == proc.Running, n.Name)
	}
}

func TestProxyKeepsMalformedQuery(t *testing.T) {
	_, _, send := newTestWeb(t)
	_, body := send("PUT", "/v1/kv/k?namespace=nope;ttl=5&a=%zz", "")
	require.Equal(t, "n1namespace=nope;ttl=5&a=%zz", body)
}

func TestProxyRepeatsTruncatedRead(t *testing.T) {
	_, servers, send := newTestWeb(t)
	servers[0].Config.Handler = http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Length", "100")
		_, _ = w.Write([]byte("truncated"))
	})
	_, body := send("GET", "/console/api/history", "")
	require.Equal(t, "n2", body)
}

func TestProxyPicksNode(t *testing.T) {
	_, servers, send := newTestWeb(t)
	expect := func(method, header string, wantCode int, want string) {
		t.Helper()
		code, body := send(method, "/", header)
		require.Equal(t, wantCode, code, body)
		require.Contains(t, body, want)
	}
	expect("GET", "", 200, "n1")
	expect("PUT", nodeHeader+": n3", 200, "n3")
	send("POST", "/demo/partition?arg=1|2,3", "")
	expect("GET", "", 200, "n2")

	servers[1].Close() // before the demo has noticed
	expect("GET", "", 200, "n3")
	expect("PUT", "", 424, `"outcome":"UNKNOWN"`)

	send("POST", "/demo/kill?arg=3", "")
	expect("PUT", nodeHeader+": n3", 503, "n3 is not running")
	send("POST", "/demo/kill?arg=1", "")
	send("POST", "/demo/kill?arg=2", "")
	expect("GET", "Accept: text/html", 503, "Start all nodes")
	code, _ := send("POST", "/demo/start-all?return", "")
	require.Equal(t, http.StatusSeeOther, code)
	expect("GET", nodeHeader+": n1", 200, "n1")
	expect("GET", nodeHeader+": n3", 200, "n3")
}
