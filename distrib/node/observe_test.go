package node

import (
	"fmt"
	"io"
	"net/http"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/certs"
)

// TestTLS checks that a node with certificates accepts only clients of its CA, and serves health
// checks and metrics over HTTPS.
func TestTLS(t *testing.T) {
	t.Parallel()
	ca := certs.Options{CADir: t.TempDir()}
	pair, err := certs.CreateCA(ca)
	require.NoError(t, err)
	load := func(p certs.Pair, err error) *certs.Security {
		require.NoError(t, err)
		s, err := certs.Load(certs.Files{CA: pair.Cert, Cert: p.Cert, Key: p.Key})
		require.NoError(t, err)
		return s
	}
	c := newTestCluster(t, 0)
	for _, name := range []string{"n1", "n2"} {
		o := c.config(name)
		o.HTTP = c.host + ":0"
		p, err := certs.CreateNode(ca, name, []string{c.host})
		require.NoError(t, err)
		o.TLS = certs.Files{CA: pair.Cert, Cert: p.Cert, Key: p.Key}
		n, err := c.tryStart(o)
		require.NoError(t, err)
		c.nodes[name], c.addrs[name] = n, n.Addr()
	}
	n1, app := c.nodes["n1"], load(certs.CreateClient(ca, "app", certs.Access{Role: certs.Admin}))

	conn, err := grpc.NewClient(n1.Addr(), grpc.WithTransportCredentials(app.Client()))
	require.NoError(t, err)
	defer conn.Close()
	c.eventually("a put succeeds", func() bool {
		_, err := api.NewKVClient(conn).Put(t.Context(),
			&api.PutRequest{Key: []byte("k"), Value: []byte("v"), Level: &api.Level{Consistency: api.Consistency_ALL}})
		return err == nil
	})
	_, err = api.NewMembershipClient(conn).Hello(t.Context(), &api.HelloRequest{})
	require.Equal(t, codes.PermissionDenied, status.Code(err))

	transport := &http.Transport{TLSClientConfig: app.ClientTLS()}
	defer transport.CloseIdleConnections()
	get := func(path string) (int, string) {
		reply, err := (&http.Client{Transport: transport}).Get("https://" + n1.HTTPAddr() + path)
		require.NoError(t, err)
		defer reply.Body.Close()
		b, err := io.ReadAll(reply.Body)
		require.NoError(t, err)
		return reply.StatusCode, string(b)
	}
	code, body := get("/readyz")
	require.Equal(t, 200, code)
	require.Equal(t, "ok\n", body)
	c.eventually("both nodes are up", func() bool {
		_, body = get("/metrics")
		return strings.Contains(body, "\ncambium_members{state=\"up\"} 2\n")
	})
	for _, want := range []string{
		`cambium_operation_duration_seconds_count{consistency="all",operation="put",outcome="ok"} 1`,
		"cambium_certificate_expiry_timestamp_seconds ", "cambium_dirty_slots ", "cambium_store_bytes 1\n", "cambium_peer_requests_rejected_total 0\n",
	} {
		require.Contains(t, body, "\n"+want)
	}
	n1.ready.Store(false)
	code, _ = get("/readyz")
	require.Equal(t, 503, code)
	n1.ready.Store(true)

	foreignCA := certs.Options{CADir: t.TempDir()}
	pair, err = certs.CreateCA(foreignCA)
	require.NoError(t, err)
	foreignConn, err := grpc.NewClient(n1.Addr(), grpc.WithTransportCredentials(load(certs.CreateClient(foreignCA, "app", certs.Access{})).Client()))
	require.NoError(t, err)
	defer foreignConn.Close()
	_, err = api.NewKVClient(foreignConn).Get(t.Context(), &api.GetRequest{Key: []byte("k")})
	require.Equal(t, codes.Unavailable, status.Code(err))
	require.ErrorContains(t, err, "both sides use the same cluster's ca.crt")
}

func TestExpiringCAIsReported(t *testing.T) {
	t.Parallel()
	c := newTLSCluster(t, 1, nil)
	old, err := certs.CreateCA(certs.Options{CADir: t.TempDir(), Now: func() time.Time { return time.Now().Add(24*time.Hour - certs.DefaultCAValidity) }})
	require.NoError(t, err)
	var both []byte
	for _, file := range []string{c.issued["n1"].CA, old.Cert} {
		b, err := os.ReadFile(file)
		require.NoError(t, err)
		both = append(both, b...)
	}
	require.NoError(t, os.WriteFile(c.issued["n1"].CA, both, 0o600))
	c.eventually("the node warns", func() bool { return strings.Contains(fmt.Sprint(c.nodes["n1"].ownProblems()), "the ca certificate") })
}

func TestMetricsPort(t *testing.T) {
	t.Parallel()
	adjust := func(o *Config) { o.Metrics = o.Listen }
	plaintext := &testCluster{adjust: adjust}
	plaintext.init(t, 1)
	plaintext.put("n1", "k", "v", nil)
	anonymous := &http.Client{Transport: &http.Transport{DisableKeepAlives: true}}
	for _, n := range []*Node{plaintext.nodes["n1"], newTLSCluster(t, 1, adjust).nodes["n1"]} {
		get := func(path string, want int) string {
			reply, err := anonymous.Get("http://" + n.MetricsAddr() + path)
			require.NoError(t, err)
			defer reply.Body.Close()
			require.Equal(t, want, reply.StatusCode, path)
			b, err := io.ReadAll(reply.Body)
			require.NoError(t, err)
			return string(b)
		}
		require.Contains(t, get("/metrics", 200), "\ncambium_ready 1\n")
		require.Empty(t, get("/readyz", 200))
		for _, path := range []string{"/", "/console/", "/v1/kv/k", "/debug/pprof/heap", "/metrics/../debug/pprof/heap"} {
			get(path, 404)
		}
		n.ready.Store(false)
		require.Empty(t, get("/readyz", 503))
		get("/livez", 200)
	}
}

func TestAdvertisedAddr(t *testing.T) {
	for _, c := range [][3]string{
		{"127.0.0.1:1", "10.0.0.1:7800", "127.0.0.1:1"},
		{"0.0.0.0:1", "10.0.0.1:7800", "10.0.0.1:1"},
		{"[::]:1", "db1:7800", "db1:1"},
	} {
		require.Equal(t, c[2], (&Config{Advertise: c[1]}).advertised(t.Context(), c[0]))
	}
}
