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
	"github.com/cambiumdb/cambium/distrib/internal/coordinator"
	"github.com/cambiumdb/cambium/distrib/internal/core"
	"github.com/cambiumdb/cambium/distrib/internal/recovery"
	"github.com/cambiumdb/cambium/distrib/internal/replica"
	"github.com/cambiumdb/cambium/distrib/internal/vclock"
	"github.com/cambiumdb/cambium/internal/testenv"
)

// plant stores a new version of key on the given nodes only.
func (c *cluster) plant(key []byte, text string, on ...uint64) {
	w, err := c.nodes[on[0]].Data.Put(key, replica.Write{Value: value(text)})
	require.NoError(c.t, err)
	for _, id := range on[1:] {
		_, err := c.nodes[id].Data.Merge(key, core.Record{w.Sibling}, core.SyncLater)
		require.NoError(c.t, err)
	}
}

// visible returns the values that a read of all owners shows.
func (c *cluster) visible(key []byte) string {
	got, err := c.coordinator(1).Get(c.t.Context(), key, ReadOptions{R: All, Strict: true})
	require.NoError(c.t, err)
	c.wait()
	return texts(vclock.Visible(got.Record))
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

// TestOverwriteNeedsNoExtraRoundTrip checks the requests and the clock of overwrites that overlap
// on one owner.
func TestOverwriteNeedsNoExtraRoundTrip(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const puts, roundTrip = 300, 5 * time.Millisecond
		c := newClusterOf(t, 1, 3)
		c.slow[2], c.slow[3], c.limits.CoalesceFrom = roundTrip, roundTrip, puts
		co, key, start := c.coordinator(1), []byte("k"), time.Now()
		var all sync.WaitGroup
		for range puts {
			all.Go(func() {
				_, err := co.Put(t.Context(), key, value("v"), WriteOptions{Overwrite: true})
				require.NoError(t, err)
			})
		}
		all.Wait()
		require.Equal(t, roundTrip, time.Since(start))
		c.wait()
		require.Zero(t, c.reads)
		require.Equal(t, 3*puts, c.writes)
		record := c.convergedRecord("k")
		require.Len(t, record, 1)
		require.Equal(t, fmt.Sprintf("{1.%d:%d}", record[0].Dot.ActorEpoch, puts), vclock.Context(record).String())
	})
}

// TestOverwriteDuringRebuild checks that an owner that may have lost a version neither makes nor
// accepts an offer. Only node 3 still has the version.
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
		_, err := co.Put(t.Context(), key, value("new"), WriteOptions{Overwrite: true, Retried: true, Since: 1})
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

// TestOvertakenOffer checks that a replica judges an offer by the offer's own past, even if it has
// already stored a later overwrite by the same node.
func TestOvertakenOffer(t *testing.T) {
	c := newClusterOf(t, 1, 3)
	key := []byte("k")
	reserve := func() core.Record {
		v, release, err := c.nodes[1].Data.Reserve(key, replica.Write{Value: value("v")})
		require.NoError(t, err)
		t.Cleanup(release)
		return core.Record{v}
	}
	offer := func(r core.Record) error { return errOf(c.nodes[2].Data.MergeIfCovers(key, r, core.SyncLater)) }
	first, second, stale := reserve(), reserve(), reserve()
	require.NoError(t, offer(second))
	require.NoError(t, offer(first))
	c.plant(key, "acknowledged", 2, 1)
	require.NoError(t, offer(reserve()))
	require.ErrorIs(t, offer(stale), core.ErrConflict)
}

// TestOverwriteReplacesUnmergedWrite checks that a put at ALL to a linearizable key replaces a put
// at ONE that the register's majority has never seen.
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
		require.Equal(t, coordinator.Unknown, e.Outcome)
		c.wait()
	})
}

// TestAbandonedDotIsNotReused loses the replies to an offer that the other owners have stored. The
// next write of the same node must not get that dot.
func TestAbandonedDotIsNotReused(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newClusterOf(t, 1, 3)
		key := []byte("k")
		c.plant(key, "old", 1, 2, 3)
		offered, release, err := c.nodes[1].Data.Reserve(key, replica.Write{Value: value("offered")})
		require.NoError(t, err)
		_, err = c.nodes[2].Data.MergeIfCovers(key, core.Record{offered}, core.SyncLater)
		require.NoError(t, err)
		release()
		c.plant(key, "next", 1, 2, 3)
		require.ElementsMatch(t, []string{"offered", "next"}, strings.Fields(c.visible(key)))
	})
}

