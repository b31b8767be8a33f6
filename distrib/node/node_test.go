package node

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/storetest"
	"github.com/cambiumdb/cambium/distrib/node/internal/local/recovery"
	"github.com/cambiumdb/cambium/distrib/node/internal/monitor/health"
	"github.com/cambiumdb/cambium/distrib/node/internal/peers/meta"
	"github.com/cambiumdb/cambium/distrib/node/internal/upkeep/topology"
	"github.com/cambiumdb/cambium/engine"
	"github.com/cambiumdb/cambium/internal/testing/testenv"
)

func TestMain(m *testing.M) { testenv.ClusterMain(m) }

// disks maps directories to in-memory stores. The mapping is a file in the directory, so it follows
// the directory when that is moved, copied or removed.
type disks struct {
	mu     sync.Mutex // guards stores
	stores []*storetest.Mem
	left   *atomic.Int64 // memStore.left for the stores that are opened from now on
}

type memStore struct {
	*storetest.Mem
	// left is the number of writes that succeed before a simulated power failure. If it is nil, all
	// writes succeed.
	left *atomic.Int64
}

func (memStore) Close() error              { return nil }
func (memStore) DiskBytes() int64          { return 1 }
func (memStore) WriteDelay() time.Duration { return 0 }

func (memStore) Stats() (engine.Metrics, *writeFailure) {
	return engine.Metrics{Space: engine.SpaceMetrics{Disk: 1}}, nil
}

func (m memStore) Apply(ops []core.Op, sync core.Sync) error {
	if m.left != nil && m.left.Add(-1) < 0 {
		return errors.New("simulated power failure")
	}
	return m.Mem.Apply(ops, sync)
}

func (d *disks) open(dir string) (store, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, err
	}
	path := filepath.Join(dir, "number")
	if b, err := os.ReadFile(path); err == nil {
		i, err := strconv.Atoi(string(b))
		return memStore{d.stores[i], d.left}, err
	}
	d.stores = append(d.stores, storetest.NewMem())
	return memStore{d.stores[len(d.stores)-1], d.left}, os.WriteFile(path, strconv.AppendInt(nil, int64(len(d.stores)-1), 10), 0o600)
}

func copyOf(t *testing.T, s *storetest.Mem) *storetest.Mem {
	saved := storetest.NewMem()
	require.NoError(t, s.Scan(nil, nil, func(k, v []byte) error {
		return saved.Apply([]core.Op{{Key: append([]byte{}, k...), Value: append([]byte{}, v...)}}, core.SyncNow)
	}))
	return saved
}

// testCluster is a cluster whose nodes run in this process.
type testCluster struct {
	t      *testing.T
	dir    string
	host   string // listen host of all nodes
	disks  disks
	nodes  map[string]*Node
	addrs  map[string]string
	etcd   []string      // endpoints of an external etcd
	adjust func(*Config) // if not nil, applied to the Config of each node that starts
}

var clusters atomic.Int32

// freshHost returns a loopback address that no other test cluster uses, so that the port of a
// stopped node stays free. Only Linux routes all of 127.0.0.0/8.
func freshHost() string {
	if runtime.GOOS != "linux" {
		return "127.0.0.1"
	}
	n := clusters.Add(1)
	return fmt.Sprintf("127.0.%d.%d", n/200, 2+n%200)
}

func newTestCluster(t *testing.T, n int) *testCluster {
	c := &testCluster{}
	c.init(t, n)
	return c
}

func (c *testCluster) init(t *testing.T, n int) {
	c.t, c.dir, c.host, c.nodes, c.addrs = t, t.TempDir(), freshHost(), map[string]*Node{}, map[string]string{}
	t.Cleanup(func() {
		for name := range c.nodes {
			c.stop(name)
		}
	})
	for i := range n {
		c.start(fmt.Sprintf("n%d", i+1))
	}
	c.eventually("all nodes are rebuilt and have joined", func() bool {
		for _, n := range c.nodes {
			if !n.server.Recovery.State().HasRecords() || topology.WillAutoJoin(n.view().Topology, n.server.Self().ID) {
				return false
			}
		}
		return true
	})
}

