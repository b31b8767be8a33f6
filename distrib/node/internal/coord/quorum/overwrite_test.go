package quorum

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/vclock"
	"github.com/cambiumdb/cambium/distrib/node/internal/coord/coordinator"
	"github.com/cambiumdb/cambium/distrib/node/internal/local/recovery"
	"github.com/cambiumdb/cambium/internal/testing/testenv"
)

// plant stores a new version of key on the given nodes only.
func (c *cluster) plant(key []byte, text string, on ...uint64) {
	reserved, err := c.nodes[on[0]].Data.Reserve(&core.ReserveRequest{Key: key})
	require.NoError(c.t, err)
	for _, id := range on {
		_, err := c.nodes[id].Data.Merge(key, core.Record{{Dot: reserved.Dot, Past: reserved.Past, Value: value(text)}}, core.SyncLater)
		require.NoError(c.t, err)
	}
}

// visible returns the values that a read of all owners shows.
func (c *cluster) visible(key []byte) string {
	got, err := c.coordinator(1).Get(c.t.Context(), key, ReadOptions{R: All, Strict: true})
	require.NoError(c.t, err)
	c.wait()
	return texts(got.Record)
}

// TestOverwriteReplacesAcknowledgedVersions tries every coordinator, every W and every set of
// owners that intersects W.
func TestOverwriteReplacesAcknowledgedVersions(t *testing.T) {
	for _, holders := range [][]uint64{{1}, {2}, {3}, {1, 2}, {1, 3}, {2, 3}, {1, 2, 3}} {
		for w := 4 - len(holders); w <= 3; w++ {
			for _, by := range []uint64{1, 4} {
				synctest.Test(t, func(t *testing.T) {
					c := newCluster(t, 1)
					key := c.ownedBy(1, 2, 3)
					c.plant(key, "old", holders...)
					put, err := c.coordinator(by).Put(t.Context(), key, value("new"), WriteOptions{W: w, Overwrite: true})
					require.NoError(t, err)
					require.Equal(t, 1, put.Siblings)
					require.Equal(t, "new", c.visible(key), "old on %v, W=%d, coordinator %d", holders, w, by)
					require.Empty(t, c.dirty)
				})
			}
		}
	}
}

// TestOverlappingOverwrites checks the requests and the clock of overwrites that overlap on one
// owner. Each takes one round trip to read and one to store.
func TestOverlappingOverwrites(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const puts, roundTrip = 300, 5 * time.Millisecond
		c := newClusterOf(t, 1, 3)
		c.slow[2], c.slow[3] = roundTrip, roundTrip
		co, key, start := c.coordinator(1), []byte("k"), time.Now()
		var all sync.WaitGroup
		for range puts {
			all.Go(func() {
				_, err := co.Put(t.Context(), key, value("v"), WriteOptions{Overwrite: true})
				require.NoError(t, err)
			})
		}
		all.Wait()
		require.Equal(t, 2*roundTrip, time.Since(start))
		c.wait()
		require.Equal(t, 2*puts, c.reads)
		require.Equal(t, puts, c.reservations)
		require.Equal(t, 3*puts, c.writes)
		record := c.convergedRecord("k")
		require.Len(t, record, 1)
		require.Equal(t, fmt.Sprintf("{1.%d:%d}", record[0].Dot.ActorEpoch, puts), vclock.Context(record).String())
	})
}

// TestOverwriteDuringRebuild checks that an owner that may have lost a version does not count
// toward the read. Only node 3 still has the version.
func TestOverwriteDuringRebuild(t *testing.T) {
	for _, rebuilding := range []uint64{1, 2} {
		synctest.Test(t, func(t *testing.T) {
			c := newClusterOf(t, 1, 3)
			key := []byte("k")
			c.plant(key, "old", 3)
			c.nodes[rebuilding].SetRebuildState(recovery.RebuildFromLive)
			require.NoError(t, errOf(c.coordinator(1).Put(t.Context(), key, value("new"), WriteOptions{Overwrite: true})))
			c.wait()
			c.nodes[rebuilding].SetRebuildState(recovery.RebuildNone)
			require.Equal(t, "new", c.visible(key), "node %d was rebuilding", rebuilding)
		})
	}
}