// TestDelayedOverwrite delivers an attempt of an overwrite after another attempt was acknowledged
// and overwritten, to a node that has missed all of that.
func TestDelayedOverwrite(t *testing.T) {
	for _, later := range []int{1, 50} {
		for _, delayedIsRetry := range []bool{false, true} {
			synctest.Test(t, func(t *testing.T) {
				c := newClusterOf(t, 1, 3)
				key := []byte("k")
				put := func(by uint64, text string, o WriteOptions) error {
					o.Overwrite = true
					_, err := c.server(by).Put(t.Context(), key, value(text), o)
					c.wait()
					return err
				}
				c.down[1] = true
				attempt := WriteOptions{Op: distrib.OpID{1}, Since: 100, Retried: !delayedIsRetry}
				require.NoError(t, put(2, "old", attempt))
				for i := range later {
					require.NoError(t, put(3, "new", WriteOptions{Since: distrib.Timestamp(200 + i), Retried: attempt.Retried}))
				}
				c.down[1] = false
				attempt.Retried = delayedIsRetry
				err := put(1, "old", attempt)
				if later == 1 {
					require.NoError(t, err)
				} else {
					var e *coordinator.Error
					require.ErrorAs(t, err, &e)
					require.Equal(t, coordinator.Unknown, e.Outcome)
					require.ErrorIs(t, err, core.ErrHistoryExpired)
				}
				require.Equal(t, "new", c.visible(key))
			})
		}
	}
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

// TestDelayedOverwriteKeepsNewerValue acknowledges an overwrite on one side of a partition. Another
// attempt then arrives on the other side, where no node can know that it is a duplicate.
func TestDelayedOverwriteKeepsNewerValue(t *testing.T) {
	const second = 1000 * core.Millisecond
	for _, by := range []uint64{2, 4} { // an owner reserves a dot, and another node reads first
		for _, retried := range []bool{false, true} {
			for _, w := range []int{1, 2} {
				synctest.Test(t, func(t *testing.T) {
					c := newCluster(t, 1)
					key := c.ownedBy(1, 2, 3)
					put := func(by uint64, text string, arrival distrib.Timestamp, o WriteOptions) error {
						o.Overwrite, o.Now = true, arrival.Millis()
						_, err := c.server(by).Put(t.Context(), key, value(text), o)
						c.wait()
						return err
					}
					attempt := WriteOptions{W: w, Op: distrib.OpID{1}, Since: 10 * second, Retried: !retried}
					c.down[2], c.down[3], c.down[4] = true, true, true
					require.NoError(t, put(1, "old", 10*second, attempt))
					c.down[1], c.down[2], c.down[3], c.down[4], c.down[5] = true, false, false, false, true
					require.NoError(t, put(3, "new", 12*second, WriteOptions{Since: 12 * second}))
					attempt.Retried = retried
					require.ErrorIs(t, put(by, "old", 13*second, attempt), core.ErrHistoryExpired)
					c.heal()
					require.ElementsMatch(t, []string{"old", "new"}, strings.Fields(c.visible(key)),
						"coordinator %d, retried %v, W=%d", by, retried, w)
				})
			}
		}
	}
}

// TestOverwriteReplacesVersionFromFuture checks that a version from a clock that was ahead does not
// count as newer.
func TestOverwriteReplacesVersionFromFuture(t *testing.T) {
	for w := 1; w <= 3; w++ {
		synctest.Test(t, func(t *testing.T) {
			c := newCluster(t, 1)
			key := c.ownedBy(1, 2, 3)
			for _, millis := range []distrib.Timestamp{12_000, 10_000} {
				o := WriteOptions{W: w, Overwrite: true, Since: millis * core.Millisecond, Now: int64(millis)}
				_, err := c.server(1).Put(t.Context(), key, value(fmt.Sprint(uint64(millis))), o)
				require.NoError(t, err)
				c.wait()
			}
			require.Equal(t, "10000", c.visible(key), "W=%d", w)
		})
	}
}

// TestDelayedOverwriteOfLinearizableKey is like TestDelayedOverwriteKeepsNewerValue, but the newer
// value is in a register.
func TestDelayedOverwriteOfLinearizableKey(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 1)
		attempt := WriteOptions{Overwrite: true, Op: distrib.OpID{1}, Since: distrib.TimestampOf(time.Now())}
		time.Sleep(2 * time.Second)
		c.promote("k", "new")
		_, err := c.server(5).Put(t.Context(), []byte("k"), value("old"), attempt)
		var e *coordinator.Error
		require.ErrorAs(t, err, &e)
		require.Equal(t, coordinator.Unknown, e.Outcome)
		require.Equal(t, "new", texts(c.readRegister("k").Record))
		c.wait()
	})
}