func (c *testCluster) config(name string) Config {
	o := Config{
		Name: name, Dir: filepath.Join(c.dir, name), Listen: c.host + ":0", Etcd: c.etcd, BootstrapWait: -1, allowFaults: true,
		hooks: testHooks{openStore: c.disks.open, etcdGrowthTimeout: time.Minute},
	}
	if testing.Verbose() {
		o.Logger = slog.New(slog.NewTextHandler(os.Stderr, nil)).With("at", name)
	}
	if addr, ok := c.addrs[name]; ok {
		o.Listen = addr
	}
	for other, addr := range c.addrs {
		if other != name {
			o.Join = append(o.Join, addr)
		}
	}
	if len(o.Join) == 0 {
		o.BootstrapExpect = 1
	}
	if c.adjust != nil {
		c.adjust(&o)
	}
	return o
}

func (c *testCluster) start(name string) *Node {
	c.t.Helper()
	n, err := c.tryStart(c.config(name))
	require.NoError(c.t, err)
	c.nodes[name], c.addrs[name] = n, n.Addr()
	return n
}

// startAll starts three nodes concurrently.
func (c *testCluster) startAll() {
	c.t.Helper()
	var started sync.WaitGroup
	nodes := make([]*Node, 3)
	for i := range nodes {
		started.Go(func() { nodes[i], _ = c.tryStart(c.config(fmt.Sprintf("n%d", i+1))) })
	}
	started.Wait()
	for i, n := range nodes {
		require.NotNil(c.t, n)
		c.nodes[fmt.Sprintf("n%d", i+1)] = n
	}
}

func (c *testCluster) tryStart(o Config) (*Node, error) {
	ctx, cancel := context.WithTimeout(c.t.Context(), time.Minute)
	defer cancel()
	return Start(ctx, o)
}

func (c *testCluster) stop(name string) {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	require.NoError(c.t, c.nodes[name].Close(ctx))
	delete(c.nodes, name)
}

// crash stops a node without draining it or notifying its peers.
func (c *testCluster) crash(name string) {
	n := c.nodes[name]
	n.ready.Store(false)
	require.NoError(c.t, n.close())
	delete(c.nodes, name)
}

func (c *testCluster) dial(addr string) *grpc.ClientConn {
	conn, err := grpc.NewClient(addr, grpc.WithTransportCredentials(insecure.NewCredentials()))
	require.NoError(c.t, err)
	c.t.Cleanup(func() { _ = conn.Close() })
	return conn
}

func (c *testCluster) kv(name string) api.KVClient {
	return api.NewKVClient(c.dial(c.nodes[name].Addr()))
}

func (c *testCluster) put(name, key, value string, of *api.GetResponse) *api.PutResponse {
	c.t.Helper()
	r, err := c.kv(name).Put(c.t.Context(), &api.PutRequest{Key: []byte(key), Value: []byte(value), Context: of.GetContext()})
	require.NoError(c.t, err)
	return r
}

func (c *testCluster) get(name, key string) *api.GetResponse {
	c.t.Helper()
	r, err := c.kv(name).Get(c.t.Context(), &api.GetRequest{Key: []byte(key)})
	require.NoError(c.t, err)
	return r
}

func (c *testCluster) values(name, key string) (list []string) {
	for _, s := range c.get(name, key).Siblings {
		list = append(list, string(s.Value))
	}
	return list
}

// holds reports whether a node's own replica has the value.
func (c *testCluster) holds(name, key, value string) bool {
	record, err := c.nodes[name].server.Data.Read([]byte(key))
	require.NoError(c.t, err)
	for _, s := range record {
		if string(s.Value.Data) == value {
			return true
		}
	}
	return false
}

