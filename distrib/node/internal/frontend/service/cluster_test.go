package service

import (
	"context"
	"errors"
	"fmt"
	"net"
	"sync"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/test/bufconn"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/flow/admission"
	"github.com/cambiumdb/cambium/distrib/internal/flow/hotkey"
	"github.com/cambiumdb/cambium/distrib/internal/model/clockoffset"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
	"github.com/cambiumdb/cambium/distrib/internal/model/storetest"
	"github.com/cambiumdb/cambium/distrib/node/internal/coord/coordinator"
	"github.com/cambiumdb/cambium/distrib/node/internal/coord/linear"
	"github.com/cambiumdb/cambium/distrib/node/internal/coord/quorum"
	"github.com/cambiumdb/cambium/distrib/node/internal/coord/txn"
	"github.com/cambiumdb/cambium/distrib/node/internal/frontend/watch"
	"github.com/cambiumdb/cambium/distrib/node/internal/local/replica"
	"github.com/cambiumdb/cambium/distrib/node/internal/monitor/observe"
	"github.com/cambiumdb/cambium/distrib/node/internal/testing/handlertest"
)

// node is one node of the test cluster.
type node struct {
	*handlertest.Node
	store  *storetest.Mem
	quorum *quorum.Coordinator
	linear *linear.Coordinator
}

// cluster is an in-process cluster, with a service on node 1 and a client connected to it.
type cluster struct {
	server *Server
	conn   *grpc.ClientConn
	client api.KVClient
	counts *prometheus.Registry
	ring   *ring.Ring
	nodes  map[uint64]*node

	mu          sync.Mutex // guards the fields below
	time        time.Time
	realTime    bool // now ignores time, and returns the real time
	floor       ring.Floor
	markedDown  map[uint64]bool          // unreachable, and marked down by all nodes
	unreachable map[uint64]bool          // unreachable, but not marked down
	overloaded  map[uint64]bool          // rejects requests as overloaded
	held        map[string]chan struct{} // requests for these keys block on the channel
}

// newCluster starts a cluster, and checks for leaked goroutines when the test ends.
func newCluster(t testing.TB, nodes uint64, limits Limits) *cluster {
	before := goleak.IgnoreCurrent()
	t.Cleanup(func() { goleak.VerifyNone(t, before) })
	return startCluster(t, nodes, limits)
}

// newSimulatedCluster starts a cluster in a synctest bubble, which detects leaks by itself. goleak
// would wait in virtual time for the goroutines outside the bubble.
func newSimulatedCluster(t *testing.T, nodes uint64, limits Limits) *cluster {
	t.Cleanup(func() { time.Sleep(100 * time.Millisecond) }) // for the last group commits
	return startCluster(t, nodes, limits)
}

func startCluster(t testing.TB, nodes uint64, limits Limits) *cluster {
	c := &cluster{
		nodes:       map[uint64]*node{},
		time:        time.UnixMilli(1_000_000),
		markedDown:  map[uint64]bool{},
		unreachable: map[uint64]bool{},
		overloaded:  map[uint64]bool{},
		held:        map[string]chan struct{}{},
	}
	var members []ring.Node
	for id := uint64(1); id <= nodes; id++ {
		members = append(members, ring.Node{ID: id, Name: c.name(id)})
		n := &node{store: storetest.NewMem()}
		n.Node = handlertest.Start(t, replica.Options{Store: n.store, Node: id})
		n.Placement = handlertest.View(c.view)
		rt := coordinator.NewRuntime(coordinator.Options{Self: id, View: c.view,
			Transport: handlertest.Async{Transport: c}, Detector: c, ReplicaTimeout: time.Minute, NodeName: c.name})
		n.linear = linear.New(rt, linear.Options{Registers: c, Incarnation: n.Incarnation, HLC: n.Clock})
		n.quorum = quorum.New(rt, quorum.Options{Linear: n.linear, SyncAsync: n.Data.SyncAsync})
		n.Handler.Node = handlertest.Proposer(n.linear.StartForwarded)
		t.Cleanup(rt.Wait)
		c.nodes[id] = n
	}
	var err error
	c.ring, err = ring.New(ring.Options{}, members)
	require.NoError(t, err)
	c.counts = prometheus.NewRegistry()
	o := c.options(1)
	o.Operations, o.Limits = observe.NewOperations(c.counts), limits
	o.Watches = watch.NewHub(nil, 100)
	t.Cleanup(o.Watches.Close)
	c.server = New(o)
	c.serve(t)
	return c
}

