package node

import (
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/certs"
	"github.com/cambiumdb/cambium/distrib/client"
	"github.com/cambiumdb/cambium/engine"
)

// lockedBuffer collects the logs of several nodes.
type lockedBuffer struct {
	mu sync.Mutex // guards b
	b  bytes.Buffer
}

func (l *lockedBuffer) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.b.Write(p)
}

func (l *lockedBuffer) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.b.String()
}

// tlsCluster is a testCluster whose nodes use TLS, serve HTTP and log only warnings.
type tlsCluster struct {
	testCluster
	ca     certs.Options
	issued map[string]certs.Files // by the name of the node
	log    lockedBuffer
}

func newTLSCluster(t *testing.T, nodes int, adjust func(*Config)) *tlsCluster {
	c := &tlsCluster{ca: certs.Options{CADir: t.TempDir()}, issued: map[string]certs.Files{}}
	_, err := certs.CreateCA(c.ca)
	require.NoError(t, err)
	c.adjust = func(o *Config) {
		if _, ok := c.issued[o.Name]; !ok {
			c.issued[o.Name] = c.files(certs.CreateNode(c.ca, o.Name, []string{c.host}))
		}
		o.TLS, o.HTTP = c.issued[o.Name], c.host+":0"
		o.Logger = slog.New(slog.NewTextHandler(&c.log, &slog.HandlerOptions{Level: slog.LevelWarn}))
		if adjust != nil {
			adjust(o)
		}
	}
	c.init(t, nodes)
	return c
}

func (c *tlsCluster) files(p certs.Pair, err error) certs.Files {
	require.NoError(c.t, err)
	return certs.Files{CA: filepath.Join(c.ca.CADir, "ca.crt"), Cert: p.Cert, Key: p.Key}
}

// issue creates and loads another certificate of a client.
func (c *tlsCluster) issue(name string, access certs.Access) *certs.Security {
	o := c.ca
	o.OutDir = c.t.TempDir()
	s, err := certs.Load(c.files(certs.CreateClient(o, name, access)))
	require.NoError(c.t, err)
	return s
}

func (c *tlsCluster) connect(node string, as *certs.Security) *grpc.ClientConn {
	conn, err := grpc.NewClient(c.addrs[node], grpc.WithTransportCredentials(as.Client()))
	require.NoError(c.t, err)
	c.t.Cleanup(func() { _ = conn.Close() })
	return conn
}

// fetch requests a path from a node's HTTP server.
func (c *tlsCluster) fetch(node, path string, as *tls.Config) (code int, body string) {
	transport := &http.Transport{TLSClientConfig: as}
	defer transport.CloseIdleConnections()
	reply, err := (&http.Client{Transport: transport}).Get("https://" + c.nodes[node].HTTPAddr() + path)
	require.NoError(c.t, err)
	defer reply.Body.Close()
	b, err := io.ReadAll(reply.Body)
	require.NoError(c.t, err)
	return reply.StatusCode, string(b)
}

// callEmpty calls any method with an empty request, and returns the first result.
func callEmpty(ctx context.Context, conn *grpc.ClientConn, method string) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	s, err := conn.NewStream(ctx, &grpc.StreamDesc{ServerStreams: true}, method)
	if err != nil {
		return err
	}
	_ = s.SendMsg(&api.RevokedRequest{}) // RecvMsg reports a failure
	return s.RecvMsg(&api.RevokedRequest{})
}

func TestEveryMethodHasPermission(t *testing.T) {
	t.Parallel()
	c := newTestCluster(t, 1)
	served := map[string]bool{}
	for service, info := range c.nodes["n1"].grpc.GetServiceInfo() {
		for _, m := range info.Methods {
			served["/"+service+"/"+m.Name] = true
			require.Contains(t, permissions, "/"+service+"/"+m.Name, "add the method to the table in permissions.go")
		}
	}
	require.Len(t, permissions, len(served), "the table has a method that no node serves")
	require.ErrorContains(t, permissions["/cambium.v1.Cluster/New"].check(nil, "New"), "no role may use New")
}

