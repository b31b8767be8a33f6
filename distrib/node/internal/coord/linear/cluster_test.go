package linear

import (
	"container/heap"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/hlc"
	"github.com/cambiumdb/cambium/distrib/internal/model/register"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
	"github.com/cambiumdb/cambium/distrib/internal/model/storetest"
	"github.com/cambiumdb/cambium/distrib/node/internal/coord/coordinator"
	"github.com/cambiumdb/cambium/distrib/node/internal/local/replica"
	"github.com/cambiumdb/cambium/distrib/node/internal/testing/handlertest"
)

// cluster simulates coordinators and acceptors on one goroutine in virtual time. A seed determines
// the whole run.
type cluster struct {
	t              testing.TB
	rng            *rand.Rand
	now            time.Duration
	order          uint64
	events         eventQueue
	view           *ring.View
	views          map[uint64]*ring.View // per-node overrides of view
	nodes          []*node
	cut            map[[2]uint64]bool
	loss           int           // messages lost or duplicated per 1000
	maxDelay       time.Duration // the longest message delay
	steps          int           // Paxos requests sent
	lastStepTo     uint64        // the recipient of the last one
	kinds          map[register.RequestKind]int
	decisions      int             // decisions received in commit requests
	commitRequests int             // commit requests received
	dirty          map[string]bool // keys passed to MarkDirty
	forwarded      int             // operations forwarded
	bytes          int             // request and reply bytes between different nodes
	noEventual     bool            // the namespace allows only linearizable writes

	// The timeouts of the nodes that start from now on. Zero selects the default.
	replicaTimeout, backgroundTimeout time.Duration
}

// node holds a node's durable state and, while it is running, its coordinator.
type node struct {
	s            *cluster
	id           uint64
	store        *storetest.Mem
	handler      *handlertest.Node
	peerStatus   map[uint64]core.Liveness
	life         *int // identifies the running process; nil while the node is down
	c            *Coordinator
	refuses      error // if set, the reply to every request
	delayResults bool  // queue the results of forwarded operations in held
	held         []func()
	rebuilding   bool          // refuse every Paxos request except a ping
	diskHangs    bool          // answer no Paxos request except a ping
	pausedUntil  time.Duration // answer Paxos requests only from this time on
}

type event struct {
	at    time.Duration
	order uint64
	f     func()
}

type eventQueue []event

func (e eventQueue) Len() int { return len(e) }
func (e eventQueue) Less(i, j int) bool {
	return e[i].at < e[j].at || (e[i].at == e[j].at && e[i].order < e[j].order)
}
func (e eventQueue) Swap(i, j int) { e[i], e[j] = e[j], e[i] }
func (e *eventQueue) Push(x any)   { *e = append(*e, x.(event)) }
func (e *eventQueue) Pop() any {
	x := (*e)[len(*e)-1]
	*e = (*e)[:len(*e)-1]
	return x
}

func (s *cluster) after(d time.Duration, f func()) {
	s.order++
	heap.Push(&s.events, event{s.now + max(d, 0), s.order, f})
}

// run executes the events of the next d of virtual time.
func (s *cluster) run(d time.Duration) {
	until := s.now + d
	for len(s.events) > 0 && s.events[0].at <= until {
		e := heap.Pop(&s.events).(event)
		s.now = e.at
		e.f()
	}
	s.now = until
}

// await executes events until done returns true.
func (s *cluster) await(done func() bool) {
	for !done() {
		require.NotEmpty(s.t, s.events, "no events are left, so the condition can never become true")
		e := heap.Pop(&s.events).(event)
		s.now = e.at
		e.f()
	}
}

func newCluster(t testing.TB, seed, nodes uint64) *cluster {
	t.Logf("seed %d", seed)
	s := &cluster{
		t: t, rng: rand.New(rand.NewPCG(seed, 7)), cut: map[[2]uint64]bool{}, maxDelay: 2 * time.Millisecond,
		views: map[uint64]*ring.View{}, kinds: map[register.RequestKind]int{}, dirty: map[string]bool{},
	}
	s.view = ring.Steady(s.ring(1, nodes))
	s.replicaTimeout, s.backgroundTimeout = 500*time.Millisecond, 3*time.Second
	for id := uint64(1); id <= nodes; id++ {
		n := &node{s: s, id: id, store: storetest.NewMem(), peerStatus: map[uint64]core.Liveness{}}
		s.nodes = append(s.nodes, n)
		n.start()
	}
	return s
}

func (s *cluster) ring(epoch, nodes uint64) *ring.Ring {
	var members []ring.Node
	for id := uint64(1); id <= nodes; id++ {
		members = append(members, ring.Node{ID: id, Name: fmt.Sprintf("n%d", id)})
	}
	r, err := ring.New(ring.Options{Epoch: epoch}, members)
	require.NoError(s.t, err)
	return r
}

func (s *cluster) node(id uint64) *node { return s.nodes[id-1] }