// options returns the options for a service on the node id.
func (c *cluster) options(id uint64) Options {
	node := &fixedNode{Namespaces: testNamespaces(), Secret: []byte("secret")}
	return Options{
		Self: c.name(id), Quorum: c.nodes[id].quorum, Linear: c.nodes[id].linear, Now: c.now,
		Node: node,
		// The topology's version has no transactions, so the service only decodes and checks them.
		Txn:     txn.New(txn.Options{Linear: c.nodes[id].linear, Time: clockoffset.Trusting(c.now), Topology: node.Topology}),
		HotKeys: hotkey.NewDetector(c.now), HotReadRate: DefaultHotReadRate,
	}
}

// fixedNode is a Node that always serves, and has a constant topology.
type fixedNode core.Topology

func (n *fixedNode) Topology() *core.Topology { return (*core.Topology)(n) }
func (*fixedNode) NameOf(id uint64) string    { return fmt.Sprintf("n%d", id) }
func (*fixedNode) CanServe() error            { return nil }

func (c *cluster) Observe(uint64, error) {}

func (c *cluster) view() (*ring.View, func()) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return ring.Steady(c.ring).WithEpoch(max(c.ring.Epoch(), c.floor.Epoch)).WithFloor(c.floor), func() {}
}

// beginReaping publishes a floor in a new epoch, as a reaping round does.
func (c *cluster) beginReaping() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.floor.Epoch = max(c.ring.Epoch(), c.floor.Epoch) + 1
}

// testCallBytes limits the open calls of a test cluster.
const testCallBytes = 8 << 20

func (c *cluster) serve(t testing.TB) {
	listener := bufconn.Listen(1 << 20)
	g := grpc.NewServer(ServerOptions()...)
	c.server.Register(g)
	go g.Serve(admission.Limit(listener, admission.Limits{Unauthenticated: 100, CallBytes: testCallBytes}))
	conn, err := grpc.NewClient("passthrough:///n1", grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithContextDialer(func(ctx context.Context, _ string) (net.Conn, error) { return listener.DialContext(ctx) }),
		// gRPC would grow the window up to 16 MiB, depending on timing. Some tests fill it.
		grpc.WithStaticStreamWindowSize(64<<10),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(api.MaxResponseBytes)))
	require.NoError(t, err)
	c.conn, c.client = conn, api.NewKVClient(conn)
	t.Cleanup(func() {
		c.server.Close()
		_ = conn.Close()
		g.Stop()
	})
}

func (c *cluster) name(id uint64) string { return fmt.Sprintf("n%d", id) }

func (c *cluster) now() time.Time {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.realTime {
		return time.Now()
	}
	return c.time
}

// useRealTime keeps the cluster's clock from falling behind that of a Go client.
func (c *cluster) useRealTime() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.realTime = true
}

func (c *cluster) advance(d time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.time = c.time.Add(d)
}

func (c *cluster) Liveness(id uint64) core.Liveness {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.markedDown[id] {
		return core.Down
	}
	return core.Up
}

// set adds nodes to one of the sets of c.
func (c *cluster) set(to map[uint64]bool, nodes ...uint64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, id := range nodes {
		to[id] = true
	}
}

// hold blocks requests for key until release is called or their context ends.
func (c *cluster) hold(key string) (release func()) {
	c.mu.Lock()
	defer c.mu.Unlock()
	held := make(chan struct{})
	c.held[key] = held
	return sync.OnceFunc(func() { close(held) })
}

// clear removes all nodes from one of the sets of c.
func (c *cluster) clear(set map[uint64]bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	clear(set)
}

// since returns the since of a write that begins now.
func (c *cluster) since() uint64 { return uint64(distrib.TimestampOf(c.now())) }