func TestRoles(t *testing.T) {
	t.Parallel()
	c := newTLSCluster(t, 1, nil)
	ctx := t.Context()
	admin := c.issue("root", certs.Access{Role: certs.Admin})
	for _, name := range []string{"orders", "prices", "other"} {
		_, err := api.NewClusterClient(c.connect("n1", admin)).CreateNamespace(ctx, &api.Namespace{Name: name})
		require.NoError(t, err)
	}
	require.Regexp(t, `action requested" audit=/cambium.v1.Cluster/CreateNamespace caller="client root \(admin\)" from=127\S+ serial=`+
		admin.Identity().Serial+` request=.*orders.*\n(.*\n)*.*action succeeded" audit=/cambium.v1.Cluster/CreateNamespace`, c.log.String())

	all := []string{"", "orders", "prices", "other"}
	for _, role := range []struct {
		access      certs.Access
		read, write []string // namespaces
		monitors    bool
	}{
		{certs.Access{Role: certs.Admin}, all, all, true},
		{certs.Access{}, all, all, false},
		{certs.Access{Role: certs.ReadOnly}, all, nil, false},
		{certs.Access{Role: certs.Monitor}, nil, nil, true},
		{certs.Access{Namespaces: map[string]certs.Role{"orders": certs.ReadWrite, "prices": certs.ReadOnly}}, all[1:3], all[1:2], false},
	} {
		as := c.issue("app", role.access)
		conn, isAdmin := c.connect("n1", as), role.access.Role == certs.Admin
		for _, ns := range all {
			reads, writes := keyOperations(t, c, as, ns)
			for name, code := range reads {
				require.Equal(t, !slices.Contains(role.read, ns), code == codes.PermissionDenied, "%s: %s in %q: %s", as.Identity(), name, ns, code)
			}
			for name, code := range writes {
				require.Equal(t, !slices.Contains(role.write, ns), code == codes.PermissionDenied, "%s: %s in %q: %s", as.Identity(), name, ns, code)
			}
		}
		requireTopShowsOnly(t, conn, role.read, role.monitors)
		// List what is allowed, so that a new method is checked to be closed.
		open := []string{"Ring", "Status", "Where", "Top"}
		if role.monitors {
			open = append(open, "Hints", "Revoked", "Progress")
		}
		for method := range permissions {
			service, name := filepath.Split(method)
			if strings.HasPrefix(method, "/grpc.") || service == "/cambium.v1.KV/" {
				continue
			}
			between := service == "/cambium.v1.Membership/" || strings.HasPrefix(service, "/cambium.peer.v1.") || service == "/cambium.console.v1.Console/"
			if isAdmin && !between {
				continue // an empty request could change the cluster
			}
			require.Equal(t, !slices.Contains(open, name), status.Code(callEmpty(ctx, conn, method)) == codes.PermissionDenied, "%s: %s", as.Identity(), method)
		}
		for path, allowed := range map[string]bool{
			"/readyz":                        true,
			"/metrics":                       role.monitors,
			"/debug/pprof/cmdline":           isAdmin,
			"/readyz/../debug/pprof/cmdline": isAdmin,
		} {
			code, _ := c.fetch("n1", path, as.ClientTLS())
			require.Equal(t, !allowed, code == http.StatusForbidden, "%s: %s: %d", as.Identity(), path, code)
		}
	}
	require.Contains(t, c.log.String(), "audit=/debug/pprof/cmdline")

	stranger := &tls.Config{RootCAs: admin.ClientTLS().RootCAs}
	for path, want := range map[string]int{"/livez": 200, "/readyz": 200, "/v1/kv/k": 401, "/metrics": 403, "/debug/pprof/heap": 403} {
		code, body := c.fetch("n1", path, stranger)
		require.Equal(t, want, code, path)
		require.Equal(t, want == 200, body == "", path)
	}
}

func TestRedisNamespacesAreAudited(t *testing.T) {
	t.Parallel()
	c := newTLSCluster(t, 1, func(o *Config) { o.RESP = "127.0.0.1:0" })
	reader := c.issue("reports", certs.Access{Role: certs.ReadOnly})
	config := reader.ClientTLS()
	config.ServerName = c.host
	client := redis.NewClient(&redis.Options{Addr: c.nodes["n1"].RESPAddr(), DB: 7, TLSConfig: config, ReadTimeout: -1})
	defer client.Close()
	for range 2 {
		require.Equal(t, redis.Nil, client.Get(t.Context(), "k").Err())
	}
	require.Regexp(t, `action requested" audit=/cambium.v1.Cluster/CreateNamespace caller="client reports \(read-only\)" from=127\S+ serial=`+
		reader.Identity().Serial+` request=.*redis-db7.*\n(.*\n)*.*action succeeded" audit=`, c.log.String())
	require.Equal(t, 2, strings.Count(c.log.String(), "audit="))
}

