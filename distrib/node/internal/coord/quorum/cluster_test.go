package quorum

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
	"github.com/cambiumdb/cambium/distrib/internal/model/storetest"
	"github.com/cambiumdb/cambium/distrib/internal/model/vclock"
	"github.com/cambiumdb/cambium/distrib/node/internal/coord/coordinator"
	"github.com/cambiumdb/cambium/distrib/node/internal/coord/linear"
	"github.com/cambiumdb/cambium/distrib/node/internal/local/replica"
	"github.com/cambiumdb/cambium/distrib/node/internal/testing/handlertest"
)

// node is one node of the test cluster.
type node struct {
	*handlertest.Node
	store *storetest.Mem
}

// cluster is an in-process cluster with a network that tests can manipulate. It runs in virtual
// time, under synctest.
type cluster struct {
	t    *testing.T
	ring *ring.Ring
	// epoch and floor are set only while no operation is in flight.
	epoch uint64
	floor ring.Floor
	nodes map[uint64]*node

	mu           sync.Mutex // guards the fields below
	rng          *rand.Rand
	down         map[uint64]bool          // unreachable, and marked down by all nodes
	cut          map[[2]uint64]bool       // from, to: requests hang until their context ends
	overloaded   map[uint64]bool          // rejects every request
	slow         map[uint64]time.Duration // the latency of each request
	reads        int                      // read requests sent
	valueReads   []uint64                 // the nodes that those requests have asked for values
	coordinators []*Coordinator
	unreachable  map[uint64]bool          // unreachable, but not marked down
	lossy        bool                     // lose or reject some requests and replies
	syncDelay    map[uint64]time.Duration // the duration of SyncAsync
	syncErrors   map[uint64]error         // the result of SyncAsync
	writes       int                      // merge requests sent
	reservations int                      // reservation requests sent
	dirty        map[string]bool
	// peerStatus is the liveness of nodes that are not in down. observed logs the calls of Observe.
	peerStatus   map[uint64]core.Liveness
	observed     []observed
	admission    coordinator.Options      // only the limits are used
	limits       Options                  // only the limits are used
	mergeDelay   map[uint64]time.Duration // delays merge requests
	servers      map[uint64]*Coordinator  // execute forwarded operations
	incarnations uint64
	rejectsPaxos map[uint64]bool // rejects Paxos requests
	losesReads   map[uint64]bool // its replies to reads are lost
	losesCommits bool            // no owner is told of a decision, as if each proposer died after it answered
}

func newCluster(t *testing.T, seed uint64) *cluster { return newClusterOf(t, seed, 5) }

func newClusterOf(t *testing.T, seed, nodes uint64) *cluster {
	t.Logf("seed %d", seed)
	var members []ring.Node
	c := &cluster{
		t: t, nodes: map[uint64]*node{}, rng: rand.New(rand.NewPCG(seed, 1)), down: map[uint64]bool{}, cut: map[[2]uint64]bool{},
		overloaded: map[uint64]bool{}, slow: map[uint64]time.Duration{}, unreachable: map[uint64]bool{}, syncDelay: map[uint64]time.Duration{},
		syncErrors: map[uint64]error{}, dirty: map[string]bool{}, mergeDelay: map[uint64]time.Duration{},
		peerStatus: map[uint64]core.Liveness{}, servers: map[uint64]*Coordinator{}, rejectsPaxos: map[uint64]bool{},
	}
	for id := uint64(1); id <= nodes; id++ {
		members = append(members, ring.Node{ID: id, Name: fmt.Sprintf("n%d", id)})
		c.nodes[id] = &node{store: storetest.NewMem()}
		c.start(id)
	}
	r, err := ring.New(ring.Options{}, members)
	require.NoError(t, err)
	c.ring, c.epoch = r, r.Epoch()
	return c
}

// start starts or restarts a node from its store.
func (c *cluster) start(id uint64) {
	n := c.nodes[id]
	// Tests count round trips by the clock, so an fsync must not wait for more writers.
	n.Node = handlertest.Start(c.t, replica.Options{Store: n.store, Node: id, SyncIntervalLimit: -1})
	n.Placement = handlertest.View(func() (*ring.View, func()) {
		return ring.Steady(c.ring).WithEpoch(c.epoch).WithFloor(c.floor), func() {}
	})
	n.Handler.Node = handlertest.Proposer(func(deadline time.Time, key, operation []byte, done func([]byte, error)) {
		c.server(id).opts.Linear.StartForwarded(deadline, key, operation, done)
	})
}

