package node

import (
	"encoding/base64"
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/certs"
)

// callConsole calls an endpoint of n's console through the guard. It posts body unless it is empty.
func callConsole(n *Node, header, endpoint, body string) (code int, response string) {
	r, w := httptest.NewRequest("GET", "http://localhost/console/api/"+endpoint, strings.NewReader(body)), httptest.NewRecorder()
	if body != "" {
		r.Method = "POST"
		r.Header.Set("Content-Type", "application/json")
	}
	if name, value, ok := strings.Cut(header, ": "); ok {
		r.Header.Set(name, value)
	}
	n.guardHTTP(nil, n.webHandler()).ServeHTTP(w, r)
	return w.Code, w.Body.String()
}

func base64Of(s string) string { return base64.StdEncoding.EncodeToString([]byte(s)) }

// TestConsoleRoles has two nodes, so that n1 queries n2 with its own certificate.
func TestConsoleRoles(t *testing.T) {
	t.Parallel()
	c := newTLSCluster(t, 2, nil)
	c.awaitGossip()
	n1, atN2 := c.nodes["n1"], c.connect("n2", c.issue("root", certs.Access{Role: certs.Admin}))
	all := []string{"", "orders", "prices"}
	for _, ns := range all {
		if ns != "" {
			_, err := api.NewClusterClient(atN2).CreateNamespace(t.Context(), &api.Namespace{Name: ns})
			require.NoError(t, err)
		}
		c.eventually("both nodes store the key", func() bool {
			_, err := api.NewKVClient(atN2).Put(t.Context(), &api.PutRequest{
				Namespace: ns, Key: []byte("key-" + ns), Value: []byte("secret"), Level: &api.Level{Consistency: api.Consistency_ALL},
			})
			return err == nil
		})
	}
	// hotKeys returns a list in which the keys of all namespaces are hot.
	hotKeys := func(token string, want int) (body string) {
		c.eventually("the keys are hot", func() bool {
			for _, ns := range all {
				_, _ = api.NewKVClient(atN2).Get(t.Context(), &api.GetRequest{Namespace: ns, Key: []byte("key-" + ns)})
			}
			var report struct{ Reads []any }
			_, body = callConsole(n1, token, "hot-keys", "")
			return json.Unmarshal([]byte(body), &report) == nil && len(report.Reads) == want
		})
		return body
	}
	for _, role := range []struct {
		access      certs.Access
		read, write []string
		monitors    bool
	}{
		{certs.Access{Role: certs.Admin}, all, all, true},
		{certs.Access{Role: certs.Monitor}, nil, nil, true},
		{certs.Access{Role: certs.ReadWrite}, all, all, false},
		{certs.Access{Role: certs.ReadOnly}, all, nil, false},
		{certs.Access{Namespaces: map[string]certs.Role{"orders": certs.ReadOnly}}, all[1:2], nil, false},
	} {
		token := c.token("app", role.access)
		expect := func(allowed bool, endpoint, body string) string {
			code, response := callConsole(n1, token, endpoint, body)
			require.Equal(t, map[bool]int{true: http.StatusOK, false: http.StatusForbidden}[allowed], code, "%s: %s: %s", role.access, endpoint, response)
			code, _ = callConsole(n1, "", endpoint, body)
			require.Equal(t, http.StatusUnauthorized, code, endpoint)
			return response
		}
		require.Contains(t, expect(true, "status", ""), `"kind":"too_few_nodes"`)
		expect(true, "ring", "")
		expect(true, "hot-keys", "")
		expect(role.monitors, "history?window=1h", "")
		expect(role.monitors, "events", "")
		expect(role.monitors, "storage?node=n2", "")
		expect(role.access.Role == certs.Admin, "plan", `{"kind": "weight", "node": "n2", "weight": 2}`)
		hot := hotKeys(token, map[bool]int{true: len(all), false: len(role.read)}[role.monitors])
		for _, ns := range all {
			readable := slices.Contains(role.read, ns)
			require.Equal(t, readable, strings.Contains(hot, `"`+base64Of("key-"+ns)+`"`), "%s: %s", role.access, hot)
			copies := expect(readable, fmt.Sprintf("key?namespace=%s&key=key-%[1]s", ns), "")
			require.Equal(t, readable, strings.Contains(copies, base64Of("secret")), copies)
			_, version, _ := strings.Cut(copies, `"id":"`)
			version, _, _ = strings.Cut(version, `"`)
			require.Equal(t, readable, expect(readable, fmt.Sprintf("value?namespace=%s&key=key-%[1]s&version=%s", ns, version), "") == "secret")
			for _, action := range []string{"put", "delete"} {
				expect(slices.Contains(role.write, ns), "key", fmt.Sprintf(`{"action": %q, "namespace": %q, "key": "eA==", "consistency": "one"}`, action, ns))
			}
		}
	}
	require.Contains(t, c.log.String(), `audit=/cambium.v1.Cluster/Plan caller="client app (admin)"`)
}

