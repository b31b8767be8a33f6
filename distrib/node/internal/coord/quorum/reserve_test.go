package quorum

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/flow/peerstats"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
	"github.com/cambiumdb/cambium/distrib/node/internal/coord/coordinator"
)

// firstSlowThreshold is the slow threshold of a node without latency samples.
var firstSlowThreshold = peerstats.SlowThreshold(new(peerstats.Peer).ReadP99(), 0, time.Hour)

// reserve is the blocking form of StartReserve.
func (c *cluster) reserve(co *Coordinator, key []byte, o WriteOptions) (*Ticket, error) {
	return coordinator.Await(c.t.Context(), func(done func(*Ticket, error)) func(error) {
		return co.StartReserve(c.t.Context(), key, distrib.Value{}, o, done)
	})
}

// writeOrder returns the owners of key in the order in which a reservation through co tries them.
func (c *cluster) writeOrder(co *Coordinator, key []byte) (ids []uint64) {
	for _, s := range co.writeCandidates(ring.Steady(c.ring), ring.TokenOf(key), true).owners {
		ids = append(ids, s.Node)
	}
	return ids
}

// TestTicket checks that a reservation fixes the version on one node, and has no visible effect.
func TestTicket(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 1)
		co, key := c.coordinator(2), c.ownedBy(1, 2, 3)
		c.plant(key, "old", 1, 2, 3)
		v := distrib.Value{Data: []byte("ignored"), Time: 7, Expires: 9}
		ticket, err := coordinator.Await(t.Context(), func(done func(*Ticket, error)) func(error) {
			return co.StartReserve(t.Context(), key, v, WriteOptions{Overwrite: true}, done)
		})
		require.NoError(t, err)
		require.EqualValues(t, 2, ticket.Version.Dot.Node, "the local replica must be preferred")
		require.Equal(t, c.epoch, ticket.Epoch)
		require.Equal(t, []int{1, 0}, []int{c.reservations, c.writes})
		require.Equal(t, "old", c.visible(key))
		require.Equal(t, Load{}, co.Load())

		put, err := c.store(c.coordinator(5), key, ticket, "new", WriteOptions{})
		require.NoError(t, err)
		require.Equal(t, ticket.Version.Dot, put.Dot)
		c.wait()
		record := c.convergedRecord(string(key))
		require.Len(t, record, 1)
		require.Equal(t, distrib.Value{Data: []byte("new"), Time: 7, Expires: 9}, record[0].Value)
	})
}

// TestReservationFailsOver makes more and more nodes fail in each way. The next owner must then
// reserve the dot, and finally a fallback, without waiting for a timeout.
func TestReservationFailsOver(t *testing.T) {
	for name, fail := range map[string]func(c *cluster, id uint64){
		"overloaded":  func(c *cluster, id uint64) { c.overloaded[id] = true },
		"unreachable": func(c *cluster, id uint64) { c.unreachable[id] = true },
		"marked down": func(c *cluster, id uint64) { c.down[id] = true },
		"hanging":     func(c *cluster, id uint64) { c.cut[[2]uint64{4, id}] = true },
		"slow":        func(c *cluster, id uint64) { c.slow[id] = time.Second },
	} {
		for failed := 1; failed <= 3; failed++ {
			synctest.Test(t, func(t *testing.T) {
				c := newCluster(t, 1)
				co, key := c.coordinator(4), c.ownedBy(1, 2, 3)
				order := c.writeOrder(co, key)
				for _, id := range order[:failed] {
					fail(c, id)
				}
				began := time.Now()
				ticket, err := c.reserve(co, key, WriteOptions{})
				require.NoError(t, err, name)
				require.Less(t, time.Since(began), time.Duration(failed)*firstSlowThreshold+maxLatency, name)
				if failed < 3 {
					require.Equal(t, order[failed], ticket.Version.Dot.Node, name)
				} else {
					require.NotContains(t, order, ticket.Version.Dot.Node, name)
				}
				co.Wait()
				require.Equal(t, Load{}, co.Load())
				require.Empty(t, c.dirty)
			})
		}
	}
}

// TestHedgedReservation lets two nodes reserve a dot for one put. Whichever replies first, the put
// must have one version.
func TestHedgedReservation(t *testing.T) {
	for winner, latencies := range [][2]time.Duration{{firstSlowThreshold + time.Millisecond, 15 * time.Millisecond}, {time.Second, time.Millisecond}} {
		synctest.Test(t, func(t *testing.T) {
			c := newCluster(t, 1)
			co, key := c.coordinator(4), c.ownedBy(1, 2, 3)
			order := c.writeOrder(co, key)
			c.slow[order[0]], c.slow[order[1]] = latencies[0], latencies[1]
			put, err := co.Put(t.Context(), key, value("v"), WriteOptions{})
			require.NoError(t, err)
			require.Equal(t, order[winner], put.Dot.Node)
			co.Wait()
			require.Equal(t, 2, c.reservations)
			c.heal()
			require.Equal(t, "v", texts(c.convergedRecord(string(key))))
		})
	}
}

