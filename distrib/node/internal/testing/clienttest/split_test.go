package clienttest

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/client"
	"github.com/cambiumdb/cambium/distrib/internal/base/testhooks"
	"github.com/cambiumdb/cambium/distrib/internal/model/register"
)

var splitName = []byte("k")

// newCounter creates the counter splitName with a new client.
func newCounter(s *simulatedCluster, shards int) *client.SplitCounter {
	counter := s.open().SplitCounter(splitName)
	_, err := counter.Create(s.t.Context(), shards)
	require.NoError(s.t, err)
	return counter
}

// onShard returns a context that makes Add choose a shard, and call pause just before its first
// compare-and-swap.
func onShard(t *testing.T, shard int, pause func()) context.Context {
	return testhooks.With(t.Context(), testhooks.Hooks{
		PickShard:        func(shards int) int { return shard % shards },
		BeforeShardWrite: sync.OnceFunc(pause),
	})
}

func requireTotal(t *testing.T, counter *client.SplitCounter, want int64) {
	t.Helper()
	total, err := counter.Value(t.Context())
	require.NoError(t, err)
	require.Equal(t, want, total)
}

func requireOutcome(t *testing.T, err error, want client.Outcome) *client.Error {
	t.Helper()
	e, ok := errors.AsType[*client.Error](err)
	require.True(t, ok, "%v", err)
	require.Equal(t, want, e.Outcome, "%v", err)
	return e
}

// onFirstAccept calls f once, when a proposer first sends a value of a key with the prefix.
func (s *simulatedCluster) onFirstAccept(prefix string, f func(proposer uint64)) {
	var once sync.Once
	s.filterSteps(func(proposer uint64, key []byte, kind register.RequestKind) bool {
		if kind == register.Accept && bytes.HasPrefix(key, []byte(prefix)) {
			once.Do(func() { f(proposer) })
		}
		return true
	})
}

// makeUnavailable drops all Paxos requests for one key.
func (s *simulatedCluster) makeUnavailable(key string) {
	s.filterSteps(func(_ uint64, k []byte, _ register.RequestKind) bool { return string(k) != key })
}

// cutResponses drops or delivers the responses of all nodes to their clients.
func (s *simulatedCluster) cutResponses(cut bool) {
	for node := range s.nodes {
		s.cut[node][clientSide].Store(cut)
	}
}

func TestRetriedIncrementCountsOnce(t *testing.T) {
	t.Run("one response is lost", func(t *testing.T) {
		simulate(t, 3, func(t *testing.T, s *simulatedCluster) {
			counter := newCounter(s, 4)
			var lost atomic.Bool
			s.onFirstAccept("k#", func(proposer uint64) {
				s.cut[proposer][clientSide].Store(true)
				lost.Store(true)
			})
			require.NoError(t, counter.Add(t.Context(), 5))
			require.True(t, lost.Load())
			requireTotal(t, counter, 5)
		})
	})
	t.Run("all responses are lost", func(t *testing.T) {
		simulate(t, 3, func(t *testing.T, s *simulatedCluster) {
			counter := newCounter(s, 4)
			s.onFirstAccept("k#", func(uint64) { s.cutResponses(true) })
			unknown := requireOutcome(t, counter.Add(t.Context(), 5), client.Unknown)
			unknown = requireOutcome(t, counter.Retry(t.Context(), 5, unknown), client.Unknown)
			s.cutResponses(false)

			counter = newCounter(s, 8) // another client, and more shards
			requireTotal(t, counter, 5)
			require.NoError(t, counter.Retry(t.Context(), 5, unknown))
			requireTotal(t, counter, 5)
		})
	})
	t.Run("the request is lost, and retries contend", func(t *testing.T) {
		simulate(t, 3, func(t *testing.T, s *simulatedCluster) {
			counter := newCounter(s, 1)
			unknown := requireOutcome(t, counter.Add(onShard(t, 0, func() {
				for node := range s.nodes {
					s.cut[clientSide][node].Store(true)
				}
			}), 1000), client.Unknown)
			for node := range s.nodes {
				s.cut[clientSide][node].Store(false)
			}
			counter = newCounter(s, 1)
			requireTotal(t, counter, 0)

			var all sync.WaitGroup
			for range 4 {
				all.Go(func() { assert.NoError(t, counter.Retry(t.Context(), 1000, unknown)) })
				all.Go(func() {
					for range 5 {
						assert.NoError(t, counter.Add(t.Context(), 1))
					}
				})
			}
			all.Wait()
			require.NoError(t, counter.Retry(t.Context(), 1000, unknown))
			requireTotal(t, counter, 1020)
		})
	})
	t.Run("the shard has forgotten the increment", func(t *testing.T) {
		simulate(t, 3, func(t *testing.T, s *simulatedCluster) {
			counter := newCounter(s, 1)
			s.onFirstAccept("k#", func(uint64) { s.cutResponses(true) })
			unknown := requireOutcome(t, counter.Add(t.Context(), 1000), client.Unknown)
			s.cutResponses(false)

			counter = newCounter(s, 1)
			time.Sleep(register.HistoryWindow)
			const others = 170      // a shorter history keeps its entries for longer
			for i := range others { // each of these has its own history entry
				other := &client.Error{Key: unknown.Key, OpID: distrib.OpID{1, byte(i)}, Since: distrib.TimestampOf(time.Now())}
				require.NoError(t, counter.Retry(t.Context(), 1, other))
			}
			err := counter.Retry(t.Context(), 1000, unknown)
			requireTotal(t, counter, 1000+others)
			require.ErrorIs(t, requireOutcome(t, err, client.Unknown), client.ErrHistoryExpired)
		})
	})
}

