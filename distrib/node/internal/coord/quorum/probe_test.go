package quorum

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/node/internal/coord/coordinator"
)

// TestNodesWronglyMarkedDown checks that healthy nodes that are marked down do not make operations
// fail, and are reported as up. They are probed only if an operation needs them.
func TestNodesWronglyMarkedDown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 1)
		co, key := c.coordinator(1), c.ownedBy(1, 2, 3)
		markDown := func() {
			co.Wait()
			c.mu.Lock()
			defer c.mu.Unlock()
			c.peerStatus[2], c.peerStatus[3], c.observed = core.Down, core.Down, nil
		}
		markDown()
		put, err := co.Put(t.Context(), key, value("v"), WriteOptions{})
		require.NoError(t, err)
		require.NotContains(t, put.Acks, Ack{Node: 2}, "fallbacks must replace the owners that are marked down")
		co.Wait()
		require.Zero(t, c.reads)

		markDown()
		put, err = co.Put(t.Context(), key, value("w"), WriteOptions{Strict: true, W: All, Context: put.Context})
		require.NoError(t, err)
		require.ElementsMatch(t, []Ack{{Node: 1}, {Node: 2}, {Node: 3}}, put.Acks)
		co.Wait()
		require.Contains(t, c.observed, observed{2, nil})
		require.Contains(t, c.observed, observed{3, nil})

		markDown()
		got, err := co.Get(t.Context(), key, ReadOptions{Strict: true, R: All})
		require.NoError(t, err)
		require.Equal(t, "w", texts(got.Record))
		require.Len(t, got.Acks, 3)

		markDown()
		// Node 1 rejects the write, so both other owners are needed.
		c.slow[1], c.overloaded[1] = time.Millisecond, true
		put, err = co.Put(t.Context(), key, value("x"), WriteOptions{Strict: true, Context: got.Context})
		require.NoError(t, err)
		require.ElementsMatch(t, []Ack{{Node: 2}, {Node: 3}}, put.Acks)
		co.Wait()
		c.overloaded[1] = false

		markDown()
		var began sync.WaitGroup
		began.Add(2)
		co.StartPut(t.Context(), key, value("y"), WriteOptions{Strict: true}, func(_ *WriteResult, err error) {
			require.NoError(t, err)
			began.Done()
		})
		co.StartGet(t.Context(), key, ReadOptions{Strict: true, R: 2}, func(_ *ReadResult, err error) {
			require.NoError(t, err)
			began.Done()
		})
		began.Wait()
		co.Wait()
	})
}

// TestMinority checks that operations fail if the other nodes really are down, and send only
// probes. Each node gets one probe at a time, and none for a while after a failed one.
func TestMinority(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 1)
		co, key := c.coordinator(1), c.ownedBy(1, 2, 3)
		for id := uint64(2); id <= 5; id++ {
			c.peerStatus[id], c.cut[[2]uint64{1, id}] = core.Down, true
		}
		try := func(i int) error {
			if i%2 == 0 {
				return errOf(co.Put(t.Context(), key, value("v"), WriteOptions{}))
			}
			return errOf(co.Get(t.Context(), key, ReadOptions{}))
		}
		start := time.Now()
		var all sync.WaitGroup
		for i := range 100 {
			all.Go(func() {
				time.Sleep(time.Duration(i) * time.Millisecond)
				requireFailure(t, try(i), coordinator.Failed, " down; n")
			})
		}
		all.Wait()
		require.Equal(t, coordinator.MinProbeTimeout, time.Since(start))
		for i := range 100 {
			requireFailure(t, try(i), coordinator.Failed, "0 of 2 required replicas acknowledged: n")
		}
		require.Equal(t, coordinator.MinProbeTimeout, time.Since(start), "cached probe failures must fail operations immediately")
		co.Wait()
		require.Equal(t, 2, c.reads, "want one probe per owner")
		time.Sleep(coordinator.FailedProbeTTL)
		ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
		defer cancel()
		e := requireFailure(t, errOf(co.Put(ctx, key, value("v"), WriteOptions{})), coordinator.Failed, "deadline exceeded")
		require.ErrorIs(t, e, context.DeadlineExceeded)
		co.Wait()
		require.Equal(t, 4, c.reads)
		require.Zero(t, c.writes)
		require.Empty(t, c.dirty)
		require.Equal(t, Load{}, co.Load())

		c.mu.Lock()
		clear(c.cut)
		c.mu.Unlock()
		requireFailure(t, try(0), coordinator.Failed, " down; n") // the failed probes are still cached
		time.Sleep(coordinator.FailedProbeTTL)
		for i := range 2 {
			require.NoError(t, try(i))
		}
		co.Wait()
	})
}

// TestLateProbeReply checks that an operation proceeds as soon as enough probes have succeeded, and
// that a late reply is still reported to the failure detector.
func TestLateProbeReply(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 1)
		co, key := c.coordinator(1), c.ownedBy(1, 2, 3)
		c.peerStatus[2], c.peerStatus[3] = core.Down, core.Down
		c.slow[2], c.slow[3] = time.Millisecond, time.Second
		start := time.Now()
		require.NoError(t, errOf(co.Put(t.Context(), key, value("v"), WriteOptions{Strict: true})))
		require.Less(t, time.Since(start), 10*time.Millisecond, "the put must not wait for the second probe")
		co.Wait()
		require.Contains(t, c.observed, observed{3, nil}, fmt.Sprint(time.Since(start)))
		require.Empty(t, c.dirty)
	})
}
