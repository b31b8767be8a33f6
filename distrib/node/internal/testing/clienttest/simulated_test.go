package clienttest

import (
	"context"
	"fmt"
	"net"
	"strconv"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/grpc/test/bufconn"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/client"
	"github.com/cambiumdb/cambium/distrib/internal/base/testhooks"
	"github.com/cambiumdb/cambium/distrib/internal/base/version"
	"github.com/cambiumdb/cambium/distrib/internal/flow/hotkey"
	"github.com/cambiumdb/cambium/distrib/internal/model/clockoffset"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/hlc"
	"github.com/cambiumdb/cambium/distrib/internal/model/register"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
	"github.com/cambiumdb/cambium/distrib/internal/model/storetest"
	"github.com/cambiumdb/cambium/distrib/node/internal/coord/coordinator"
	"github.com/cambiumdb/cambium/distrib/node/internal/coord/linear"
	"github.com/cambiumdb/cambium/distrib/node/internal/coord/quorum"
	"github.com/cambiumdb/cambium/distrib/node/internal/coord/txn"
	"github.com/cambiumdb/cambium/distrib/node/internal/frontend/service"
	"github.com/cambiumdb/cambium/distrib/node/internal/frontend/watch"
	"github.com/cambiumdb/cambium/distrib/node/internal/local/replica"
	"github.com/cambiumdb/cambium/distrib/node/internal/testing/handlertest"
)

const (
	simulatedHop   = time.Millisecond // between two nodes
	simulatedFsync = 10 * time.Millisecond
	// clientSide stands for all clients in simulatedCluster.cut.
	clientSide = 0

	orderedNamespace       = "ordered"
	promotedNamespace      = "promoted" // also ordered
	lastWriteWinsNamespace = "last-write-wins"
)

var simulatedNamespaces = core.Namespaces{ // sorted by name
	{Name: lastWriteWinsNamespace, Resolver: "last-write-wins", Promote: distrib.PromoteOnDemand},
	{Name: orderedNamespace, Ordered: true, Promote: distrib.PromoteOnDemand},
	{Name: promotedNamespace, Ordered: true, Promote: distrib.PromoteAlways},
}

// simulatedCluster runs the production service, coordinators and peer handler with their default
// timeouts in a synctest bubble. Clients reach it over gRPC in memory. Its failure detector
// never notices a fault.
type simulatedCluster struct {
	api.UnimplementedClusterServer
	t       *testing.T
	ring    *ring.Ring
	members []*api.Member
	nodes   map[uint64]*simulatedNode
	cut     [8][8]atomic.Bool  // the links, from and to, that deliver nothing
	delay   [8][8]atomic.Int64 // the extra time.Duration of each link between nodes

	prepares, forwards, replyBytes atomic.Int64
	filter                         atomic.Value // a stepFilter
	recordBytes                    atomic.Int64 // of the records that replicas have returned
	clientBytes                    atomic.Int64 // that clients have received

	// These hooks may be nil. A test must set them before it opens a client.
	beforeSend func()                                  // runs before a client writes to a connection
	onReceive  func()                                  // runs before a node sees the bytes from a client
	onMerge    func(coordinator uint64, r core.Record) // runs before a replica merges r
}

// stepFilter reports whether a Paxos request is delivered.
type stepFilter func(proposer uint64, key []byte, kind register.RequestKind) bool

// filterSteps replaces the filter. If f is nil, all requests are delivered.
func (s *simulatedCluster) filterSteps(f stepFilter) { s.filter.Store(f) }

// simulatedNode is one node, and the transport through which it reaches the others.
type simulatedNode struct {
	core.Transport
	cluster  *simulatedCluster
	id       uint64
	handler  *handlertest.Node
	service  *service.Server
	runtime  *coordinator.Runtime
	topology *core.Topology
	listener *bufconn.Listener
	disk     simulatedDisk

	time        *clockoffset.Monitor
	clockOffset atomic.Int64    // a time.Duration
	lastRequest [8]atomic.Int64 // when a request from each node has last arrived, in Unix nanoseconds
}