func (c *cluster) Liveness(id uint64) core.Liveness {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.down[id] {
		return core.Down
	}
	return c.peerStatus[id]
}

func (c *cluster) Observe(id uint64, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, known := range []error{nil, core.ErrUnreachable, context.DeadlineExceeded, err} {
		if errors.Is(err, known) {
			c.observed = append(c.observed, observed{id, known})
			return
		}
	}
}

type observed struct {
	node uint64
	err  error
}

// coordinator returns a new coordinator on node id.
func (c *cluster) coordinator(id uint64) *Coordinator {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.incarnations++ // each coordinator needs its own ballots
	rt := coordinator.NewRuntime(coordinator.Options{
		Self:          id,
		View:          c.nodes[id].Placement.View,
		Transport:     handlertest.Async{Transport: &link{c, id}},
		Detector:      c,
		NodeName:      func(id uint64) string { return fmt.Sprintf("n%d", id) },
		MaxOperations: c.admission.MaxOperations,
		MaxBytes:      c.admission.MaxBytes,
		MarkDirty: func(key []byte) {
			c.mu.Lock()
			defer c.mu.Unlock()
			c.dirty[string(key)] = true
		},
	})
	opts := c.limits
	opts.Linear = linear.New(rt, linear.Options{Registers: &link{c, id}, Incarnation: c.incarnations, HLC: c.nodes[id].Clock})
	opts.SyncAsync = func(done func(error)) { go func() { done(c.sync(id)) }() }
	co := New(rt, opts)
	c.coordinators = append(c.coordinators, co)
	return co
}

// server returns the coordinator that executes operations forwarded to node id.
func (c *cluster) server(id uint64) *Coordinator {
	c.mu.Lock()
	co := c.servers[id]
	c.mu.Unlock()
	if co == nil {
		co = c.coordinator(id)
		c.mu.Lock()
		defer c.mu.Unlock()
		c.servers[id] = co
	}
	return co
}

// wait waits for the background work of all coordinators.
func (c *cluster) wait() {
	c.mu.Lock()
	coordinators := c.coordinators
	c.mu.Unlock()
	for _, co := range coordinators {
		co.Wait()
	}
}

// sync syncs a node's store, after the injected delay and unless an error is injected.
func (c *cluster) sync(id uint64) error {
	c.mu.Lock()
	delay, err := c.syncDelay[id], c.syncErrors[id]
	c.mu.Unlock()
	time.Sleep(delay)
	if err != nil {
		return err
	}
	return c.nodes[id].Data.Sync()
}

// heal ends the network faults, delivers all hints and repairs each dirty key.
func (c *cluster) heal() {
	c.mu.Lock()
	c.down, c.cut, c.slow, c.lossy = map[uint64]bool{}, map[[2]uint64]bool{}, map[uint64]time.Duration{}, false
	c.mu.Unlock()
	for id, n := range c.nodes {
		for _, kept := range n.Hints.Backlogs() {
			_, err := n.Hints.Drain(c.t.Context(), kept.Target, anyRoute{}, nil, func(page []core.PageEntry) error {
				return errOf((&link{c, id}).MergePage(c.t.Context(), kept.Target, &core.MergePageRequest{Entries: page}))
			})
			require.NoError(c.t, err)
		}
		require.Empty(c.t, n.Hints.Backlogs())
	}
	for key := range c.dirty {
		co := c.coordinator(1)
		_, err := co.Get(c.t.Context(), []byte(key), ReadOptions{R: 3, Strict: true, Repair: true})
		require.NoError(c.t, err)
		co.Wait()
	}
}

// convergedRecord checks that all owners of key have the same record, and returns it.
func (c *cluster) convergedRecord(key string) core.Record {
	var first core.Record
	for i, n := range c.ring.Replicas(ring.TokenOf([]byte(key))) {
		record, err := c.nodes[c.ring.Node(n).ID].Data.Read([]byte(key))
		require.NoError(c.t, err)
		if i == 0 {
			first = record
		}
		require.Equal(c.t, vclock.Dots(first), vclock.Dots(record), "replica %d of %s", i, key)
	}
	return first
}

func value(s string) distrib.Value { return distrib.Value{Data: []byte(s)} }

func texts(r core.Record) string {
	var out []string
	for _, s := range r {
		out = append(out, string(s.Value.Data))
	}
	return strings.Join(out, " ")
}