// keyQuotingStore reports a failed write whose error quotes a key.
type keyQuotingStore struct{ store }

func (keyQuotingStore) Stats() (engine.Metrics, *writeFailure) {
	return engine.Metrics{}, &writeFailure{at: time.Now(), err: errors.New("cannot write secret-key")}
}

func TestOnlyAdminSeesKeysInProblems(t *testing.T) {
	t.Parallel()
	c := newTLSCluster(t, 1, func(o *Config) {
		open := o.hooks.openStore
		o.hooks.openStore = func(dir string) (store, error) {
			s, err := open(dir)
			return keyQuotingStore{s}, err
		}
	})
	for _, access := range []certs.Access{{Role: certs.Monitor}, {Role: certs.Admin}, {Namespaces: map[string]certs.Role{"orders": certs.ReadWrite}}} {
		as := c.issue("app", access)
		s, err := api.NewClusterClient(c.connect("n1", as)).Status(t.Context(), &api.StatusRequest{})
		require.NoError(t, err)
		_, console := c.fetch("n1", "/console/api/status", as.ClientTLS())
		_, probe := c.fetch("n1", "/readyz", as.ClientTLS())
		for _, text := range []string{s.String(), console, probe} {
			require.Contains(t, text, "store_failing")
			require.Equal(t, access.Role == certs.Admin, strings.Contains(text, "secret-key"), "%s: %s", as.Identity(), text)
		}
	}
}

// requireTopShowsOnly checks that Top names only the keys of the readable namespaces, and shows the
// others only to a monitor.
func requireTopShowsOnly(t *testing.T, conn grpc.ClientConnInterface, readable []string, monitors bool) {
	top := api.NewHotKeysClient(conn)
	r, err := top.Top(t.Context(), &api.TopRequest{})
	require.NoError(t, err)
	for _, k := range slices.Concat(r.Reads, r.Writes) {
		require.Equal(t, slices.Contains(readable, k.Namespace), len(k.Key) > 0, "%v", k)
		require.True(t, monitors || len(k.Key) > 0, "%v", k)
	}
	_, err = top.Top(t.Context(), &api.TopRequest{Namespace: "other"})
	require.Equal(t, !monitors && !slices.Contains(readable, "other"), status.Code(err) == codes.PermissionDenied)
}

