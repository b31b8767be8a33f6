package node

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/client"
	"github.com/cambiumdb/cambium/internal/testing/testenv"
	"github.com/cambiumdb/cambium/internal/tool/freeport"
)

// TestHotKeyShare compares the busiest node's share of a hot key's reads with and without read
// replicas, on seven nodes. Run it with -v to see the figures.
func TestHotKeyShare(t *testing.T) {
	testenv.Acceptance(t)
	var off, on float64
	t.Run("off", func(t *testing.T) { off = busiestShare(t, false) })
	t.Run("on", func(t *testing.T) { on = busiestShare(t, true) })
	t.Logf("the busiest node's share is %.3f with read replicas and %.3f without: a ratio of %.2f", on, off, on/off)
	require.LessOrEqual(t, on, 0.75*off)
	require.LessOrEqual(t, on, 0.75/3, "a third is the lowest possible share with three replicas")
}

// sevenNodes starts a cluster, and returns its nodes and their addresses.
func sevenNodes(t *testing.T, readReplicas bool) (*testCluster, []*Node, []string) {
	const nodes = 7
	c := newTestCluster(t, 0)
	addrs, err := freeport.Find(c.host, nodes)
	require.NoError(t, err)
	started := make([]*Node, nodes)
	var starts errgroup.Group
	for i := range started {
		o := c.config(fmt.Sprintf("n%d", i+1))
		o.Listen, o.Join, o.BootstrapExpect, o.Logger, o.DisableReadReplicas = addrs[i], addrs, nodes, nil, !readReplicas
		o.hooks.hotReadRate = 10 // a busy machine may not reach the default
		o.hooks.replicaTimeout = time.Minute
		starts.Go(func() (err error) {
			started[i], err = c.tryStart(o)
			return err
		})
	}
	err = starts.Wait()
	for _, n := range started {
		if n != nil {
			c.nodes[n.cfg.Name] = n
		}
	}
	require.NoError(t, err)
	c.awaitGossip()
	return c, started, addrs
}

// busiestShare floods a key and returns the busiest node's share of the reads that the nodes serve,
// as coordinators or as replicas.
func busiestShare(t *testing.T, readReplicas bool) float64 {
	const clients, getsPerClient = 12, 250
	c, started, addrs := sevenNodes(t, readReplicas)
	c.put("n1", "hot", "v", nil)

	var all []*client.Client
	for range clients {
		kv, err := client.Open(t.Context(), client.Options{Endpoints: addrs, Timeout: longTimeout})
		require.NoError(t, err)
		defer kv.Close()
		all = append(all, kv)
	}
	// One get is in flight at a time. Concurrent gets would queue on a slow machine, and the
	// clients would hedge them to other nodes even without read replicas.
	flood := func(gets int) {
		for range gets {
			for _, kv := range all {
				_, err := kv.Get(t.Context(), []byte("hot"), client.GetOptions{MaxStaleness: time.Second})
				require.NoError(t, err)
			}
		}
	}
	for end := time.Now().Add(2 * time.Minute); readReplicas && nodesWithCopies(started) < 5; {
		require.True(t, time.Now().Before(end), "the key gains read replicas")
		flood(100)
	}

	before := readsServed(t, started)
	flood(getsPerClient)
	reads, total := readsServed(t, started), 0.0
	for i := range reads {
		reads[i] -= before[i]
		total += reads[i]
	}
	t.Logf("%d gets caused %v reads on the nodes", clients*getsPerClient, reads)
	require.GreaterOrEqual(t, total, float64(clients*getsPerClient))
	if !readReplicas {
		require.Zero(t, nodesWithCopies(started))
	}
	c.eventually("the key loses its read replicas", func() bool { return nodesWithCopies(started) == 0 })
	return slices.Max(reads) / total
}

func nodesWithCopies(nodes []*Node) (n int) {
	for _, node := range nodes {
		n += node.server.Service.ReadReplicas().Copies
	}
	return n
}

// readsServed returns the number of client operations and replica reads in each node's metrics.
func readsServed(t *testing.T, nodes []*Node) []float64 {
	reads := make([]float64, len(nodes))
	for i, n := range nodes {
		families, err := n.registry.Gather()
		require.NoError(t, err)
		for _, f := range families {
			for _, m := range f.GetMetric() {
				switch f.GetName() {
				case "cambium_operation_duration_seconds":
					reads[i] += float64(m.GetHistogram().GetSampleCount())
				case "cambium_replica_reads_total":
					reads[i] += m.GetCounter().GetValue()
				}
			}
		}
	}
	return reads
}

