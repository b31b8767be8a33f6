package quorum

import (
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
	"github.com/cambiumdb/cambium/distrib/node/internal/coord/coordinator"
)

// store is the blocking form of StartStore.
func (c *cluster) store(co *Coordinator, key []byte, t *Ticket, text string, o WriteOptions) (*WriteResult, error) {
	return coordinator.Await(c.t.Context(), func(done func(*WriteResult, error)) func(error) {
		return co.StartStore(c.t.Context(), key, t, []byte(text), o, done)
	})
}

// TestRepeatedStore stores a ticket again after its value has been overwritten, at any level and
// after any delay. The only owner that the store reaches has missed all earlier writes.
func TestRepeatedStore(t *testing.T) {
	for _, later := range []int{1, 50} {
		for _, delay := range []time.Duration{0, 6 * 24 * time.Hour} {
			for _, o := range []WriteOptions{{W: 1}, {W: 2}, {W: 1, Overwrite: true}, {W: 2, Overwrite: true}} {
				synctest.Test(t, func(t *testing.T) {
					c := newCluster(t, 1)
					key := c.ownedBy(1, 2, 3)
					c.down[1] = true
					ticket, err := c.reserve(c.server(2), key, o)
					require.NoError(t, err)
					first, err := c.store(c.server(2), key, ticket, "old", o)
					require.NoError(t, err)
					next := o
					for put, n := first, 0; n < later; n++ {
						c.wait()
						if !o.Overwrite {
							next.Context = put.Context
						}
						put, err = c.server(uint64(2+n%4)).Put(t.Context(), key, value(fmt.Sprint("new", n)), next)
						require.NoError(t, err)
					}
					c.wait()
					time.Sleep(delay)

					c.down[1], c.down[2], c.down[3] = false, true, true
					again, err := c.store(c.server(1), key, ticket, "old", o)
					require.NoError(t, err)
					require.Equal(t, first.Dot, again.Dot)
					require.Equal(t, first.Context, again.Context)
					c.wait()
					c.heal()
					require.Equal(t, fmt.Sprint("new", later-1), texts(c.convergedRecord(string(key))), "%+v", o)
				})
			}
		}
	}
}

// TestLateMergeRequest pauses an owner before it handles a store, until the key has been deleted.
func TestLateMergeRequest(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 1)
		co, key, o := c.coordinator(4), c.ownedBy(1, 2, 3), WriteOptions{Overwrite: true}
		c.mergeDelay[3] = 5 * time.Second
		require.NoError(t, errOf(co.Put(t.Context(), key, value("old"), o)))
		c.mu.Lock()
		clear(c.mergeDelay)
		c.mu.Unlock()
		require.NoError(t, errOf(co.Put(t.Context(), key, distrib.Value{Deleted: true}, o)))
		c.wait()
		c.heal()
		record := c.convergedRecord(string(key))
		require.Len(t, record, 1)
		require.True(t, record[0].Value.Deleted)
	})
}

// TestDelayedStoreKeepsNewerValue stores an overwrite for the first time after a later write. It
// must not replace that write. It is itself replaced only if the same node has reserved both.
func TestDelayedStoreKeepsNewerValue(t *testing.T) {
	for by, want := range map[uint64][]string{1: {"new"}, 2: {"old", "new"}} {
		synctest.Test(t, func(t *testing.T) {
			c := newCluster(t, 1)
			key, o := c.ownedBy(1, 2, 3), WriteOptions{Overwrite: true}
			ticket, err := c.reserve(c.server(1), key, o)
			require.NoError(t, err)
			require.NoError(t, errOf(c.server(by).Put(t.Context(), key, value("new"), o)))
			require.NoError(t, errOf(c.store(c.server(3), key, ticket, "old", o)))
			require.ElementsMatch(t, want, strings.Fields(c.visible(key)))
		})
	}
}

// TestExpiredTicket stores a ticket again after its value has been deleted and reaped.
func TestExpiredTicket(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newClusterOf(t, 1, 3)
		co, key, o := c.coordinator(1), []byte("k"), WriteOptions{Overwrite: true}
		ticket, err := c.reserve(co, key, o)
		require.NoError(t, err)
		c.floor.Epoch = c.epoch
		c.epoch++
		require.NoError(t, errOf(c.store(co, key, ticket, "old", o)), "a new epoch alone must not expire a ticket")
		require.NoError(t, errOf(co.Put(t.Context(), key, distrib.Value{Deleted: true}, o)))
		c.wait()

		c.floor.Epoch = c.epoch
		for _, n := range c.nodes {
			_, err := n.Data.Reaper.MarkDead(1, func(int) error { return nil }, func([]byte) {})
			require.NoError(t, err)
			require.NoError(t, n.Data.Reaper.Reap(t.Context(), c.floor, func([]byte) bool { return true }, func([]byte, core.Record) {}))
		}
		c.writes = 0
		require.ErrorIs(t, errOf(c.store(co, key, ticket, "old", o)), ErrTicketExpired)
		require.Zero(t, c.writes)
		require.Equal(t, Load{}, co.Load())
		require.Empty(t, c.convergedRecord("k"))

		ticket, err = c.reserve(co, key, o)
		require.NoError(t, err)
		require.NoError(t, errOf(c.store(co, key, ticket, "new", o)))
		require.Equal(t, "new", c.visible(key))
	})
}

// TestTicketWithUnreadOwners checks that an overwrite that has read too few owners never succeeds
// without naming a fallback, even after those owners have returned or have been replaced.
func TestTicketWithUnreadOwners(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 1)
		co, key, o := c.coordinator(1), c.ownedBy(1, 2, 3), WriteOptions{Overwrite: true}
		c.down[2], c.down[3] = true, true
		ticket, err := c.reserve(co, key, o)
		require.NoError(t, err)
		require.ElementsMatch(t, []uint64{2, 3}, ticket.Unread)
		c.wait()

		clear(c.down)
		c.epoch++
		put, err := c.store(co, key, ticket, "v", o)
		require.NoError(t, err)
		require.NotZero(t, put.Acks[1].FallbackFor)
		c.wait()

		c.ring, err = ring.New(ring.Options{}, []ring.Node{{ID: 1, Name: "n1"}, {ID: 2, Name: "n2"}, {ID: 4, Name: "n4"}})
		require.NoError(t, err)
		c.epoch++
		require.ErrorIs(t, errOf(c.store(co, key, ticket, "v", o)), ErrTicketExpired)
	})
}