// An unknown outcome of the write that creates the counter says nothing about the increment.
func TestIncrementFailsIfCreationIsUnknown(t *testing.T) {
	simulate(t, 3, func(t *testing.T, s *simulatedCluster) {
		counter := s.open().SplitCounter(splitName)
		s.onFirstAccept("k", func(uint64) { s.cutResponses(true) })
		failed := requireOutcome(t, counter.Add(t.Context(), 1), client.Failed)
		require.ErrorIs(t, counter.Retry(t.Context(), 1, failed), client.ErrInvalid)
		s.cutResponses(false)
		requireTotal(t, s.open().SplitCounter(splitName), 0)
	})
}

func TestUnavailableShard(t *testing.T) {
	simulate(t, 3, func(t *testing.T, s *simulatedCluster) {
		counter := newCounter(s, 2)
		for shard := range 2 {
			require.NoError(t, counter.Add(onShard(t, shard, func() {}), 1))
		}
		s.makeUnavailable("k#1")
		_, err := counter.Value(t.Context())
		require.Empty(t, requireOutcome(t, err, client.Failed).Suggestion, "a counter has no weaker level")

		s.filterSteps(nil)
		requireTotal(t, counter, 2)

		s.makeUnavailable("k") // writers do not depend on the layout
		time.Sleep(time.Minute)
		require.NoError(t, counter.Add(t.Context(), 1))
		s.filterSteps(nil)
		requireTotal(t, counter, 3)
	})
}

func TestIncrementAvoidsAnUnavailableShard(t *testing.T) {
	simulate(t, 3, func(t *testing.T, s *simulatedCluster) {
		counter := newCounter(s, 2)
		s.makeUnavailable("k#1") // it is empty, so its read fails and no write is sent
		for range 20 {
			require.NoError(t, counter.Add(t.Context(), 1))
		}
		s.filterSteps(nil)
		requireTotal(t, counter, 20)
	})
}

func TestCounterGrows(t *testing.T) {
	simulate(t, 3, func(t *testing.T, s *simulatedCluster) {
		old, reader := newCounter(s, 1), newCounter(s, 1)
		require.NoError(t, old.Add(t.Context(), 1))
		require.NoError(t, newCounter(s, 8).Add(onShard(t, 7, func() {}), 10))
		requireTotal(t, reader, 11)

		time.Sleep(time.Second) // a writer learns of the new shards by itself
		require.NoError(t, old.Add(onShard(t, 5, func() {}), 100))
		item, err := s.open().Get(t.Context(), []byte("k#5"), client.GetOptions{Level: linearLevel})
		require.NoError(t, err)
		require.True(t, item.Found())

		shards, err := old.Create(t.Context(), 2)
		require.NoError(t, err)
		require.Equal(t, 8, shards)
		requireTotal(t, reader, 111)
	})
}

func TestCounterOverflow(t *testing.T) {
	simulate(t, 3, func(t *testing.T, s *simulatedCluster) {
		counter := newCounter(s, 2)
		for range 2 {
			require.NoError(t, counter.Add(onShard(t, 0, func() {}), math.MaxInt64))
		}
		_, err := counter.Value(t.Context())
		require.ErrorIs(t, err, client.ErrTooLarge)
		require.ErrorContains(t, err, "18446744073709551614")
		require.NoError(t, counter.Add(onShard(t, 1, func() {}), math.MinInt64))
		requireTotal(t, counter, math.MaxInt64-1)
	})
}

