package backup

import (
	"context"
	"fmt"
	"maps"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/client"
	"github.com/cambiumdb/cambium/distrib/node"
	"github.com/cambiumdb/cambium/internal/tool/freeport"
)

const waitTimeout, pollInterval = 3 * time.Minute, 50 * time.Millisecond

// testCluster is a cluster whose nodes run in this process.
type testCluster struct {
	t      *testing.T
	nodes  map[string]*node.Node
	dir    string            // has a directory for each node
	listen map[string]string // the addresses, which survive a restart
}

// newTestCluster starts the nodes n1 to nN, and waits until each sees all of them as serving.
func newTestCluster(t *testing.T, n int) *testCluster {
	c := &testCluster{t, map[string]*node.Node{}, t.TempDir(), map[string]string{}}
	for i := range n {
		c.start(fmt.Sprint("n", i+1))
	}
	c.awaitMembers()
	return c
}

// awaitMembers waits until each running node sees all of them as serving members.
func (c *testCluster) awaitMembers() {
	for name := range c.nodes {
		c.waitFor(func() bool {
			return len(c.status(name).Ring.Members) == len(c.nodes) && !slices.ContainsFunc(c.problems(name), func(kind string) bool {
				return kind == "rebuilding" || kind == "node_down" || kind == "not_serving"
			})
		})
	}
}

func (c *testCluster) addrs() (list []string) {
	for _, n := range c.nodes {
		list = append(list, n.Addr())
	}
	return list
}

func (c *testCluster) start(name string) {
	if c.listen[name] == "" {
		addrs, err := freeport.Find("127.0.0.1", 1)
		require.NoError(c.t, err)
		c.listen[name] = addrs[0]
	}
	cfg := node.Config{Name: name, Dir: filepath.Join(c.dir, name), Listen: c.listen[name], Join: c.addrs(), Memory: 64 << 20}
	if len(c.nodes) == 0 {
		cfg.BootstrapExpect = 1
	}
	ctx, cancel := context.WithTimeout(c.t.Context(), waitTimeout)
	defer cancel()
	n, err := node.Start(ctx, cfg)
	require.NoError(c.t, err)
	c.nodes[name] = n
	c.t.Cleanup(func() { c.stop(name) })
}

func (c *testCluster) stop(name string) {
	ctx, cancel := context.WithTimeout(context.Background(), waitTimeout)
	defer cancel()
	if n := c.nodes[name]; n != nil {
		delete(c.nodes, name)
		require.NoError(c.t, n.Close(ctx))
	}
}

func (c *testCluster) waitFor(condition func() bool) {
	c.t.Helper()
	require.Eventually(c.t, condition, waitTimeout, pollInterval)
}

// client returns a client for a namespace, which may be empty.
func (c *testCluster) client(namespace string) *client.Client {
	kv, err := client.Open(c.t.Context(), client.Options{Endpoints: c.addrs(), Namespace: namespace, Timeout: patient.Timeout})
	require.NoError(c.t, err)
	c.t.Cleanup(kv.Close)
	return kv
}

func (c *testCluster) conn(name string) *grpc.ClientConn {
	conn, err := grpc.NewClient(c.nodes[name].Addr(), grpc.WithTransportCredentials(insecure.NewCredentials()))
	require.NoError(c.t, err)
	c.t.Cleanup(func() { _ = conn.Close() })
	return conn
}

func (c *testCluster) status(name string) *api.StatusResponse {
	conn := c.conn(name)
	defer conn.Close()
	s, err := api.NewClusterClient(conn).Status(c.t.Context(), &api.StatusRequest{})
	require.NoError(c.t, err)
	return s
}

// problems returns the kinds of the problems that a node reports.
func (c *testCluster) problems(name string) (kinds []string) {
	for _, p := range c.status(name).Problems {
		kinds = append(kinds, p.Kind)
	}
	return kinds
}

func (c *testCluster) createNamespace(name, resolver string) {
	_, err := api.NewClusterClient(c.conn("n1")).CreateNamespace(c.t.Context(), &api.Namespace{Name: name, Resolver: resolver})
	require.NoError(c.t, err)
}

func (c *testCluster) dropNamespace(name string) {
	_, err := api.NewClusterClient(c.conn("n1")).DropNamespace(c.t.Context(), &api.DropNamespaceRequest{Name: name})
	require.NoError(c.t, err)
}

// resolvers returns the resolvers of the namespaces, by name.
func (c *testCluster) resolvers() map[string]string {
	all := map[string]string{}
	for _, n := range c.status("n1").Ring.Namespaces {
		all[n.Name] = n.Resolver
	}
	return all
}

// fill writes keys to a namespace. Each has its own name as its value.
func (c *testCluster) fill(namespace string, keys ...string) {
	var writes []client.Write
	for _, key := range keys {
		writes = append(writes, client.Write{Key: []byte(key), Value: []byte(key)})
	}
	for _, r := range c.client(namespace).BatchPut(c.t.Context(), writes) {
		require.NoError(c.t, r.Err)
	}
}

// keys returns the keys of a namespace, sorted.
func (c *testCluster) keys(namespace string) []string {
	return slices.Sorted(maps.Keys(c.dump(namespace)))
}

// hookedCluster calls before with the request of each call, which fails if before does.
type hookedCluster struct {
	Cluster
	before func(request any) error
}

func (h hookedCluster) ConnTo(node string) (grpc.ClientConnInterface, error) {
	conn, err := h.Cluster.ConnTo(node)
	return hookedConn{conn, h.before}, err
}

type hookedConn struct {
	grpc.ClientConnInterface
	before func(request any) error
}

func (h hookedConn) Invoke(ctx context.Context, method string, request, reply any, opts ...grpc.CallOption) error {
	if err := h.before(request); err != nil {
		return err
	}
	return h.ClientConnInterface.Invoke(ctx, method, request, reply, opts...)
}

// put writes through the named node, with the context of an earlier get if that is not nil.
func (c *testCluster) put(name, key, value string, after *api.GetResponse) {
	_, err := api.NewKVClient(c.conn(name)).Put(c.t.Context(), &api.PutRequest{Key: []byte(key), Value: []byte(value), Context: after.GetContext()})
	require.NoError(c.t, err)
}

func (c *testCluster) get(name, key string) *api.GetResponse {
	r, err := api.NewKVClient(c.conn(name)).Get(c.t.Context(), &api.GetRequest{Key: []byte(key)})
	require.NoError(c.t, err)
	return r
}

func (c *testCluster) values(name, key string) (list []string) {
	for _, s := range c.get(name, key).Siblings {
		list = append(list, string(s.Value))
	}
	return list
}
