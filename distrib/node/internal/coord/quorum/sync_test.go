package quorum

import (
	"errors"
	"maps"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

// TestReplicationOverlapsLocalSync checks that the other owners store a write during the local
// fsync, and that the local replica counts only once the fsync has completed.
func TestReplicationOverlapsLocalSync(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 1)
		co, key := c.coordinator(1), c.ownedBy(1, 2, 3)
		c.syncDelay[1] = 15 * time.Millisecond // below the slow threshold
		began, put := time.Now(), make(chan *WriteResult)
		go func() {
			w, err := co.Put(t.Context(), key, value("v"), WriteOptions{W: 3})
			require.NoError(t, err)
			put <- w
		}()
		time.Sleep(10 * time.Millisecond) // longer than a round trip
		for id := uint64(1); id <= 3; id++ {
			record, err := c.nodes[id].Data.Read(key)
			require.NoError(t, err)
			require.Equal(t, "v", texts(record), "node %d", id)
		}
		require.NotZero(t, c.nodes[1].store.Unsynced())
		require.Zero(t, c.nodes[2].store.Unsynced())
		w := <-put
		require.Equal(t, 15*time.Millisecond, time.Since(began))
		require.ElementsMatch(t, []Ack{{Node: 1}, {Node: 2}, {Node: 3}}, w.Acks)
		require.Zero(t, c.nodes[1].store.Unsynced())
		co.Wait()

		// The local fsync fails. The local replica does not count, and a fallback stores a hint for
		// it.
		c.syncErrors[1] = errors.New("input/output error")
		w, err := co.Put(t.Context(), key, value("w"), WriteOptions{Context: w.Context})
		require.NoError(t, err)
		require.NotContains(t, w.Acks, Ack{Node: 1})
		co.Wait()
		require.True(t, slices.ContainsFunc(slices.Collect(maps.Values(c.nodes)), func(n *node) bool { return len(n.Hints.Backlogs()) > 0 }))

		// The node loses power and forgets the write. It must not reuse the dot.
		c.nodes[1].store = c.nodes[1].store.Crash(0)
		c.start(1)
		delete(c.syncErrors, 1)
		x, err := co.Put(t.Context(), key, value("x"), WriteOptions{})
		require.NoError(t, err)
		require.NotEqual(t, w.Dot, x.Dot)
		co.Wait()
		c.heal()
		require.Equal(t, "w x", texts(c.convergedRecord(string(key))))
	})
}