func TestPutGetDelete(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 1)
		for id := uint64(1); id <= 5; id++ { // both owners and non-owners coordinate
			co, key := c.coordinator(id), fmt.Appendf(nil, "key %d", id)
			put, err := co.Put(t.Context(), key, value("red"), WriteOptions{})
			require.NoError(t, err)
			require.Equal(t, 1, put.Siblings)
			require.GreaterOrEqual(t, len(put.Acks), 2)
			got, err := c.coordinator(id%5+1).Get(t.Context(), key, ReadOptions{})
			require.NoError(t, err)
			require.Equal(t, "red", texts(got.Record))
			require.Equal(t, put.Context, got.Context)

			_, err = co.Put(t.Context(), key, value("blue"), WriteOptions{W: 3})
			require.NoError(t, err)
			got, err = co.Get(t.Context(), key, ReadOptions{R: 3})
			require.NoError(t, err)
			require.Len(t, got.Record, 2, "a put with an empty context must create a sibling")
			_, err = co.Put(t.Context(), key, distrib.Value{Deleted: true}, WriteOptions{W: 3, Context: got.Context})
			require.NoError(t, err)
			got, err = co.Get(t.Context(), key, ReadOptions{R: 1})
			require.NoError(t, err)
			require.Len(t, got.Record, 1)
			require.True(t, got.Record[0].Value.Deleted)
			co.Wait()
			c.convergedRecord(string(key))
		}
		require.Empty(t, c.dirty)
	})
}

// TestOneNodeDown checks that operations with W=2 succeed while a node is down, and that hints
// later deliver the writes that it missed.
func TestOneNodeDown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 1)
		c.down[3] = true
		var work []*Coordinator
		for i := range 100 {
			co := c.coordinator([]uint64{1, 2, 4, 5}[i%4])
			_, err := co.Put(t.Context(), fmt.Appendf(nil, "k%d", i), value("v"), WriteOptions{})
			require.NoError(t, err)
			got, err := co.Get(t.Context(), fmt.Appendf(nil, "k%d", i), ReadOptions{})
			require.NoError(t, err)
			require.Equal(t, "v", texts(got.Record))
			work = append(work, co)
		}
		for _, co := range work {
			co.Wait()
		}
		require.Empty(t, c.dirty, "every write must have reached three nodes")
		kept := int64(0)
		for _, n := range c.nodes {
			for _, k := range n.Hints.Backlogs() {
				require.EqualValues(t, 3, k.Target)
				kept += k.Bytes
			}
		}
		require.NotZero(t, kept)
		c.heal()
		for i := range 100 {
			require.Equal(t, "v", texts(c.convergedRecord(fmt.Sprintf("k%d", i))))
		}
	})
}

// TestFallbackWritesAreDurable checks that an acknowledged hint survives a crash of the fallback,
// whatever sync mode the writer requested.
func TestFallbackWritesAreDurable(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 1)
		key := []byte("k")
		owners := c.ring.Replicas(ring.TokenOf(key))
		for _, i := range owners[1:] {
			c.down[c.ring.Node(i).ID] = true
		}
		co := c.coordinator(c.ring.Node(owners[0]).ID)
		put, err := co.Put(t.Context(), key, value("v"), WriteOptions{Sync: core.SyncSoon})
		require.NoError(t, err)
		co.Wait()
		fallbacks := 0
		for _, at := range put.Acks {
			if at.FallbackFor == 0 {
				continue
			}
			fallbacks++
			n := c.nodes[at.Node]
			n.store = n.store.Crash(0)
			c.start(at.Node)
			record, err := n.Hints.Read(&core.ReadRequest{Key: key, HintFor: at.FallbackFor})
			require.NoError(t, err)
			require.Equal(t, "v", texts(record))
		}
		require.Positive(t, fallbacks)
	})
}

// TestThreeNodesOneDown checks that an owner stores the hint if the cluster has no fallback node.
func TestThreeNodesOneDown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newClusterOf(t, 1, 3)
		c.down[3] = true
		co := c.coordinator(1)
		for i := range 50 {
			put, err := co.Put(t.Context(), fmt.Appendf(nil, "k%d", i), value("v"), WriteOptions{})
			require.NoError(t, err)
			require.ElementsMatch(t, []Ack{{Node: 1}, {Node: 2}}, put.Acks, "a hint on an owner must not count toward the quorum")
		}
		co.Wait()
		require.Empty(t, c.dirty)
		hinted := 0
		for id := uint64(1); id <= 2; id++ { // the first owner to acknowledge stores the hint
			require.NoError(t, c.nodes[id].Hints.Scan(3, func([]byte) error {
				hinted++
				return nil
			}))
		}
		require.Equal(t, 50, hinted)
		c.heal()
		for i := range 50 {
			require.Equal(t, "v", texts(c.convergedRecord(fmt.Sprintf("k%d", i))))
		}
	})
}

