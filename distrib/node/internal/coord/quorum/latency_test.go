package quorum

import (
	"fmt"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/internal/flow/peerstats"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
	"github.com/cambiumdb/cambium/distrib/internal/model/vclock"
	"github.com/cambiumdb/cambium/distrib/node/internal/coord/coordinator"
	"github.com/cambiumdb/cambium/internal/testing/testenv"
)

// requireDoneWithin checks that f succeeds within limit.
func requireDoneWithin(t *testing.T, limit time.Duration, label string, f func() error) {
	start := time.Now()
	require.NoError(t, f(), label)
	require.LessOrEqual(t, time.Since(start), limit, label)
}

// TestSlowNode checks that a slow owner is replaced quickly, wherever it is in the preference list.
// Its late reply must still count, so that the key is not marked dirty.
func TestSlowNode(t *testing.T) {
	for seed := range testenv.Seeds(t, uint64(20)) {
		synctest.Test(t, func(t *testing.T) {
			c := newCluster(t, seed)
			co, key := c.coordinator(4), c.ownedBy(1, 2, 3)
			for id := range uint64(3) {
				c.slow[id+1] = time.Duration(seed%3) * 200 * time.Millisecond
				requireDoneWithin(t, time.Second, "put", func() error { return errOf(co.Put(t.Context(), key, value("v"), WriteOptions{})) })
				requireDoneWithin(t, time.Second, "get", func() error { return errOf(co.Get(t.Context(), key, ReadOptions{})) })
				co.Wait()
				delete(c.slow, id+1)
			}
			require.Empty(t, c.dirty)
			c.heal()
			require.Len(t, c.convergedRecord(string(key)), 3)
		})
	}
}

// TestBusyOwnersGetNoHints delays all owners beyond their slow thresholds. Only a timeout may cause
// a hint.
func TestBusyOwnersGetNoHints(t *testing.T) {
	for last, wantHints := range map[time.Duration]int{time.Second: 0, time.Minute: 1} {
		synctest.Test(t, func(t *testing.T) {
			c := newClusterOf(t, 1, 3)
			c.mergeDelay = map[uint64]time.Duration{1: 300 * time.Millisecond, 2: 400 * time.Millisecond, 3: last}
			require.NoError(t, errOf(c.coordinator(1).Put(t.Context(), []byte("k"), value("v"), WriteOptions{})))
			c.wait()
			require.Equal(t, 3+wantHints, c.writes)
			require.Len(t, c.nodes[1].Hints.Backlogs(), wantHints)
			require.Empty(t, c.dirty)
		})
	}
}

// TestSlowThresholdIsPerNode checks that a node that has always been slow gets no hint, but that a
// normally fast node with the same latency does. The hint must not count while the owner is alive.
func TestSlowThresholdIsPerNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 1)
		co, key := c.coordinator(4), c.ownedBy(1, 2, 3)
		c.slow[1], c.slow[2], c.slow[3] = 200*time.Millisecond, time.Millisecond, time.Millisecond
		var seen vclock.Clock
		put := func() (hintsFor []uint64) {
			r, err := co.Put(t.Context(), key, value("v"), WriteOptions{W: 3, Context: seen})
			require.NoError(t, err)
			co.Wait()
			seen = r.Context
			require.ElementsMatch(t, []Ack{{Node: 1}, {Node: 2}, {Node: 3}}, r.Acks)
			for _, k := range c.nodes[5].Hints.Backlogs() {
				_, err := c.nodes[5].Hints.Drain(t.Context(), k.Target, anyRoute{}, nil, func([]core.PageEntry) error { return nil })
				require.NoError(t, err)
				hintsFor = append(hintsFor, k.Target)
			}
			return hintsFor
		}
		require.Contains(t, put(), uint64(1), "node 1 has no samples yet, so it must be replaced")
		for range 100 {
			put()
		}
		require.Empty(t, put())
		c.slow[1], c.slow[2] = time.Millisecond, 200*time.Millisecond
		require.Contains(t, put(), uint64(2))
	})
}

// TestSlowThresholdAfterStall checks that a thousand late or missing replies, as after a pause or a
// partition, do not delay the reaction to the next fault.
func TestSlowThresholdAfterStall(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 1)
		co := c.coordinator(4)
		co.hedges.Burst = 0 // disable hedging
		all := func(n int) {
			var begun sync.WaitGroup
			for i := range n {
				key := fmt.Appendf(nil, "key%d", i)
				begun.Go(func() { _, _ = co.Put(t.Context(), key, value("v"), WriteOptions{}) })
				begun.Go(func() { _, _ = co.Get(t.Context(), key, ReadOptions{}) })
			}
			begun.Wait()
			co.Wait()
		}
		for id := range uint64(5) {
			c.slow[id+1] = time.Millisecond
		}
		for range 20 {
			all(200)
		}
		for _, stall := range []time.Duration{1500 * time.Millisecond, time.Minute} {
			c.slow[1] = stall
			all(1000)
			c.slow[1] = time.Minute
			key := c.ownedBy(1, 2, 3)
			require.Less(t, peerstats.SlowThreshold(co.Peers.Get(1).WriteP99(), 0, time.Hour), 150*time.Millisecond)
			requireDoneWithin(t, 150*time.Millisecond, "put", func() error { return errOf(co.Put(t.Context(), key, value("v"), WriteOptions{})) })
			// Ask node 1 first, although its latency puts it last.
			nodes := candidates{owners: []ring.Replica{{Node: 1, Configs: ring.Outgoing}, {Node: 2, Configs: ring.Outgoing}}, reachable: 2}
			requireDoneWithin(t, 150*time.Millisecond, "get", func() error {
				g, decided := co.newGet(t.Context(), key, nodes, 1), make(chan struct{})
				g.notify = func() { close(decided) }
				g.start(true)
				<-decided
				return errOf(g.callerResult(nil))
			})
			co.Wait()
			c.slow[1] = time.Millisecond
		}
	})
}