func (c *testCluster) eventually(condition string, f func() bool) {
	c.t.Helper()
	require.Eventually(c.t, f, 2*time.Minute, 20*time.Millisecond, condition) // allows for a busy machine
}

// awaitGossip waits until every running node sees all members as up.
func (c *testCluster) awaitGossip() {
	c.t.Helper()
	for name, n := range c.nodes {
		c.eventually(name+" sees all nodes as up", func() bool {
			return !slices.ContainsFunc(n.clusterState().Nodes, func(m health.Node) bool { return m.Liveness != core.Up })
		})
	}
}

// TestCluster runs three nodes and crashes one. The others must store hints for it and deliver them
// when it returns.
func TestCluster(t *testing.T) {
	t.Parallel()
	c := &testCluster{adjust: func(o *Config) { o.hooks.replicaTimeout = time.Minute }} // a timeout would add hints
	c.init(t, 3)
	require.Empty(t, c.get("n1", "a").Siblings)
	c.put("n1", "a", "1", nil)
	require.Equal(t, []string{"1"}, c.values("n2", "a"))
	c.put("n3", "a", "2", c.get("n3", "a"))
	require.Equal(t, []string{"2"}, c.values("n1", "a"))

	// The writes above may still be on their way to n3. Its crash would turn them into hints.
	for _, n := range c.nodes {
		c.eventually("no background writes or hints remain", func() bool {
			return n.server.Quorum.Load().Background == 0 && len(n.server.Hints.Backlogs()) == 0
		})
	}
	before := c.hintsFor("n3", "n1", "n2")
	c.crash("n3")
	for i := range 20 {
		c.put("n1", fmt.Sprintf("k%d", i), "v", nil)
	}
	c.eventually("all hints are stored", func() bool { return c.nodes["n1"].server.Quorum.Load().Background == 0 })
	incarnation := c.nodes["n1"].view().Members[3].Incarnation
	n3 := c.start("n3")
	require.Equal(t, incarnation+1, n3.server.Self().Incarnation)
	c.eventually("hints are delivered", func() bool {
		return len(c.nodes["n1"].server.Hints.Backlogs())+len(c.nodes["n2"].server.Hints.Backlogs()) == 0
	})
	for i := range 20 {
		require.True(t, c.holds("n3", fmt.Sprintf("k%d", i), "v"))
	}
	require.Equal(t, before+20, c.hintsFor("n3", "n1", "n2"))
}

// hintsFor returns the number of hints that the given nodes have stored for target. It requires
// that all their hints have been delivered.
func (c *testCluster) hintsFor(target string, nodes ...string) (total uint64) {
	c.t.Helper()
	for _, name := range nodes {
		r, err := c.cluster(name).Hints(c.t.Context(), &api.HintsRequest{})
		require.NoError(c.t, err)
		for _, h := range r.Hints {
			require.Equal(c.t, []any{name, "drained", h.Delivered}, []any{h.Node, h.State, h.Stored})
			if h.Target == target {
				total += h.Stored
			}
		}
	}
	return total
}

// TestLostData checks that a node moves an old copy of its store aside and rebuilds. It also checks
// that a node with a wiped directory keeps its ID and rebuilds.
func TestLostData(t *testing.T) {
	t.Parallel()
	c := newTestCluster(t, 3)
	c.put("n1", "a", "old", nil)
	c.stop("n3")
	before := c.disks.stores[2]
	saved := copyOf(t, before)
	c.start("n3")
	c.put("n3", "a", "new", c.get("n3", "a"))
	c.eventually("all replicas have the new value", func() bool {
		return c.holds("n3", "a", "new") && c.holds("n1", "a", "new") && c.holds("n2", "a", "new")
	})
	c.stop("n3")

	c.disks.stores[2] = saved // restore the old copy
	n3 := c.start("n3")
	require.Equal(t, recovery.Decision{MoveAside: true, Rebuild: recovery.RebuildFromAll, Dirty: true, Lost: true}, n3.server.Decision)
	afterLoss := n3.server.Self().Incarnation
	require.Greater(t, afterLoss, uint64(2+1024), "must skip the two known incarnations and any that were never announced")
	c.eventually("n3 is rebuilt", func() bool { return n3.server.Recovery.State().HasRecords() })
	require.True(t, c.holds("n3", "a", "new"))
	require.DirExists(t, filepath.Join(c.dir, "n3", "data.aside-1"))

	c.stop("n3")
	require.NoError(t, os.RemoveAll(filepath.Join(c.dir, "n3")))
	n3 = c.start("n3")
	require.Greater(t, n3.server.Self().Incarnation, afterLoss, "must exceed the incarnations that the peers know")
	require.EqualValues(t, 3, n3.server.Self().ID)
	c.eventually("n3 is rebuilt", func() bool { return n3.server.Recovery.State().HasRecords() })
	require.True(t, c.holds("n3", "a", "new"))
	require.Equal(t, []string{"new"}, c.values("n3", "a"))
}