// TestContendedShard checks that increments of one shard share Paxos rounds.
func TestContendedShard(t *testing.T) {
	simulate(t, 3, func(t *testing.T, s *simulatedCluster) {
		const writers, each = 32, 10
		counter := newCounter(s, 1)
		require.NoError(t, counter.Add(t.Context(), 0))
		var accepts atomic.Int64
		s.filterSteps(func(_ uint64, _ []byte, kind register.RequestKind) bool {
			if kind == register.Accept {
				accepts.Add(1)
			}
			return true
		})
		var all sync.WaitGroup
		for range writers {
			all.Go(func() {
				for range each {
					assert.NoError(t, counter.Add(t.Context(), 1))
				}
			})
		}
		all.Wait()
		requireTotal(t, counter, writers*each)
		rounds := accepts.Load() / 3
		t.Logf("%d increments in %d rounds", writers*each, rounds)
		require.Less(t, rounds, int64(writers*each/2))
	})
}

// A retry and a delete cannot use the pipeline, and must still get their turn.
func TestSaturatedShard(t *testing.T) {
	simulate(t, 3, func(t *testing.T, s *simulatedCluster) {
		counter, admin := newCounter(s, 1), newCounter(s, 1)
		saturate := func(during func()) (added int64) {
			var all sync.WaitGroup
			var stop atomic.Bool
			var count atomic.Int64
			for range 16 {
				all.Go(func() {
					for !stop.Load() && assert.NoError(t, counter.Add(t.Context(), 1)) {
						count.Add(1)
					}
				})
			}
			time.Sleep(200 * time.Millisecond)
			began := time.Now()
			during()
			assert.Less(t, time.Since(began), 500*time.Millisecond, "in simulated time")
			stop.Store(true)
			all.Wait()
			return count.Load()
		}
		added := saturate(func() {
			lost := &client.Error{Key: []byte("k#0"), OpID: distrib.OpID{1}, Since: distrib.TimestampOf(time.Now())}
			assert.NoError(t, admin.Retry(t.Context(), 1_000_000, lost))
		})
		requireTotal(t, counter, 1_000_000+added)

		added = saturate(func() { assert.NoError(t, admin.Delete(t.Context())) })
		require.NoError(t, counter.Add(t.Context(), 0))
		total, err := counter.Value(t.Context())
		require.NoError(t, err)
		require.Less(t, total, added)
	})
}

// TestRetryAfterDelete checks that a repeated retry does not bring a deleted counter back.
func TestRetryAfterDelete(t *testing.T) {
	simulate(t, 3, func(t *testing.T, s *simulatedCluster) {
		counter := newCounter(s, 1)
		lost := &client.Error{Key: []byte("k#0"), OpID: distrib.OpID{1}, Since: distrib.TimestampOf(time.Now())}
		require.NoError(t, counter.Retry(t.Context(), 1, lost))
		require.NoError(t, counter.Delete(t.Context()))
		require.ErrorIs(t, counter.Retry(t.Context(), 1, lost), client.ErrInvalid)
		_, err := counter.Value(t.Context())
		require.ErrorIs(t, err, client.ErrNotFound)
	})
}

// TestDeleteFencesWriters replaces a counter with a smaller one while a writer is about to write
// a shard that the new counter does not have.
func TestDeleteFencesWriters(t *testing.T) {
	for _, shardExists := range []bool{false, true} {
		simulate(t, 3, func(t *testing.T, s *simulatedCluster) {
			writer, idle, reader := newCounter(s, 4), newCounter(s, 4), newCounter(s, 4)
			require.NoError(t, writer.Add(onShard(t, 0, func() {}), 100))
			if shardExists {
				require.NoError(t, writer.Add(onShard(t, 3, func() {}), 100))
			}
			require.NoError(t, writer.Add(onShard(t, 3, func() {
				require.NoError(t, newCounter(s, 4).Delete(t.Context()))
				newCounter(s, 1)
			}), 1))
			require.NoError(t, idle.Add(onShard(t, 2, func() {}), 10))
			requireTotal(t, reader, 11)
		})
	}
}