// TestStalenessBoundUnderFaults reads a counter through client caches and read replicas while it
// grows. Each node in turn is cut off from its peers but not from the clients, and one crashes.
func TestStalenessBoundUnderFaults(t *testing.T) {
	testenv.Acceptance(t)
	c, nodes, addrs := sevenNodes(t, true)
	ctx, cancel := context.WithCancel(t.Context())
	var load sync.WaitGroup
	defer load.Wait()
	defer cancel()
	counter := &staleCounter{}
	run := func(cacheBytes int, step func(context.Context, *client.Client)) {
		kv, err := client.Open(ctx, client.Options{Endpoints: addrs, CacheBytes: cacheBytes})
		require.NoError(t, err)
		load.Go(func() {
			defer kv.Close()
			for ; ctx.Err() == nil; time.Sleep(2 * time.Millisecond) {
				step(ctx, kv)
			}
		})
	}
	run(0, counter.increment)
	for i := range 12 {
		run(i%2<<20, func(ctx context.Context, kv *client.Client) { counter.check(ctx, t, kv) })
	}
	// progress waits until the counter has grown for several times the bound, and was read then.
	progress := func() {
		since := time.Now().Add(3 * staleCounterBound)
		c.eventually("the counter grows", func() bool { return counter.valueAt(time.Now()) > counter.valueAt(since) })
		reads := counter.reads.Load()
		c.eventually("the gets continue", func() bool { return counter.reads.Load() > reads+100 })
	}

	var names []string
	for _, n := range nodes {
		names = append(names, n.cfg.Name)
	}
	for _, n := range nodes {
		c.eventually("the key has read replicas", func() bool { return nodesWithCopies(nodes) >= 5 })
		n.faults.Set(names, names, 0)
		progress()
		n.faults.Set(nil, nil, 0)
		c.awaitGossip()
	}
	c.crash("n1")
	nodes[0].server.Service.Close() // ends the workers of its sessions
	progress()
	t.Logf("checked %d gets, of which %d missed an increment within the bound", counter.reads.Load(), counter.stale.Load())
	require.Positive(t, counter.stale.Load())
}

const staleCounterBound = 300 * time.Millisecond

// staleCounter is the key "hot", with the history of its only writer.
type staleCounter struct {
	reads, stale atomic.Int64

	mu           sync.Mutex  // guards acknowledged
	acknowledged []time.Time // element i is a time by which the counter had exceeded i
}

func counterValue(siblings []distrib.Sibling) (n int) {
	for _, s := range siblings {
		n, _ = strconv.Atoi(string(s.Value.Data))
	}
	return n
}

// valueAt returns the greatest value that had been acknowledged at a time.
func (s *staleCounter) valueAt(at time.Time) int {
	s.mu.Lock()
	defer s.mu.Unlock()
	n, _ := slices.BinarySearchFunc(s.acknowledged, at, time.Time.Compare)
	return n
}

func (s *staleCounter) increment(ctx context.Context, kv *client.Client) {
	var next int
	_, err := kv.Update(ctx, []byte("hot"), func(old []distrib.Sibling) ([]byte, error) {
		next = counterValue(old) + 1
		return []byte(strconv.Itoa(next)), nil
	}, client.UpdateOptions{Level: client.Level{Consistency: client.Linearizable}})
	s.mu.Lock()
	defer s.mu.Unlock()
	for err == nil && len(s.acknowledged) < next {
		s.acknowledged = append(s.acknowledged, time.Now())
	}
}

// check reads the counter with a bound. A get may fail, but must not be older than it states.
func (s *staleCounter) check(ctx context.Context, t *testing.T, kv *client.Client) {
	began := time.Now()
	item, err := kv.Get(ctx, []byte("hot"), client.GetOptions{MaxStaleness: staleCounterBound, Level: client.Level{Strict: true}})
	if err != nil {
		return
	}
	got := counterValue(item.CurrentSiblings())
	assert.LessOrEqual(t, item.Age, staleCounterBound)
	assert.GreaterOrEqual(t, got, s.valueAt(began.Add(-item.Age)), "a result of age %s", item.Age)
	s.reads.Add(1)
	if got < s.valueAt(began) {
		s.stale.Add(1)
	}
}