// TestCrashesAtStart wipes a node and crashes it at each write of its startup. The next start must
// always succeed and know that it needs a full rebuild.
func TestCrashesAtStart(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	c := newTestCluster(t, 2)
	c.put("n1", "a", "1", nil)
	c.stop("n2")
	for changes := int64(0); ; changes++ {
		require.NoError(t, os.RemoveAll(filepath.Join(c.dir, "n2")))
		c.disks.left = &atomic.Int64{}
		c.disks.left.Store(changes)
		n, err := c.tryStart(c.config("n2"))
		c.disks.left = nil
		if err == nil {
			require.Greater(t, changes, int64(1))
			require.NoError(t, n.close())
			return
		}
		require.ErrorContains(t, err, "simulated power failure")
		n2 := c.start("n2")
		require.Equal(t, recovery.RebuildFromAll, n2.server.Decision.Rebuild, "after %d writes", changes)
		c.eventually("n2 is rebuilt", func() bool { return n2.server.Recovery.State().HasRecords() })
		require.True(t, c.holds("n2", "a", "1"))
		c.stop("n2")
		require.NoError(t, n2.Close(t.Context()), "again")
	}
}

// TestEtcdSurvivesFirstNode checks that etcd grows to three members, so that a fourth node can join
// after the first node has crashed.
func TestEtcdSurvivesFirstNode(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	c := newTestCluster(t, 3)
	c.eventually("etcd has three members", func() bool { return len(c.nodes["n2"].view().Topology.MetadataEndpoints) == 3 })
	c.crash("n1")
	delete(c.addrs, "n1")
	n4 := c.start("n4")
	v := n4.view()
	require.Len(t, v.Topology.Members, 3)
	require.Equal(t, "n4", v.Topology.Joining[0].Name, "n4 must wait for a rebalance plan")
	c.put("n4", "a", "1", nil)
	require.Equal(t, []string{"1"}, c.values("n2", "a"), "n4 must coordinate writes although it owns no data")
}

// TestWithoutMetadata checks that existing nodes restart from their cached topology while etcd is
// down, and that a new node cannot join.
func TestWithoutMetadata(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	etcd, err := meta.StartEmbedded(t.Context(), meta.EmbeddedOptions{Dir: t.TempDir(), Name: "etcd"})
	require.NoError(t, err)
	t.Cleanup(func() { _ = etcd.Close() })
	c := &testCluster{etcd: etcd.Endpoints()}
	c.init(t, 3)
	c.put("n1", "a", "1", nil)
	for name := range c.nodes {
		c.stop(name)
	}
	require.NoError(t, etcd.Close())
	c.startAll()
	require.Equal(t, []string{"1"}, c.values("n3", "a"))
	c.put("n2", "a", "2", c.get("n2", "a"))
	require.Equal(t, []string{"2"}, c.values("n3", "a"))
	_, err = c.tryStart(c.config("n4"))
	require.ErrorIs(t, err, core.ErrMetaDown)
	require.ErrorContains(t, err, "join cluster")
}