// TestTooManySiblings checks that a write beyond the sibling limit fails and leaves no hint.
func TestTooManySiblings(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 1)
		co := c.coordinator(1)
		for range distrib.MaxSiblings {
			_, err := co.Put(t.Context(), []byte("k"), value("v"), WriteOptions{W: 3})
			require.NoError(t, err)
			co.Wait()
		}
		_, err := co.Put(t.Context(), []byte("k"), value("v"), WriteOptions{})
		var e *coordinator.Error
		require.ErrorAs(t, err, &e)
		require.Equal(t, coordinator.Failed, e.Outcome)
		require.ErrorIs(t, err, core.ErrTooManySiblings)
		co.Wait()
		for id := range c.nodes {
			require.Empty(t, c.nodes[id].Hints.Backlogs())
		}
		require.Len(t, c.convergedRecord("k"), distrib.MaxSiblings)
	})
}

// TestHangingNode checks that an unresponsive node delays an operation only until it is replaced.
func TestHangingNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 1)
		key := []byte("k")
		owners := c.ring.Replicas(ring.TokenOf(key))
		self, hangs := c.ring.Node(owners[0]).ID, c.ring.Node(owners[1]).ID
		c.cut[[2]uint64{self, hangs}] = true
		co := c.coordinator(self)
		start := time.Now()
		_, err := co.Put(t.Context(), key, value("v"), WriteOptions{})
		require.NoError(t, err)
		require.Less(t, time.Since(start), 100*time.Millisecond, "the other two owners form a quorum")
		got, err := co.Get(t.Context(), key, ReadOptions{})
		require.NoError(t, err)
		require.Equal(t, "v", texts(got.Record))
		require.Less(t, time.Since(start), 3*time.Second)
		co.Wait()
		require.Empty(t, c.dirty)
		c.heal()
		require.Equal(t, "v", texts(c.convergedRecord("k")))
	})
}

// TestPartition checks that writes on both sides of a partition become siblings after it heals.
func TestPartition(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 1)
		side := map[uint64]int{1: 0, 2: 0, 3: 1, 4: 1, 5: 1}
		for a := range side {
			for b := range side {
				c.cut[[2]uint64{a, b}] = side[a] != side[b]
			}
		}
		for id, text := range map[uint64]string{1: "left", 4: "right"} {
			co := c.coordinator(id)
			ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
			_, err := co.Put(ctx, []byte("k"), value(text), WriteOptions{})
			cancel()
			require.NoError(t, err, "%s", text)
			co.Wait()
		}
		c.heal()
		require.ElementsMatch(t, []string{"left", "right"}, strings.Fields(texts(c.convergedRecord("k"))))
		co := c.coordinator(2)
		got, err := co.Get(t.Context(), []byte("k"), ReadOptions{})
		require.NoError(t, err)
		put, err := co.Put(t.Context(), []byte("k"), value("both"), WriteOptions{Context: got.Context})
		require.NoError(t, err)
		require.Equal(t, 1, put.Siblings)
		co.Wait()
		require.Equal(t, "both", texts(c.convergedRecord("k")))
	})
}

func TestQuorumAll(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		co := newCluster(t, 1).coordinator(1)
		put, err := co.Put(t.Context(), []byte("k"), value("v"), WriteOptions{W: All})
		require.NoError(t, err)
		require.Len(t, put.Acks, 3)
		got, err := co.Get(t.Context(), []byte("k"), ReadOptions{R: All})
		require.NoError(t, err)
		require.Len(t, got.Acks, 3)
		_, err = co.Get(t.Context(), []byte("k"), ReadOptions{R: 4})
		require.Equal(t, &SizeError{"R", 4, 3}, errors.Unwrap(err))
	})
}

// anyRoute is a hint.Router that blocks no hint.
type anyRoute struct{}

func (anyRoute) CheckDelivery(uint64, []byte) (uint64, error) { return 0, nil }
func (anyRoute) View() (*ring.View, func())                   { return nil, func() {} }