// simulatedDisk implements handler.Disk.
type simulatedDisk struct{ full atomic.Bool }

func (d *simulatedDisk) Full() bool { return d.full.Load() }
func (d *simulatedDisk) OnDelete()  {}

// simulate runs test against a new cluster in simulated time.
func simulate(t *testing.T, nodes uint64, test func(t *testing.T, s *simulatedCluster), options ...grpc.ServerOption) {
	synctest.Test(t, func(t *testing.T) {
		s := &simulatedCluster{t: t, nodes: map[uint64]*simulatedNode{}}
		var members []ring.Node
		for id := uint64(1); id <= nodes; id++ {
			name := strconv.FormatUint(id, 10)
			members = append(members, ring.Node{ID: id, Name: name})
			s.members = append(s.members, &api.Member{Id: id, Name: name, Addr: name})
		}
		var err error
		s.ring, err = ring.New(ring.Options{Epoch: 1}, members)
		require.NoError(t, err)
		t.Cleanup(func() { time.Sleep(time.Minute) }) // let all requests time out
		for _, m := range members {
			s.start(m.ID, options)
		}
		test(t, s)
	})
}

func (s *simulatedCluster) start(id uint64, options []grpc.ServerOption) {
	n := &simulatedNode{cluster: s, id: id, listener: bufconn.Listen(64 << 10)}
	n.time = clockoffset.Trusting(func() time.Time { return time.Now().Add(time.Duration(n.clockOffset.Load())) })
	watches := watch.NewHub(nil, service.MaxWatches)
	h := handlertest.Start(s.t, replica.Options{
		Store: storetest.NewMem(), Node: id, OnChange: watches.Wake, ScheduleSync: func(sync func()) { time.AfterFunc(simulatedFsync, sync) },
	})
	h.Disk = &n.disk
	h.Clock = hlc.New(n.time.Wall)
	view := ring.Steady(s.ring)
	h.Placement = handlertest.View(func() (*ring.View, func()) { return view, func() {} })
	rt := coordinator.NewRuntime(coordinator.Options{Self: id, Transport: handlertest.Async{Transport: n}, Clock: bubbleClock{}, View: h.Placement.View})
	node := servingNode{&core.Topology{Namespaces: simulatedNamespaces, Version: version.Transactions, Members: make([]core.Member, 3)}}
	var transactions *txn.Coordinator
	proposer := linear.New(rt, linear.Options{
		Registers: n, Incarnation: h.Incarnation, HLC: h.Clock, Time: n.time,
		Push: func(key []byte, intent *register.Intent, done func(error)) { transactions.Push(key, intent, done) },
	})
	transactions = txn.New(txn.Options{Linear: proposer, Time: n.time, Incarnation: h.Incarnation, Topology: node.Topology})
	h.RunningAttempt = transactions.RunningAttempt
	h.Node = handlertest.Proposer(proposer.StartForwarded)
	kv := service.New(service.Options{
		Linear: proposer, Quorum: quorum.New(rt, quorum.Options{Linear: proposer, SyncAsync: h.Data.SyncAsync}),
		HotKeys: hotkey.NewDetector(time.Now), HotReadRate: simulatedHotReadRate, Watches: watches,
		Node: node, Txn: transactions, Time: n.time,
	})
	n.handler = h
	n.service = kv
	n.runtime = rt
	n.topology = node.topology
	server := grpc.NewServer(append(service.ServerOptions(), options...)...)
	kv.Register(server)
	api.RegisterClusterServer(server, s)
	s.nodes[id] = n
	go func() { _ = server.Serve(nodeListener{n.listener, s}) }()
	s.t.Cleanup(func() {
		kv.Close()
		server.Stop()
		watches.Close()
	})
}

type bubbleClock struct{}

func (bubbleClock) Now() time.Time { return time.Now() }

func (bubbleClock) AfterFunc(d time.Duration, f func()) coordinator.Timer {
	return time.AfterFunc(d, f)
}