// TestConcurrentOverwrites overwrites one key through all nodes at once. No put may fail, the key
// must keep a value of the last round, and one more put must leave a single value.
func TestConcurrentOverwrites(t *testing.T) {
	for seed := range testenv.Seeds(t, uint64(5)) {
		synctest.Test(t, func(t *testing.T) {
			c := newCluster(t, seed)
			key := c.ownedBy(1, 2, 3)
			for round := range 10 {
				var all sync.WaitGroup
				for i := range uint64(10) {
					co := c.server(i%5 + 1)
					all.Go(func() {
						_, err := co.Put(t.Context(), key, value(fmt.Sprint(round)), WriteOptions{Overwrite: true})
						require.NoError(t, err)
					})
				}
				all.Wait()
				values := strings.Fields(c.visible(key))
				require.NotEmpty(t, values)
				for _, v := range values {
					require.Equal(t, fmt.Sprint(round), v)
				}
			}
			_, err := c.server(2).Put(t.Context(), key, value("last"), WriteOptions{Overwrite: true})
			require.NoError(t, err)
			require.Equal(t, "last", c.visible(key))
		})
	}
}

// TestOverwriteWithFallbacks checks that overwrites continue without a majority of the owners, say
// so, replace each other, and keep the other side's write.
func TestOverwriteWithFallbacks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 1)
		key := c.ownedBy(1, 2, 3)
		c.plant(key, "theirs", 2, 3)
		c.down[2], c.down[3] = true, true
		co := c.coordinator(1)
		_, err := co.Put(t.Context(), key, value("strict"), WriteOptions{Overwrite: true, Strict: true})
		var e *coordinator.Error
		require.ErrorAs(t, err, &e)
		require.Equal(t, coordinator.Failed, e.Outcome)
		for i := range 2 * distrib.MaxSiblings {
			put, err := co.Put(t.Context(), key, value(fmt.Sprint("ours", i)), WriteOptions{Overwrite: true})
			require.NoError(t, err)
			require.Equal(t, 1, put.Siblings)
			require.NotZero(t, put.Acks[1].FallbackFor)
		}
		c.wait()
		c.heal()
		require.ElementsMatch(t, []string{"theirs", "ours199"}, strings.Fields(c.visible(key)))
	})
}

// TestOverwriteReadsRemainingOwners checks that a put at ALL replaces the versions of the owners
// that answer, whichever owner does not, and however it fails.
func TestOverwriteReadsRemainingOwners(t *testing.T) {
	for _, markedDown := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			c := newCluster(t, 1)
			key := c.ownedBy(1, 2, 3)
			c.plant(key, "old", 2)
			c.down[3], c.unreachable[3] = markedDown, true
			c.slow[2], c.slow[3] = 10*time.Millisecond, time.Millisecond
			put, err := c.coordinator(1).Put(t.Context(), key, value("new"), WriteOptions{W: All, Overwrite: true})
			require.NoError(t, err)
			require.Subset(t, put.Acks, []Ack{{Node: 1}, {Node: 2}})
			c.wait()
			c.unreachable[3] = false
			c.heal()
			require.Equal(t, "new", c.visible(key))
		})
	}
}

// TestOverwriteAfterReadTimedOut checks that owners whose records the coordinator could not read do
// not count, even if they are reachable again by the time of the write.
func TestOverwriteAfterReadTimedOut(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newClusterOf(t, 1, 3)
		key := []byte("k")
		c.plant(key, "old", 2, 3)
		c.cut[[2]uint64{1, 2}], c.cut[[2]uint64{1, 3}] = true, true
		co := c.coordinator(1)
		time.AfterFunc(co.ReplicaTimeout*3/4, func() { // after both reads have been sent
			c.mu.Lock()
			defer c.mu.Unlock()
			clear(c.cut)
		})
		_, err := co.Put(t.Context(), key, value("new"), WriteOptions{Overwrite: true})
		c.wait()
		var e *coordinator.Error
		require.ErrorAs(t, err, &e)
		require.Equal(t, coordinator.Failed, e.Outcome)
		require.Equal(t, "old", c.visible(key))
	})
}

// TestOverwriteAtStartOfPartition checks that the owner that answers the read still counts if the
// others time out before they are marked down.
func TestOverwriteAtStartOfPartition(t *testing.T) {
	for _, by := range []uint64{1, 4} {
		synctest.Test(t, func(t *testing.T) {
			c := newCluster(t, 1)
			key := c.ownedBy(1, 2, 3)
			c.plant(key, "old", 1, 2, 3)
			c.down[5] = true
			c.cut[[2]uint64{by, 2}], c.cut[[2]uint64{by, 3}] = true, true
			put, err := c.coordinator(by).Put(t.Context(), key, value("new"), WriteOptions{Overwrite: true})
			require.NoError(t, err)
			require.Contains(t, put.Acks, Ack{Node: 1})
			c.wait()
			c.heal()
			require.Equal(t, "new", c.visible(key))
		})
	}
}