// stored returns the total number of data entries on all nodes.
func (c *cluster) stored(t *testing.T) (n int) {
	for _, node := range c.nodes {
		lower, upper := core.TokenBounds(core.DataPrefix(), 0, ^uint64(0))
		require.NoError(t, node.store.Scan(lower, upper, func([]byte, []byte) error {
			n++
			return nil
		}))
	}
	return n
}

// reach applies the injected faults to a request, and returns the target node.
func (c *cluster) reach(ctx context.Context, to uint64, key []byte) (*node, error) {
	c.mu.Lock()
	held, down, busy := c.held[string(key)], c.unreachable[to] || c.markedDown[to], c.overloaded[to]
	c.mu.Unlock()
	switch {
	case down:
		time.Sleep(time.Microsecond) // in virtual time, the coordinator's own fsync finishes first
		return nil, fmt.Errorf("node %s: connection reset", c.name(to))
	case busy:
		return nil, &core.OverloadedError{Detail: "7 requests are queued, which is the limit", RetryAfter: 70 * time.Millisecond}
	case held != nil:
		select {
		case <-held:
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
	return c.nodes[to], nil
}

func (c *cluster) Reserve(ctx context.Context, to uint64, r *core.ReserveRequest) (*core.Reservation, error) {
	n, err := c.reach(ctx, to, r.Key)
	if err != nil {
		return nil, err
	}
	return n.Reserve(ctx, r)
}

func (c *cluster) Merge(ctx context.Context, to uint64, r *core.MergeRequest) (siblings int, err error) {
	n, err := c.reach(ctx, to, r.Key)
	if err != nil {
		return 0, err
	}
	return n.Merge(r)
}

func (c *cluster) Read(ctx context.Context, to uint64, r *core.ReadRequest) (*core.ReadReply, error) {
	n, err := c.reach(ctx, to, r.Key)
	if err != nil {
		return nil, err
	}
	return n.Read(ctx, r)
}

func (c *cluster) Keys(ctx context.Context, to uint64, r *core.KeysRequest) (core.Page, error) {
	n, err := c.reach(ctx, to, nil)
	if err != nil {
		return core.Page{}, err
	}
	return n.Keys(ctx, r)
}

func (c *cluster) MergePage(ctx context.Context, to uint64, r *core.MergePageRequest) (changed int, err error) {
	n, err := c.reach(ctx, to, nil)
	if err != nil {
		return 0, err
	}
	return n.MergePage(ctx, r)
}

// StartStep implements core.RegisterTransport.
func (c *cluster) StartStep(deadline time.Time, to uint64, key, request []byte, done func(reply []byte, err error)) {
	go func() {
		ctx, cancel := context.WithDeadline(context.Background(), deadline)
		defer cancel()
		n, err := c.reach(ctx, to, key)
		if err != nil {
			done(nil, err)
			return
		}
		n.StartStep(key, request, done)
	}()
}

// StartLearn implements core.RegisterTransport.
func (c *cluster) StartLearn(deadline time.Time, to uint64, decisions []byte, done func(behind []byte, err error)) {
	go func() {
		ctx, cancel := context.WithDeadline(context.Background(), deadline)
		defer cancel()
		n, err := c.reach(ctx, to, nil)
		if err != nil {
			done(nil, err)
			return
		}
		done(n.Learn(ctx, decisions))
	}()
}

// StartOperate implements core.RegisterTransport.
func (c *cluster) StartOperate(deadline time.Time, to uint64, key, operation []byte, done func(result []byte, err error)) {
	go func() {
		ctx, cancel := context.WithDeadline(context.Background(), deadline)
		defer cancel()
		n, err := c.reach(ctx, to, key)
		if err != nil {
			done(nil, err)
			return
		}
		n.StartOperate(deadline, key, operation, done)
	}()
}

// RangeHashes is used only by anti-entropy, which these tests do not run.
func (c *cluster) RangeHashes(context.Context, uint64, *core.RangeHashesRequest) ([]core.RangeHash, error) {
	return nil, errors.New("unexpected call of RangeHashes")
}