// TestDistantOwnersAreNotHedged checks that a coordinator learns the latency of reservations. Each
// hedge abandons a dot, which leaves a gap in the key's clock.
func TestDistantOwnersAreNotHedged(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 1)
		co, key := c.coordinator(4), c.ownedBy(1, 2, 3)
		c.slow[1], c.slow[2], c.slow[3] = 2*firstSlowThreshold, 2*firstSlowThreshold, 2*firstSlowThreshold
		for range 2 { // the first round only collects samples
			c.reservations = 0
			for range 100 {
				require.NoError(t, errOf(c.reserve(co, key, WriteOptions{})))
				co.Wait()
			}
		}
		require.Equal(t, 100, c.reservations)
	})
}

// TestFailedReservation checks that a put whose reservation fails, times out or is canceled is
// reported as failed, and is never stored.
func TestFailedReservation(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 1)
		co, key := c.coordinator(4), c.ownedBy(1, 2, 3)
		c.overloaded[1], c.unreachable[2], c.slow[3] = true, true, 5*time.Second
		e := requireFailure(t, errOf(co.Put(t.Context(), key, value("v"), WriteOptions{Strict: true})), coordinator.Failed, "n3 no answer")
		require.Len(t, e.Replicas, 3)
		require.ErrorIs(t, e, core.ErrOverloaded)
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		requireFailure(t, errOf(co.Put(ctx, key, value("v"), WriteOptions{Strict: true})), coordinator.Failed, "deadline exceeded")
		co.Wait()
		require.Zero(t, c.writes)
		require.Equal(t, Load{}, co.Load())
	})
}

// TestReservationProbesOwners checks that each owner that is wrongly marked down can reserve the
// dot, after the fallbacks have refused.
func TestReservationProbesOwners(t *testing.T) {
	for alive := uint64(1); alive <= 3; alive++ {
		synctest.Test(t, func(t *testing.T) {
			c := newCluster(t, 1)
			for id := uint64(1); id <= 5; id++ {
				c.unreachable[id] = id != alive
			}
			c.peerStatus[1], c.peerStatus[2], c.peerStatus[3] = core.Down, core.Down, core.Down
			ticket, err := c.reserve(c.coordinator(4), c.ownedBy(1, 2, 3), WriteOptions{W: 1})
			require.NoError(t, err)
			require.Equal(t, alive, ticket.Version.Dot.Node)
			c.wait()
		})
	}
}

// TestOnlyWriterHasNoSiblings has one client overwrite a key through all nodes. Each write abandons
// a second ticket, and a different owner is slow each time.
func TestOnlyWriterHasNoSiblings(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 1)
		key, o := c.ownedBy(1, 2, 3), WriteOptions{Overwrite: true}
		for n := range uint64(100) {
			c.mu.Lock()
			c.slow = map[uint64]time.Duration{n%3 + 1: 400 * time.Millisecond}
			c.mu.Unlock()
			co := c.server(n%5 + 1)
			hedge := begin(func(done func(*Ticket, error)) func(error) {
				return c.server((n+1)%5+1).StartReserve(t.Context(), key, distrib.Value{}, o, done)
			})
			require.NoError(t, errOf(co.Put(t.Context(), key, value(fmt.Sprint(n)), o)))
			require.NoError(t, errOf(hedge.wait()))
			got, err := co.Get(t.Context(), key, ReadOptions{})
			require.NoError(t, err)
			require.Equal(t, fmt.Sprint(n), texts(got.Record))
			require.False(t, slices.ContainsFunc(got.Acks, func(a Ack) bool { return a.FallbackFor != 0 }))
		}
		c.wait()
	})
}

// TestTimestampFollowsPast checks that the stored version has a timestamp from after the overwrite
// has found its past and its dot.
func TestTimestampFollowsPast(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 1)
		co, key := c.coordinator(4), c.ownedBy(1, 2, 3)
		c.slow[1] = 10 * time.Millisecond
		now := func() distrib.Timestamp { return distrib.TimestampOf(time.Now()) }
		began := now()
		_, err := co.Put(t.Context(), key, distrib.Value{Time: began}, WriteOptions{W: All, Overwrite: true, Timestamp: now})
		require.NoError(t, err)
		got, err := co.Get(t.Context(), key, ReadOptions{})
		require.NoError(t, err)
		require.Greater(t, got.Record[0].Value.Time, began)
	})
}