// TestOverwriteWhileOwnersRebuild checks that an overwrite needs no fallback if all owners are up.
func TestOverwriteWhileOwnersRebuild(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 1)
		key := c.ownedBy(1, 2, 3)
		c.plant(key, "old", 2, 3)
		c.nodes[2].SetRebuildState(recovery.RebuildFromLive)
		c.nodes[3].SetRebuildState(recovery.RebuildFromLive)
		c.slow[1] = 10 * time.Millisecond // the first read fails before this owner replies
		_, err := c.coordinator(4).Put(t.Context(), key, value("new"), WriteOptions{Overwrite: true, Strict: true})
		require.NoError(t, err)
		c.wait()
		c.nodes[2].SetRebuildState(recovery.RebuildNone)
		c.nodes[3].SetRebuildState(recovery.RebuildNone)
		require.Equal(t, "new", c.visible(key))
	})
}

// TestUnneededFallbackIsNotReported lets a fallback acknowledge before the second owner does.
func TestUnneededFallbackIsNotReported(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 1)
		c.down[3], c.slow[2] = true, 10*time.Millisecond
		put, err := c.coordinator(1).Put(t.Context(), c.ownedBy(1, 2, 3), value("v"), WriteOptions{})
		require.NoError(t, err)
		require.Equal(t, []Ack{{Node: 1}, {Node: 2}}, put.Acks)
		c.wait()
	})
}

// TestOverwriteReplacesUnmergedWrite checks that a put at ALL to a key with a register replaces a
// put at ONE that the register's majority has never seen.
func TestOverwriteReplacesUnmergedWrite(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newClusterOf(t, 1, 3)
		key, owners := []byte("k"), c.ownersOf("k")
		c.rejectsPaxos[owners[2]] = true
		c.plant(key, "unmerged", owners[2])
		_, err := c.server(owners[0]).opts.Linear.Operate(t.Context(), key, registerPut("red"))
		require.NoError(t, err)
		_, err = c.server(owners[0]).Put(t.Context(), key, value("new"), WriteOptions{W: All, Overwrite: true})
		require.NoError(t, err)
		require.Equal(t, "new", c.visible(key))
	})
}

// TestOverwriteMissesUnmergedWrite is like TestOverwriteReplacesUnmergedWrite, but the owner with
// the unmerged write does not answer the read. It must then not count toward the quorum.
func TestOverwriteMissesUnmergedWrite(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newClusterOf(t, 1, 3)
		key, owners := []byte("k"), c.ownersOf("k")
		c.rejectsPaxos[owners[2]] = true
		c.losesReads = map[uint64]bool{owners[2]: true}
		c.plant(key, "unmerged", owners[2])
		_, err := c.server(owners[0]).opts.Linear.Operate(t.Context(), key, registerPut("red"))
		require.NoError(t, err)
		_, err = c.server(owners[0]).Put(t.Context(), key, value("new"), WriteOptions{W: All, Overwrite: true})
		var e *coordinator.Error
		require.ErrorAs(t, err, &e)
		require.Equal(t, coordinator.Failed, e.Outcome)
		c.wait()
		c.losesReads = nil
		require.Equal(t, "red unmerged", c.visible(key))
	})
}

// TestCanceledOverwrite checks that an overwrite that is reported as failed during its read is not
// written afterwards.
func TestCanceledOverwrite(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 1)
		key := c.ownedBy(1, 2, 3)
		c.slow[1], c.slow[2], c.slow[3] = 15*time.Millisecond, 15*time.Millisecond, 15*time.Millisecond
		ctx, cancel := context.WithTimeout(t.Context(), time.Millisecond)
		defer cancel()
		_, err := c.coordinator(4).Put(ctx, key, value("v"), WriteOptions{Overwrite: true})
		var e *coordinator.Error
		require.ErrorAs(t, err, &e)
		require.Equal(t, coordinator.Failed, e.Outcome)
		time.Sleep(time.Second)
		require.Empty(t, c.visible(key))
	})
}

// TestOverwriteReplacesVersionFromFuture checks that a version from a clock that was ahead is
// replaced like any other.
func TestOverwriteReplacesVersionFromFuture(t *testing.T) {
	for w := 1; w <= 3; w++ {
		synctest.Test(t, func(t *testing.T) {
			c := newCluster(t, 1)
			key := c.ownedBy(1, 2, 3)
			for _, millis := range []distrib.Timestamp{12_000, 10_000} {
				o := WriteOptions{W: w, Overwrite: true, Now: int64(millis)}
				v := distrib.Value{Data: fmt.Append(nil, uint64(millis)), Time: millis * core.Millisecond}
				_, err := c.server(1).Put(t.Context(), key, v, o)
				require.NoError(t, err)
				c.wait()
			}
			require.Equal(t, "10000", c.visible(key), "W=%d", w)
		})
	}
}