// keyOperations tries every way to read and to write a namespace, and returns the status codes.
func keyOperations(t *testing.T, c *tlsCluster, as *certs.Security, ns string) (reads, writes map[string]codes.Code) {
	ctx, kv, key := t.Context(), api.NewKVClient(c.connect("n1", as)), []byte("k")
	get, put := &api.GetRequest{Namespace: ns, Key: key}, &api.PutRequest{Namespace: ns, Key: key}
	code := func(_ any, err error) codes.Code { return status.Code(err) }
	first := func(r interface{ GetResults() []*api.SessionResponse }, err error) codes.Code {
		require.NoError(t, err)
		return codes.Code(r.GetResults()[0].GetFailure().GetCode())
	}
	session, err := client.Open(ctx, client.Options{Endpoints: []string{c.addrs["n1"]}, Credentials: as.Client(), Namespace: ns, Timeout: time.Minute})
	require.NoError(t, err)
	defer session.Close()
	inSession := func(_ any, err error) codes.Code {
		if err == nil {
			return codes.OK
		}
		var e *client.Error
		require.ErrorAs(t, err, &e)
		require.Equal(t, client.Failed, e.Outcome)
		if e.Is(client.ErrPermissionDenied) {
			return codes.PermissionDenied
		}
		return codes.Unknown
	}
	read := []*api.TxnItem{{Key: []byte("a")}, {Key: []byte("b")}}
	write := []*api.TxnItem{read[0], {Key: []byte("b"), Write: &api.TxnItem_Delete{Delete: true}}}
	reads = map[string]codes.Code{
		"read txn":         code(kv.Txn(ctx, &api.TxnRequest{Namespace: ns, Items: read})),
		"session read txn": inSession(session.Txn(ctx, []client.TxnItem{{Key: key}}, client.TxnOptions{})),
		"get":              code(kv.Get(ctx, get)),
		"batch get":        first(kv.BatchGet(ctx, &api.BatchGetRequest{Gets: []*api.GetRequest{get}})),
		"session get":      inSession(session.Get(ctx, key, client.GetOptions{})),
		"scan":             inSession(nil, session.Scan(ctx, client.ScanOptions{}, func(*client.Item) error { return nil })),
		"watch":            watchCode(t, kv, &api.WatchRequest{Id: 1, Namespace: ns, Key: key, Tag: 1}),
	}
	writes = map[string]codes.Code{
		"put":    code(kv.Put(ctx, put)),
		"delete": code(kv.Delete(ctx, &api.DeleteRequest{Namespace: ns, Key: key})),
		"swap": code(kv.CompareAndSwap(ctx, &api.CompareAndSwapRequest{
			Namespace: ns,
			Key:       []byte("lock"),
			Expect:    &api.CompareAndSwapRequest_ExpectAbsent{ExpectAbsent: true},
		})),
		"status":      code(kv.OpStatus(ctx, &api.OpStatusRequest{Namespace: ns, Key: key, OpId: []byte("0123456789abcdef"), Since: 1})),
		"reserve":     code(kv.Reserve(ctx, &api.ReserveRequest{Namespace: ns, Key: key, Delete: true})),
		"batch put":   first(kv.BatchPut(ctx, &api.BatchPutRequest{Puts: []*api.PutRequest{put}})),
		"session put": inSession(session.Put(ctx, key, key, client.PutOptions{})),

		"txn":         code(kv.Txn(ctx, &api.TxnRequest{Namespace: ns, Items: write})),
		"keep keys":   code(kv.Txn(ctx, &api.TxnRequest{Namespace: ns, Items: read, KeepKeys: true})),
		"turn":        code(kv.Txn(ctx, &api.TxnRequest{Namespace: ns, Items: read, Turn: 1})),
		"txn status":  code(kv.TxnStatus(ctx, &api.TxnRequest{Namespace: ns, Items: write, OpId: []byte("0123456789abcdef"), Since: 1})),
		"session txn": inSession(session.Txn(ctx, []client.TxnItem{{Key: key, Value: key}}, client.TxnOptions{})),
	}
	return reads, writes
}

// watchCode returns the status code with which a wait ends.
func watchCode(t *testing.T, kv api.KVClient, q *api.WatchRequest) codes.Code {
	stream, err := kv.Watch(t.Context())
	require.NoError(t, err)
	require.NoError(t, stream.Send(q))
	require.NoError(t, stream.CloseSend())
	for {
		r, err := stream.Recv()
		require.NoError(t, err)
		if r.Id == q.Id {
			return codes.Code(r.GetFailure().GetCode())
		}
	}
}

// A revocation closes no connection that has presented only a token, so the wait itself must end.
func TestRevocationEndsWatch(t *testing.T) {
	t.Parallel()
	c := newTLSCluster(t, 1, nil)
	ended := make(chan *api.Failure, 1)
	ctx := certs.WithPeer(t.Context(), c.issue("app", certs.Access{}).Identity())
	stop := c.nodes["n1"].server.Service.StartWatch(ctx, &api.WatchRequest{Key: []byte("k")}, func(f *api.Failure) { ended <- f })
	defer stop()
	admin := c.connect("n1", c.issue("root", certs.Access{Role: certs.Admin}))
	require.Empty(t, ended)
	_, err := api.NewAccessClient(admin).Revoke(t.Context(), &api.Revocation{Client: "app"})
	require.NoError(t, err)
	require.Contains(t, (<-ended).GetMessage(), "revoked")
}