// owners returns the preference list of key.
func (s *cluster) owners(key string) (list []*node) {
	for _, owner := range s.view.Replicas(ring.TokenOf([]byte(key))) {
		list = append(list, s.node(owner.Node))
	}
	return list
}

func (n *node) Liveness(id uint64) core.Liveness { return n.peerStatus[id] }
func (n *node) Observe(uint64, error)            {}

func (n *node) start() {
	n.life = new(int)
	// Group commit would start a goroutine.
	h := handlertest.Start(n.s.t, replica.Options{Store: n.store, Node: n.id, ScheduleSync: func(sync func()) { sync() }})
	h.Clock = hlc.New(virtualClock{n, n.life}.Now)
	n.c = New(coordinator.NewRuntime(coordinator.Options{
		Self: n.id, Clock: virtualClock{n, n.life}, Transport: probeTransport{nil, n},
		ReplicaTimeout: n.s.replicaTimeout, BackgroundTimeout: n.s.backgroundTimeout,
		View: func() (*ring.View, func()) {
			if v := n.s.views[n.id]; v != nil {
				return v, func() {}
			}
			return n.s.view, func() {}
		},
		Detector:  n,
		MarkDirty: func(key []byte) { n.s.dirty[string(key)] = true },
		NodeName:  n.name,
		Go:        func(f func()) { n.do(n.life, n.s.between(0, 100*time.Microsecond), f) },
	}), Options{
		Registers: n, Incarnation: h.Incarnation, HLC: h.Clock, StoredBytes: h.Data.StoredBytes,
		Incomplete: func(ring.Token) bool { return n.rebuilding },
	})
	h.Placement = handlertest.View(n.c.View)
	h.Node = handlertest.Proposer(n.c.StartForwarded)
	n.handler = h
}

// record returns the record of key that the node serves to eventual reads.
func (n *node) record(key string) core.Record {
	record, err := n.handler.Data.Read([]byte(key))
	require.NoError(n.s.t, err)
	return record
}

func (n *node) name(id uint64) string { return fmt.Sprintf("n%d", id) }

func (n *node) admitted() int64 {
	operations, _ := n.c.Admitted()
	return operations
}

func (n *node) kill() { n.life, n.c = nil, nil }

// crash restarts the node without the data that it has not synced.
func (n *node) crash() {
	n.store = n.store.Crash(0)
	n.start()
}

func (s *cluster) between(low, high time.Duration) time.Duration {
	return low + time.Duration(s.rng.Int64N(int64(high-low)))
}

// do calls f after d, if the process identified by life is still running.
func (n *node) do(life *int, d time.Duration, f func()) {
	n.s.after(d, func() {
		if n.life == life {
			f()
		}
	})
}

// timestamp returns the current time, for the Since of an operation.
func (s *cluster) timestamp() distrib.Timestamp {
	return distrib.TimestampOf(virtualClock{n: s.nodes[0]}.Now())
}

type virtualClock struct {
	n    *node
	life *int
}

func (c virtualClock) Now() time.Time { return time.Unix(1_600_000_000, 0).Add(c.n.s.now) }

func (c virtualClock) AfterFunc(d time.Duration, f func()) coordinator.Timer {
	t := &virtualTimer{virtualClock: c, f: f}
	t.Reset(d)
	return t
}

type virtualTimer struct {
	virtualClock
	f      func()
	armed  bool
	resets int
}

func (t *virtualTimer) Stop() bool {
	was := t.armed
	t.armed = false
	return was
}

func (t *virtualTimer) Reset(d time.Duration) bool {
	was := t.armed
	t.armed = true
	t.resets++
	mine := t.resets
	t.n.do(t.life, d, func() {
		if t.armed && t.resets == mine {
			t.armed = false
			t.f()
		}
	})
	return was
}

// send delivers the given number of copies of a request to a node. handle runs on that node for
// each copy, and may reply later.
func (n *node) send(deadline time.Time, to uint64, size, copies int, handle func(*node, func([]byte, error)), done func([]byte, error)) {
	s, life, ended := n.s, n.life, false
	end := func(d time.Duration, reply []byte, err error) {
		n.do(life, d, func() {
			if !ended {
				ended = true
				done(reply, err)
			}
		})
	}
	lost := func(a, b uint64) bool { return s.cut[[2]uint64{a, b}] || (a != b && s.rng.IntN(1000) < s.loss) }
	delay := func() time.Duration {
		if n.id == to {
			return s.between(50*time.Microsecond, 100*time.Microsecond)
		}
		return s.between(100*time.Microsecond, s.maxDelay)
	}
	end(deadline.Sub(virtualClock{n, life}.Now())+time.Millisecond, nil, fmt.Errorf("no answer: %w", context.DeadlineExceeded))
	m := s.node(to)
	switch {
	case lost(n.id, to):
		return
	case m.life == nil:
		end(delay(), nil, core.ErrUnreachable)
		return
	}
	at := m.life
	for range copies {
		s.after(delay(), func() {
			if m.life != at {
				end(delay(), nil, errLost)
				return
			}
			handle(m, func(reply []byte, err error) {
				if m != n {
					s.bytes += size + len(reply)
				}
				if !lost(to, n.id) {
					end(delay(), reply, err)
				}
			})
		})
	}
}