// TestUnresponsiveNodeIsReported checks that a timeout is reported to the failure detector, unless
// the node has replied to another request since.
func TestUnresponsiveNodeIsReported(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 1)
		co, key := c.coordinator(4), c.ownedBy(1, 2, 3)
		putSlow := func(first time.Duration) {
			c.mu.Lock()
			c.slow[1] = first
			c.mu.Unlock()
			require.NoError(t, errOf(co.Put(t.Context(), key, value("v"), WriteOptions{})))
		}
		silent := func() bool {
			time.Sleep(3 * time.Second)
			c.mu.Lock()
			defer c.mu.Unlock()
			return slices.Contains(c.observed, observed{1, coordinator.ErrNoResponse})
		}
		putSlow(time.Minute)
		time.Sleep(time.Second)
		putSlow(time.Millisecond)
		require.False(t, silent())
		putSlow(time.Minute)
		require.True(t, silent())
		co.Wait()
	})
}

// TestHedge checks that unusually slow reads are hedged, within the throttler's limit.
func TestHedge(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 1)
		co := c.coordinator(4)
		key := c.keyWithReplicas(1, 2, 3) // node 4 asks node 1 first, even after a late read
		for id := range uint64(5) {
			c.slow[id+1] = time.Millisecond
		}
		var first uint64
		get := func() time.Duration {
			start := time.Now()
			got, err := co.Get(t.Context(), key, ReadOptions{R: 1})
			require.NoError(t, err)
			if first == 0 {
				first = got.Acks[0].Node
			}
			return time.Since(start)
		}
		for range 2000 {
			get()
		}
		co.Wait()
		require.LessOrEqual(t, c.reads, 2000+2000/hedgeEvery)
		c.slow[first] = 500 * time.Millisecond
		c.reads = 0
		for range hedgeBurst {
			require.Less(t, get(), 10*time.Millisecond)
		}
		require.Equal(t, 2*hedgeBurst, c.reads)
		require.GreaterOrEqual(t, get(), 10*time.Millisecond, "the hedge tokens must be used up")
		co.Wait()
	})
}

// TestLocalReplicaHangs checks that a hanging local store blocks only the first caller, and not
// later ones.
func TestLocalReplicaHangs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 1)
		co, key := c.coordinator(1), c.ownedBy(1, 2, 3)
		c.slow[1] = time.Minute
		first := make(chan error)
		go func() { first <- errOf(co.Put(t.Context(), key, value("v"), WriteOptions{})) }()
		time.Sleep(time.Second)
		requireDoneWithin(t, time.Second, "put", func() error { return errOf(co.Put(t.Context(), key, value("v"), WriteOptions{})) })
		requireDoneWithin(t, time.Second, "get", func() error { return errOf(co.Get(t.Context(), key, ReadOptions{})) })
		require.NoError(t, <-first)
		c.mu.Lock()
		delete(c.slow, 1)
		c.mu.Unlock()
		co.Wait()
		require.NoError(t, errOf(co.Get(t.Context(), key, ReadOptions{R: 3})))
		require.False(t, co.slowLocalReads.Load())
		co.Wait()
		c.heal()
		require.Len(t, c.convergedRecord(string(key)), 2)
	})
}

// TestLocalWritesStall is like TestLocalReplicaHangs, but the replica still answers reservations.
func TestLocalWritesStall(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 1)
		co, key := c.coordinator(1), c.ownedBy(1, 2, 3)
		put := func() error {
			ticket, err := c.reserve(co, key, WriteOptions{})
			if err != nil {
				return err
			}
			return errOf(c.store(co, key, ticket, "v", WriteOptions{}))
		}
		c.mergeDelay[1] = time.Minute
		first := make(chan error)
		go func() { first <- put() }()
		time.Sleep(time.Second)
		requireDoneWithin(t, time.Second, "put", put)
		require.NoError(t, <-first)
		co.Wait()
		clear(c.mergeDelay)
		require.NoError(t, put())
		co.Wait()
		require.False(t, co.slowLocalWrites.Load())
	})
}

// TestHedgeDelayIsBounded checks that one node's large latency estimate does not keep a get from
// replacing another node that hangs.
func TestHedgeDelayIsBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newClusterOf(t, 2, 3)
		co, key := c.coordinator(1), []byte("k")
		others := slices.DeleteFunc(c.ownersOf("k"), func(id uint64) bool { return id == 1 })
		for range 200 {
			co.Peers.Get(1).RecordUnansweredRead(10 * time.Second)
		}
		c.slow[others[0]] = time.Minute // the first quorum is this node and node 1
		for co.hedges.Take() {
		}
		co.hedges.Refund()
		requireDoneWithin(t, 2*peerstats.MaxHedgeDelay, "get", func() error { return errOf(co.Get(t.Context(), key, ReadOptions{Strict: true})) })
		requireDoneWithin(t, 3*time.Second, "get without a hedge", func() error { return errOf(co.Get(t.Context(), key, ReadOptions{Strict: true})) })
		co.Wait()
	})
}