func TestRevocation(t *testing.T) {
	t.Parallel()
	c := newTLSCluster(t, 2, nil)
	ctx := t.Context()
	admin := c.issue("root", certs.Access{Role: certs.Admin})
	access := api.NewAccessClient(c.connect("n1", admin))
	stolen, renewed, banned := c.issue("app", certs.Access{Role: certs.Admin}), c.issue("app", certs.Access{}), c.issue("old", certs.Access{})
	open := func(as *certs.Security) api.KV_SessionClient {
		s, err := api.NewKVClient(c.connect("n2", as)).Session(ctx)
		require.NoError(t, err)
		_, err = s.Header()
		require.NoError(t, err)
		return s
	}
	stolenSession, renewedSession := open(stolen), open(renewed)

	_, err := access.Revoke(ctx, &api.Revocation{Client: "root"})
	require.ErrorContains(t, err, "cannot revoke its own certificate")
	for _, q := range []*api.Revocation{{Serial: "00" + strings.ToUpper(stolen.Identity().Serial)}, {Client: "old"}, {Client: "old"}} {
		_, err := access.Revoke(ctx, q)
		require.NoError(t, err)
	}
	_, err = stolenSession.Recv()
	require.Equal(t, codes.Unavailable, status.Code(err), "an idle stream on another node must end")
	require.NoError(t, renewedSession.Send(&api.SessionRequest{}))
	_, err = renewedSession.Recv()
	require.NoError(t, err)
	list, err := access.Revoked(ctx, &api.RevokedRequest{})
	require.NoError(t, err)
	require.Len(t, list.Revocations, 2)

	refuses := func(node string) {
		for _, as := range []*certs.Security{stolen, banned} {
			c.eventually("the certificate is refused", func() bool {
				return status.Code(callEmpty(ctx, c.connect(node, as), api.Cluster_Ring_FullMethodName)) == codes.Unauthenticated
			})
		}
		code, body := c.fetch(node, "/metrics", stolen.ClientTLS())
		require.Equal(t, http.StatusForbidden, code)
		require.Contains(t, body, "is revoked")
		require.NoError(t, callEmpty(ctx, c.connect(node, renewed), api.Cluster_Ring_FullMethodName))
	}
	refuses("n1")
	refuses("n2")

	// The node remembers the list by itself, without etcd, its peers or its cached topology.
	c.stop("n2")
	c.stop("n1")
	cfg, err := c.config("n2").resolve()
	require.NoError(t, err)
	restarted := &Node{cfg: cfg}
	require.NoError(t, restarted.loadRevocations(ctx))
	require.Error(t, cfg.security.CheckRevoked(stolen.Identity()))
	require.Error(t, cfg.security.CheckRevoked(banned.Identity()))
}

func TestRevokedNodeIsCutOff(t *testing.T) {
	t.Parallel()
	c := newTLSCluster(t, 2, nil)
	admin := c.connect("n1", c.issue("root", certs.Access{Role: certs.Admin}))
	putAll := func() bool {
		_, err := api.NewKVClient(admin).Put(t.Context(), &api.PutRequest{Key: []byte("k"), Level: &api.Level{Consistency: api.Consistency_ALL, Strict: true}})
		return err == nil
	}
	c.eventually("both nodes store a put", putAll)
	_, serial, err := network{c.nodes["n1"]}.Hello(t.Context(), c.addrs["n2"], &api.HelloRequest{})
	require.NoError(t, err)
	require.Equal(t, c.nodes["n2"].serial(), serial)
	_, err = api.NewAccessClient(admin).Revoke(t.Context(), &api.Revocation{Serial: c.nodes["n1"].serial()})
	require.ErrorContains(t, err, "etcd would lose its quorum", "n1 has the only member")
	r, err := api.NewAccessClient(admin).Revoke(t.Context(), &api.Revocation{Serial: c.nodes["n2"].cfg.security.Identity().Serial})
	require.NoError(t, err)
	c.eventually("n1 sends nothing to n2", func() bool { return !putAll() })
	require.Equal(t, r.Revocation.Serial, c.nodes["n1"].view().Topology.Revoked[0].Serial)
	err = callEmpty(t.Context(), c.connect("n1", c.nodes["n2"].cfg.security), api.Membership_Hello_FullMethodName)
	require.Equal(t, codes.Unauthenticated, status.Code(err))
	c.eventually("n2 reports that it cannot serve", func() bool { return !c.nodes["n2"].serves() })
	require.ErrorContains(t, c.nodes["n2"].Ready(), "certificate_revoked")
	err = callEmpty(t.Context(), c.connect("n2", c.issue("app", certs.Access{})), api.Cluster_Ring_FullMethodName)
	require.ErrorContains(t, err, "the certificate of node n2 is revoked")
	c.eventually("n1 has a new gossip key", func() bool { return c.nodes["n1"].view().Topology.GossipKey != nil })
	require.Nil(t, c.nodes["n2"].view().Topology.GossipKey)
}