// Ring implements api.ClusterServer.
func (s *simulatedCluster) Ring(context.Context, *api.RingRequest) (*api.RingResponse, error) {
	r := &api.RingResponse{ClusterId: "simulated", Epoch: 1, Members: s.members}
	for _, ns := range simulatedNamespaces {
		r.Namespaces = append(r.Namespaces, &api.Namespace{Name: ns.Name, Ordered: ns.Ordered, Promote: string(ns.Promote), Resolver: ns.Resolver})
	}
	return r, nil
}

// owners returns the preference list of key.
func (s *simulatedCluster) owners(key []byte) (list []uint64) {
	for _, r := range ring.Steady(s.ring).Replicas(ring.TokenOf(key)) {
		list = append(list, r.Node)
	}
	return list
}

// open returns a new client.
func (s *simulatedCluster) open() *client.Client { return s.openWith(client.Options{}) }

// openArgs returns ctx and o with the means to reach the cluster.
func (s *simulatedCluster) openArgs(ctx context.Context, o client.Options) (context.Context, client.Options) {
	o.Endpoints = []string{"1"}
	return testhooks.With(ctx, testhooks.Hooks{Dial: s.dial}), o
}

func (s *simulatedCluster) dial(ctx context.Context, addr string) (net.Conn, error) {
	id, _ := strconv.ParseUint(addr, 10, 64)
	conn, err := s.nodes[id].listener.DialContext(ctx)
	return clientConn{conn, s, id}, err
}

func (s *simulatedCluster) openWith(o client.Options) *client.Client {
	c, err := client.Open(s.openArgs(s.t.Context(), o))
	require.NoError(s.t, err)
	s.t.Cleanup(c.Close)
	return c
}

// clientConn is a client's connection to a node. It drops the bytes on a link that is cut.
type clientConn struct {
	net.Conn
	cluster *simulatedCluster
	node    uint64
}

func (c clientConn) Write(b []byte) (int, error) {
	if c.cluster.beforeSend != nil {
		c.cluster.beforeSend()
	}
	if c.cluster.cut[clientSide][c.node].Load() {
		return len(b), nil
	}
	return c.Conn.Write(b)
}

func (c clientConn) Read(b []byte) (int, error) {
	for {
		if n, err := c.Conn.Read(b); err != nil || !c.cluster.cut[c.node][clientSide].Load() {
			c.cluster.clientBytes.Add(int64(n))
			return n, err
		}
	}
}

// nodeListener accepts the connections of clients, and runs onReceive for them.
type nodeListener struct {
	net.Listener
	cluster *simulatedCluster
}

func (l nodeListener) Accept() (net.Conn, error) {
	conn, err := l.Listener.Accept()
	return nodeConn{conn, l.cluster}, err
}

type nodeConn struct {
	net.Conn
	cluster *simulatedCluster
}

func (c nodeConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	if n > 0 && c.cluster.onReceive != nil {
		c.cluster.onReceive()
	}
	return n, err
}

// call delivers a request to a node and its reply to done, unless a link is cut.
func (n *simulatedNode) call(deadline time.Time, to uint64, done func([]byte, error), handle func(*simulatedNode, func([]byte, error))) {
	s := n.cluster
	cross := func(from, to uint64, arrive func()) {
		if from == to {
			go arrive()
		} else if !s.cut[from][to].Load() {
			time.AfterFunc(simulatedHop+time.Duration(s.delay[from][to].Load()), arrive)
		}
	}
	timeout := time.AfterFunc(time.Until(deadline), func() {
		done(nil, fmt.Errorf("node %d: the request may have been executed: %w", to, context.DeadlineExceeded))
	})
	cross(n.id, to, func() {
		s.nodes[to].lastRequest[n.id].Store(time.Now().UnixNano())
		handle(s.nodes[to], func(reply []byte, err error) {
			s.replyBytes.Add(int64(len(reply)))
			cross(to, n.id, func() {
				if timeout.Stop() {
					done(reply, err)
				}
			})
		})
	})
}