// TestConsoleKeepsWholeSibling resolves a conflict in favor of a value that exceeds the preview.
func TestConsoleKeepsWholeSibling(t *testing.T) {
	t.Parallel()
	c := newTestCluster(t, 1)
	n, large, absent := c.nodes["n1"], strings.Repeat("x", 2<<20), c.get("n1", "k")
	c.put("n1", "k", large, absent)
	c.put("n1", "k", "small", absent)
	var report struct {
		Context  string
		Versions []struct{ ID string }
	}
	_, body := callConsole(n, "", "key?key=k", "")
	require.Less(t, len(body), 4<<10)
	require.NoError(t, json.Unmarshal([]byte(body), &report))
	require.Len(t, report.Versions, 2)
	c.put("n1", "k", "unseen", absent)

	keep := fmt.Sprintf(`{"action": "keep", "key": "aw==", "consistency": "quorum", "version": %q, "context": %q}`, report.Versions[0].ID, report.Context)
	code, body := callConsole(n, "", "key", keep)
	require.Equal(t, http.StatusOK, code, body)
	require.ElementsMatch(t, []string{large, "unseen"}, c.values("n1", "k"), "a sibling that the page has not shown must survive")
	code, _ = callConsole(n, "", "key", keep)
	require.Equal(t, http.StatusConflict, code, "the version has been replaced")
}

// TestConsoleTellsCrashFromStop asks both the restarted node and its peer.
func TestConsoleTellsCrashFromStop(t *testing.T) {
	t.Parallel()
	c := newTestCluster(t, 2)
	c.stop("n2")
	c.start("n2")
	c.crash("n2")
	c.start("n2")
	want := regexp.MustCompile(`"started".*"stopped".*"crashed"`)
	for _, n := range c.nodes {
		c.eventually("the console has all runs of n2", func() bool {
			_, body := callConsole(n, "", "events?node=n2", "")
			return want.MatchString(body)
		})
	}
}

func TestConsoleEditDetectsChange(t *testing.T) {
	t.Parallel()
	c := newTestCluster(t, 1)
	n, kv := c.nodes["n1"], c.kv("n1")
	_, err := api.NewClusterClient(c.dial(n.Addr())).CreateNamespace(t.Context(), &api.Namespace{Name: "lww", Resolver: "last-write-wins"})
	require.NoError(t, err)
	const expires = int64(1<<62 + 1)
	for _, ns := range []string{"", "lww"} {
		put := func() string {
			_, err := kv.Put(t.Context(), &api.PutRequest{Namespace: ns, Key: []byte("k"), Value: []byte("theirs")})
			require.NoError(t, err)
			var report struct{ Context string }
			_, body := callConsole(n, "", "key?key=k&namespace="+ns, "")
			require.NoError(t, json.Unmarshal([]byte(body), &report))
			return report.Context
		}
		edit := func(want int, context string, expires int64) {
			code, body := callConsole(n, "", "key", fmt.Sprintf(
				`{"action": "put", "namespace": %q, "key": "aw==", "consistency": "unchanged", "context": %q, "expires": "%d"}`, ns, context, expires))
			require.Equal(t, want, code, body)
		}
		stale, current := put(), put()
		edit(http.StatusConflict, "", expires)
		edit(http.StatusConflict, stale, expires)
		edit(http.StatusConflict, current, 1)
		edit(http.StatusOK, current, expires)
		got, err := kv.Get(t.Context(), &api.GetRequest{Namespace: ns, Key: []byte("k")})
		require.NoError(t, err)
		require.Len(t, got.GetSiblings(), 1)
		require.Equal(t, expires, got.GetSiblings()[0].GetExpiresMs())
	}
}

func TestConsoleReservesMemoryForValues(t *testing.T) {
	t.Parallel()
	c := newHTTPCluster(t, 1)
	n, large := c.nodes["n1"], strings.Repeat("<script>", 10<<20/8)
	dot := c.put("n1", "k", large, nil).GetDot()
	download := fmt.Sprintf("/console/api/value?key=k&version=%d-%d-%d", dot.GetNode(), dot.GetActorEpoch(), dot.GetCounter())
	require.JSONEq(t, `{"keys": [{"key": "k", "size": 10485760, "siblings": 1}]}`, newHTTPClient(t, n, nil).value("/v1/kv?details=true&timeout=1m"))
	for _, path := range []string{download, "/v1/kv?details=true&timeout=1m"} {
		others, w := n.memory.Reservation(), httptest.NewRecorder()
		others.Force(1 << 30)
		var browser sync.WaitGroup
		browser.Go(func() {
			n.guardHTTP(nil, n.webHandler()).ServeHTTP(w, httptest.NewRequest("GET", "http://localhost"+path, nil))
		})
		c.eventually("the request waits for memory", func() bool {
			_, waiters := n.memory.Usage()
			return waiters > 0
		})
		others.Release()
		browser.Wait()
		require.Equal(t, http.StatusOK, w.Code, path)
		if path == download {
			require.True(t, w.Body.String() == large)
			require.Subset(t, w.Header(), http.Header{
				"Content-Type": {"application/octet-stream"}, "Content-Disposition": {"attachment"},
				"X-Content-Type-Options": {"nosniff"}, "Content-Security-Policy": {dataPolicy},
			})
		}
	}
}