// StartStep implements core.RegisterTransport.
func (n *node) StartStep(deadline time.Time, to uint64, key, request []byte, done func([]byte, error)) {
	request = slices.Clone(request) // the request may be delivered after done has been called
	n.s.steps, n.s.lastStepTo = n.s.steps+1, to
	copies := 1
	if n.s.rng.IntN(1000) < n.s.loss {
		copies = 2
	}
	n.send(deadline, to, len(request), copies, func(m *node, answer func([]byte, error)) { m.step(key, request, answer) }, done)
}

func (n *node) step(key, request []byte, answer func([]byte, error)) {
	if pause := n.pausedUntil - n.s.now; pause > 0 {
		n.do(n.life, pause, func() { n.step(key, request, answer) })
		return
	}
	r, err := register.DecodeRequest(request)
	require.NoError(n.s.t, err)
	n.s.kinds[r.Kind]++
	if n.diskHangs && r.Kind != register.Ping {
		return
	}
	if n.rebuilding && r.Kind != register.Ping {
		answer(nil, replica.ErrRegisterRebuilding)
		return
	}
	if n.refuses != nil {
		answer(nil, n.refuses)
		return
	}
	require.True(n.s.t, r.Kind == register.Ping || slices.Contains(n.s.owners(string(key)), n), "n%d does not own %q", n.id, key)
	n.handler.StartStep(key, request, answer)
}

// StartLearn implements core.RegisterTransport.
func (n *node) StartLearn(deadline time.Time, to uint64, decisions []byte, done func([]byte, error)) {
	decisions = slices.Clone(decisions) // the request may be delivered after done has been called
	n.send(deadline, to, len(decisions), 1, func(m *node, answer func([]byte, error)) { answer(m.learn(decisions)) }, done)
}

func (n *node) learn(decisions []byte) ([]byte, error) {
	list, err := register.DecodeDecisions(decisions)
	require.NoError(n.s.t, err)
	n.s.decisions += len(list)
	n.s.commitRequests++
	if n.refuses != nil {
		return nil, n.refuses
	}
	return n.handler.Learn(context.Background(), decisions)
}

// StartOperate implements core.RegisterTransport.
func (n *node) StartOperate(deadline time.Time, to uint64, key, operation []byte, done func([]byte, error)) {
	n.s.forwarded++
	n.send(deadline, to, len(operation), 1, func(m *node, answer func([]byte, error)) {
		if m.refuses != nil {
			answer(nil, m.refuses)
			return
		}
		m.handler.StartOperate(deadline, key, operation, func(result []byte, err error) {
			if m.delayResults {
				m.held = append(m.held, func() { answer(result, err) })
				return
			}
			answer(result, err)
		})
	}, done)
}

// probeTransport is a transport that supports only probes.
type probeTransport struct {
	core.AsyncTransport
	n *node
}

func (p probeTransport) StartRead(deadline time.Time, to uint64, r *core.ReadRequest, done func(*core.ReadReply, error)) {
	var reply *core.ReadReply
	read := func(m *node, answer func([]byte, error)) {
		var err error
		reply, err = m.handler.Read(context.Background(), r)
		answer(nil, err)
	}
	p.n.send(deadline, to, 0, 1, read, func(_ []byte, err error) { done(reply, err) })
}

// opResult receives the result of an operation.
type opResult struct {
	*Result
	err  error
	done bool
	took time.Duration
}

func (r *opResult) outcome(t testing.TB) coordinator.Outcome {
	var e *coordinator.Error
	if r.err == nil {
		return coordinator.OK
	}
	require.ErrorAs(t, r.err, &e)
	return e.Outcome
}

// begin starts an operation on the node without waiting for it.
func (n *node) begin(key string, op register.Operation) (r *opResult, cancel func(error)) {
	r = &opResult{}
	began := n.s.now
	op.NoEventualWrites = n.s.noEventual
	cancel = n.c.StartOperate(context.Background(), []byte(key), op, func(out *Result, err error) {
		require.False(n.s.t, r.done, "done was called twice")
		*r = opResult{out, err, true, n.s.now - began}
	})
	return r, cancel
}

// operate runs an operation on the node to completion.
func (n *node) operate(key string, op register.Operation) *opResult {
	r, _ := n.begin(key, op)
	n.s.await(func() bool { return r.done })
	return r
}

func putOp(v string) register.Operation {
	return register.Operation{Kind: register.Put, Value: distrib.Value{Data: []byte(v)}}
}

func casOp(old, v string) register.Operation {
	o := putOp(v)
	o.If, o.Expect = register.IfValue, []byte(old)
	return o
}

var errCanceledByTest = errors.New("canceled by the test")

var errLost = errors.New("the connection broke")

func texts(r core.Record) string {
	var out []string
	for _, s := range r {
		out = append(out, string(s.Value.Data))
	}
	return strings.Join(out, " ")
}