// StartStep implements core.RegisterTransport.
func (n *simulatedNode) StartStep(deadline time.Time, to uint64, key, request []byte, done func([]byte, error)) {
	n.call(deadline, to, done, func(m *simulatedNode, answer func([]byte, error)) {
		q, err := register.DecodeRequest(request)
		if err != nil {
			panic(err)
		}
		if deliver, _ := n.cluster.filter.Load().(stepFilter); deliver != nil && !deliver(n.id, key, q.Kind) {
			return
		}
		if q.Kind == register.Prepare {
			n.cluster.prepares.Add(1)
		}
		m.handler.StartStep(key, request, answer)
	})
}

// StartLearn implements core.RegisterTransport.
func (n *simulatedNode) StartLearn(deadline time.Time, to uint64, decisions []byte, done func([]byte, error)) {
	n.call(deadline, to, done, func(m *simulatedNode, answer func([]byte, error)) {
		answer(m.handler.Learn(context.Background(), decisions))
	})
}

// StartOperate implements core.RegisterTransport.
func (n *simulatedNode) StartOperate(deadline time.Time, to uint64, key, operation []byte, done func([]byte, error)) {
	n.cluster.forwards.Add(1)
	n.call(deadline, to, done, func(m *simulatedNode, answer func([]byte, error)) {
		m.handler.StartOperate(deadline, key, operation, answer)
	})
}

// reach returns the handler of a node, after the link's delay. If a link is cut, it fails when ctx
// ends.
func (n *simulatedNode) reach(ctx context.Context, to uint64) (*handlertest.Node, error) {
	s := n.cluster
	if to != n.id && (s.cut[n.id][to].Load() || s.cut[to][n.id].Load()) {
		<-ctx.Done()
		return nil, ctx.Err()
	}
	if delay := s.delay[n.id][to].Load(); delay > 0 {
		select {
		case <-time.After(time.Duration(delay)):
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
	s.nodes[to].lastRequest[n.id].Store(time.Now().UnixNano())
	return s.nodes[to].handler, nil
}

// Reserve implements core.Transport.
func (n *simulatedNode) Reserve(ctx context.Context, to uint64, r *core.ReserveRequest) (*core.Reservation, error) {
	h, err := n.reach(ctx, to)
	if err != nil {
		return nil, err
	}
	return h.Reserve(ctx, r)
}

// Merge implements core.Transport.
func (n *simulatedNode) Merge(ctx context.Context, to uint64, r *core.MergeRequest) (siblings int, err error) {
	h, err := n.reach(ctx, to)
	if err != nil {
		return 0, err
	}
	if n.cluster.onMerge != nil {
		n.cluster.onMerge(n.id, r.Record)
	}
	return h.Merge(r)
}

// Read implements core.Transport.
func (n *simulatedNode) Read(ctx context.Context, to uint64, r *core.ReadRequest) (*core.ReadReply, error) {
	h, err := n.reach(ctx, to)
	if err != nil {
		return nil, err
	}
	reply, err := h.Read(ctx, r)
	if err == nil {
		n.cluster.recordBytes.Add(int64(coordinator.ValueBytes(reply.Record)))
	}
	return reply, err
}

// Keys implements core.Transport.
func (n *simulatedNode) Keys(ctx context.Context, to uint64, r *core.KeysRequest) (core.Page, error) {
	h, err := n.reach(ctx, to)
	if err != nil {
		return core.Page{}, err
	}
	page, err := h.Keys(ctx, r)
	n.cluster.recordBytes.Add(int64(core.PageBytes(page.Entries)))
	return page, err
}

// MergePage implements core.Transport.
func (n *simulatedNode) MergePage(ctx context.Context, to uint64, r *core.MergePageRequest) (changed int, err error) {
	h, err := n.reach(ctx, to)
	if err != nil {
		return 0, err
	}
	return h.MergePage(ctx, r)
}

// servingNode is a service.Node with a constant topology.
type servingNode struct{ topology *core.Topology }

func (n servingNode) Topology() *core.Topology { return n.topology }
func (servingNode) NameOf(id uint64) string    { return core.UnknownNodeName(id) }
func (servingNode) CanServe() error            { return nil }
