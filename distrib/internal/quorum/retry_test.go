package quorum

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/coordinator"
	"github.com/cambiumdb/cambium/distrib/internal/core"
	"github.com/cambiumdb/cambium/distrib/internal/recovery"
	"github.com/cambiumdb/cambium/distrib/internal/ring"
	"github.com/cambiumdb/cambium/distrib/internal/vclock"
)

// overwrite reads and overwrites key the given number of times, rotating through the coordinators
// in by.
func (c *cluster) overwrite(key []byte, times int, by ...uint64) {
	for n := range times {
		co := c.coordinator(by[n%len(by)])
		got, err := co.Get(c.t.Context(), key, ReadOptions{})
		require.NoError(c.t, err)
		require.Len(c.t, vclock.Visible(got.Record), 1, "before write %d", n)
		_, err = co.Put(c.t.Context(), key, value(fmt.Sprintf("v%d", n)), WriteOptions{Context: got.Context, Since: distrib.TimestampOf(time.Now())})
		require.NoError(c.t, err)
	}
}

// blockFirstWrites blocks first writes on a node until release is called.
func (c *cluster) blockFirstWrites(id uint64) (release func()) {
	ch := make(chan struct{})
	c.mu.Lock()
	defer c.mu.Unlock()
	c.blocked = map[uint64]chan struct{}{id: ch}
	return func() {
		c.mu.Lock()
		defer c.mu.Unlock()
		c.blocked = nil
		close(ch)
	}
}

// TestLateFirstWrite sends a first write to two nodes, one of which stores it only after the key
// has been overwritten 20 times. That copy must not reappear, whichever node assigned the winning
// dot and whether or not the late node received the overwrites.
func TestLateFirstWrite(t *testing.T) {
	for _, taken := range []string{"second", "first"} {
		for _, cut := range []bool{false, true} {
			t.Run(fmt.Sprintf("dot from the %s node, late node partitioned: %v", taken, cut), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) { lateFirst(t, taken == "first", cut) })
			})
		}
	}
}

// lateFirst writes a key of nodes 1, 2 and 3 through node 4. If firstIsTaken is set, the first
// owner is slow and the second is blocked. Otherwise the first owner is blocked.
func lateFirst(t *testing.T, firstIsTaken, cut bool) {
	c := newCluster(t, 1)
	co, key := c.coordinator(4), c.ownedBy(1, 2, 3)
	ids := c.writeOrder(co, key)
	first, late := ids[0], ids[0]
	if firstIsTaken {
		late = ids[1]
		c.slow[first] = 150 * time.Millisecond
	}
	release := c.blockFirstWrites(late)
	isolate := func(is bool) {
		c.mu.Lock()
		defer c.mu.Unlock()
		for id := uint64(1); id <= 5; id++ {
			c.cut[[2]uint64{id, late}] = is && id != late
		}
		if is {
			c.peerStatus[late] = core.Down
		} else {
			delete(c.peerStatus, late)
		}
	}
	put, err := co.Put(t.Context(), key, value("old"), WriteOptions{})
	require.NoError(t, err)
	require.NotEqual(t, late, put.Dot.Node)
	require.Equal(t, firstIsTaken, put.Dot.Node == first)
	delete(c.slow, first)
	if cut {
		isolate(true)
	}
	by := []uint64{1, 2, 3, 4, 5}
	by = append(by[:late-1], by[late:]...) // the late node is paused, so it cannot coordinate
	c.overwrite(key, 20, by...)
	release()
	synctest.Wait()
	isolate(false)
	c.wait()
	c.heal()
	require.Equal(t, "v19", texts(vclock.Visible(c.convergedRecord(string(key)))))
	for id := uint64(1); id <= 5; id++ {
		got, err := c.coordinator(id).Get(t.Context(), key, ReadOptions{R: All})
		require.NoError(t, err)
		require.Equal(t, "v19", texts(vclock.Visible(got.Record)))
	}
	c.wait()
}

// writeOrder returns the owners of key in the order in which a put through co tries them.
func (c *cluster) writeOrder(co *Coordinator, key []byte) (ids []uint64) {
	for _, s := range co.writeCandidates(ring.Steady(c.ring), ring.TokenOf(key), true).owners {
		ids = append(ids, s.Node)
	}
	return ids
}