// TestInterruptedDelete cancels a delete at every point. The counter must then be intact or gone.
func TestInterruptedDelete(t *testing.T) {
	simulate(t, 3, func(t *testing.T, s *simulatedCluster) {
		c, outcomes := s.open(), map[string]int{}
		for wait := time.Duration(0); outcomes["finished"] == 0; wait += 3 * time.Millisecond {
			key := fmt.Append(nil, wait)
			counter := c.SplitCounter(key)
			_, err := counter.Create(t.Context(), 3)
			require.NoError(t, err)
			for shard := range 2 {
				require.NoError(t, counter.Add(onShard(t, shard, func() {}), 1))
			}
			ctx, cancel := context.WithCancel(t.Context())
			time.AfterFunc(wait, cancel)
			deleteErr := c.SplitCounter(key).Delete(ctx)
			time.Sleep(100 * time.Millisecond)

			total, err := counter.Value(t.Context())
			switch {
			case err == nil:
				require.Error(t, deleteErr)
				require.EqualValues(t, 2, total)
				outcomes["intact"]++
				continue
			case deleteErr == nil:
				outcomes["finished"]++
			default:
				requireOutcome(t, deleteErr, client.Unknown)
				outcomes["finished by the reader"]++
			}
			require.ErrorIs(t, err, client.ErrNotFound)
			for _, suffix := range []string{"", "#0", "#1", "#2"} {
				item, err := c.Get(t.Context(), fmt.Append(nil, wait.String(), suffix), client.GetOptions{Level: linearLevel})
				require.NoError(t, err)
				require.False(t, item.Found(), "%s", item.Key)
			}
		}
		require.Len(t, outcomes, 3, "%v", outcomes)
	})
}

// A plain delete of the layout leaves the shards behind. They must not count towards a new counter.
func TestOrphanedShards(t *testing.T) {
	simulate(t, 3, func(t *testing.T, s *simulatedCluster) {
		counter := newCounter(s, 1)
		require.NoError(t, counter.Add(t.Context(), 100))
		_, err := s.open().Delete(t.Context(), splitName, client.DeleteOptions{Level: linearLevel})
		require.NoError(t, err)
		require.NoError(t, newCounter(s, 1).Add(t.Context(), 1))
		require.NoError(t, counter.Add(t.Context(), 1))
		requireTotal(t, counter, 2)
	})
}

func TestRecreatedCounterDeletesOrphanedShards(t *testing.T) {
	simulate(t, 3, func(t *testing.T, s *simulatedCluster) {
		require.NoError(t, newCounter(s, 1).Add(t.Context(), 100))
		_, err := s.open().Delete(t.Context(), splitName, client.DeleteOptions{Level: linearLevel})
		require.NoError(t, err)
		require.NoError(t, newCounter(s, 1).Delete(t.Context()))
		shard, err := s.open().Get(t.Context(), []byte(string(splitName)+"#0"), client.GetOptions{Level: linearLevel})
		require.NoError(t, err)
		require.Empty(t, shard.Siblings)
	})
}

func TestSplitKeyLeavesOtherValuesAlone(t *testing.T) {
	simulate(t, 3, func(t *testing.T, s *simulatedCluster) {
		ctx, c, counter := t.Context(), s.open(), newCounter(s, 1)
		plain := []string{"plain", "new#15", "k#0", "k#1"}
		for _, key := range plain {
			_, err := c.Put(ctx, []byte(key), []byte("7"), client.PutOptions{Level: linearLevel})
			require.NoError(t, err)
		}
		second := func(_ any, err error) error { return err }
		for name, err := range map[string]error{
			"add to a plain key":  c.SplitCounter([]byte("plain")).Add(ctx, 1),
			"delete a plain key":  c.SplitCounter([]byte("plain")).Delete(ctx),
			"create over a shard": c.SplitCounter([]byte("new")).Add(ctx, 1),
			"grow over a shard":   second(counter.Create(ctx, 2)),
			"add to a shard":      counter.Add(ctx, 1),
			"read a shard":        second(counter.Value(ctx)),
		} {
			require.ErrorIs(t, err, client.ErrWrongType, name)
			requireOutcome(t, err, client.Failed)
		}
		require.NoError(t, counter.Delete(ctx))
		for _, key := range plain {
			item, err := c.Get(ctx, []byte(key), client.GetOptions{Level: linearLevel})
			require.NoError(t, err)
			require.Equal(t, "7", string(item.Siblings[0].Value.Data), key)
		}

		longest := strings.Repeat("k", distrib.MaxKeyBytes-len("#1023"))
		require.NoError(t, c.SplitCounter([]byte(longest)).Add(ctx, 1))
		require.ErrorIs(t, c.SplitCounter([]byte(longest+"k")).Add(ctx, 1), client.ErrInvalid)
		require.ErrorIs(t, c.SplitCounter(nil).Add(ctx, 1), client.ErrInvalid)
	})
}