// TestRevokedNodeServesNoData has a single node, which needs no peer for any operation.
func TestRevokedNodeServesNoData(t *testing.T) {
	t.Parallel()
	c := newTLSCluster(t, 1, nil)
	n, key, ended := c.nodes["n1"], []byte("k"), make(chan *api.Failure, 1)
	kv := n.server.Service // as used by open sessions and Redis connections
	stop := kv.StartWatch(t.Context(), &api.WatchRequest{Key: key}, func(f *api.Failure) { ended <- f })
	defer stop()
	n.cfg.security.Revoke(certs.Revocation{Serial: n.serial()})

	const refusal = "the certificate of node n1 is revoked"
	_, err := kv.Get(t.Context(), &api.GetRequest{Key: key})
	require.ErrorContains(t, err, refusal)
	_, err = kv.Put(t.Context(), &api.PutRequest{Key: key})
	require.ErrorContains(t, err, refusal)
	for _, path := range []string{"/v1/kv/k", "/console/api/key"} {
		code, body := c.fetch("n1", path, c.issue("app", certs.Access{}).ClientTLS())
		require.Equal(t, http.StatusServiceUnavailable, code)
		require.Contains(t, body, refusal)
	}
	require.Contains(t, (<-ended).GetMessage(), refusal)
}

func TestBlockedRotationIsReported(t *testing.T) {
	t.Parallel()
	c := newTLSCluster(t, 3, nil)
	n1, access := c.nodes["n1"], api.NewAccessClient(c.connect("n1", c.issue("root", certs.Access{Role: certs.Admin})))
	c.eventually("all nodes vote", func() bool { return len(n1.view().Topology.EtcdVoters()) == 3 })
	c.stop("n3")
	c.eventually("a certificate is revoked", func() bool {
		_, err := access.Revoke(t.Context(), &api.Revocation{Serial: "abc"})
		return err == nil
	})
	reported := func() bool { return strings.Contains(fmt.Sprint(n1.ownProblems()), "gossip key is waiting for n3") }
	c.eventually("n1 reports the wait", reported)
	require.Nil(t, n1.view().Topology.GossipKey)
	c.start("n3")
	c.eventually("the key is rotated", func() bool { return n1.view().Topology.GossipKey != nil && !reported() })
}

func TestConnectionLimit(t *testing.T) {
	t.Parallel()
	c := newTLSCluster(t, 1, func(o *Config) { o.MaxConnections = 1 })
	root := c.issue("root", certs.Access{Role: certs.Admin})
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	session, err := api.NewKVClient(c.connect("n1", root)).Session(ctx)
	require.NoError(t, err)
	_, err = session.Header()
	require.NoError(t, err)

	late := api.NewKVClient(c.connect("n1", root))
	get := func() error {
		_, err := late.Get(t.Context(), &api.GetRequest{Key: []byte("k")})
		return err
	}
	require.Equal(t, codes.ResourceExhausted, status.Code(get()))
	require.NoError(t, callEmpty(t.Context(), c.connect("n1", root), api.Cluster_Status_FullMethodName))
	cancel()
	c.eventually("the idle connection makes room", func() bool { return get() == nil })
}

func TestFileModes(t *testing.T) {
	t.Parallel()
	c := newTLSCluster(t, 1, func(o *Config) { o.hooks.openStore, o.Memory = nil, minMemory })
	admin := c.connect("n1", c.issue("root", certs.Access{Role: certs.Admin}))
	_, err := api.NewAccessClient(admin).Revoke(t.Context(), &api.Revocation{Client: "old"})
	require.NoError(t, err)
	_, err = api.NewKVClient(admin).Put(t.Context(), &api.PutRequest{Key: []byte("k"), Value: make([]byte, 1<<20)})
	require.NoError(t, err)
	c.stop("n1")
	var names []string
	require.NoError(t, filepath.WalkDir(filepath.Join(c.dir, "n1"), func(path string, _ fs.DirEntry, err error) error {
		require.NoError(t, err)
		info, err := os.Stat(path)
		require.NoError(t, err)
		require.Zero(t, info.Mode().Perm()&0o077, "%s has mode %s", path, info.Mode())
		names = append(names, info.Name())
		return nil
	}))
	require.Subset(t, names, []string{"CURRENT", "topology", "revoked", "db"})
}