// TestLateAttempt sends one write through two coordinators, and delays the first attempt for a long
// time. That attempt must not create a sibling, because the second was flagged as a retry.
func TestLateAttempt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 1)
		key, op := c.ownedBy(1, 2, 3), distrib.OpID{9}
		one, other := c.coordinator(4), c.coordinator(5)
		late := c.writeOrder(one, key)[0]
		release := c.blockFirstWrites(late)
		ended := make(chan error)
		go func() {
			_, err := one.Put(t.Context(), key, value("old"), WriteOptions{Op: op, W: 1, Strict: true})
			ended <- err
		}()
		time.Sleep(time.Millisecond)
		c.mu.Lock()
		c.peerStatus[late] = core.Down // make the retry use other owners
		c.mu.Unlock()
		put, err := other.Put(t.Context(), key, value("old"), WriteOptions{Op: op, Retried: true})
		require.NoError(t, err)
		require.True(t, put.Context.HasOp(op))
		c.overwrite(key, 20, 5)
		release()
		require.NoError(t, <-ended)
		c.wait()
		c.heal()
		c.mu.Lock()
		c.peerStatus = map[uint64]core.Liveness{}
		c.mu.Unlock()
		got, err := other.Get(t.Context(), key, ReadOptions{R: All, Repair: true})
		require.NoError(t, err)
		require.Equal(t, "v19", texts(vclock.Visible(got.Record)))
	})
}

// TestRetryThatCannotReadHistory sends a retry to an owner that has missed the first attempt, and
// that gets no replies to its reads. The other owners have overwritten and evicted the operation,
// so a second copy would bring the old value back.
func TestRetryThatCannotReadHistory(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newClusterOf(t, 1, 3)
		key, write := []byte("k"), WriteOptions{Op: distrib.OpID{9}, Since: distrib.TimestampOf(time.Now())}
		c.down[3] = true
		_, err := c.coordinator(1).Put(t.Context(), key, value("old"), write)
		require.NoError(t, err)
		c.overwrite(key, 20, 1, 2)
		c.wait()

		c.down[3], c.losesReads, write.Retried = false, map[uint64]bool{1: true, 2: true}, true
		_, err = c.coordinator(3).Put(t.Context(), key, value("old"), write)
		c.wait()
		c.losesReads = nil
		c.heal()
		require.Equal(t, "v19", c.visible(key))
		require.Error(t, err)
	})
}

// TestRetryWhileOwnersRebuild checks that a retry needs no fallback if all owners are up.
func TestRetryWhileOwnersRebuild(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newClusterOf(t, 1, 3)
		c.nodes[2].SetRebuildState(recovery.RebuildFromLive)
		c.nodes[3].SetRebuildState(recovery.RebuildFromLive)
		_, err := c.coordinator(1).Put(t.Context(), []byte("k"), value("v"), WriteOptions{Retried: true, Since: 1})
		require.NoError(t, err)
		c.wait()
	})
}

// TestRetriedFlagIsReplicated checks that all copies of a write are flagged as retried if a second
// node may have assigned it a dot.
func TestRetriedFlagIsReplicated(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 1)
		co, key := c.coordinator(4), c.ownedBy(1, 2, 3)
		ids := c.writeOrder(co, key)
		c.slow[ids[0]] = 150 * time.Millisecond
		release := c.blockFirstWrites(ids[1])
		_, err := co.Put(t.Context(), key, value("v"), WriteOptions{W: 2, Op: distrib.OpID{1}})
		require.NoError(t, err)
		time.Sleep(time.Second)
		for _, id := range ids {
			record, err := c.nodes[id].Data.Read(key)
			require.NoError(t, err)
			if id != ids[1] || len(record) > 0 {
				require.True(t, record[0].Retried, "node %d", id)
			}
		}
		release()
		co.Wait()
		require.True(t, c.convergedRecord(string(key))[0].Retried)

		_, err = co.Put(t.Context(), []byte("usual"), value("v"), WriteOptions{})
		require.NoError(t, err)
		co.Wait()
		require.False(t, c.convergedRecord("usual")[0].Retried)
	})
}

// TestReadAfterOpIDEviction checks that read repair converges in this case: two nodes hold
// different dots of one write, and the third has overwritten one of them and evicted the operation
// ID.
func TestReadAfterOpIDEviction(t *testing.T) {
	first, again := distrib.Sibling{Dot: dotOf("a"), Op: distrib.OpID{1}}, distrib.Sibling{Dot: dotOf("b"), Op: distrib.OpID{1}}
	later := distrib.Sibling{Dot: dotOf("c"), Op: distrib.OpID{2}, Past: vclock.ContextFromClock(vclock.Clock{}.With(first.Dot))}
	held := map[uint64]core.Record{1: {first}, 2: {again}, 3: {later}}
	r := newReadState(candidates{owners: jointReplicas([]uint64{1, 2, 3}, nil), reachable: 3}, 3)
	for requests := r.start(); len(requests) > 0; requests = requests[1:] {
		reply := &core.ReadReply{Record: held[requests[0].Node]}
		if requests[0].digest {
			reply = &core.ReadReply{Dots: vclock.Dots(held[requests[0].Node])}
		}
		requests = append(requests, r.handleReply(requests[0].attempt, reply)...)
	}
	require.Equal(t, coordinator.OK, r.outcome())
	for _, record := range held {
		require.Equal(t, vclock.Dots(r.record), vclock.Dots(vclock.Merge(record, r.record)))
	}
}
