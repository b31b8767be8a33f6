package quorum

import (
	"context"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/coordinator"
	"github.com/cambiumdb/cambium/distrib/internal/core"
	"github.com/cambiumdb/cambium/distrib/internal/linear"
	"github.com/cambiumdb/cambium/distrib/internal/register"
	"github.com/cambiumdb/cambium/internal/testenv"
)

// hotKey is a key whose coordinator batches all further operations on it.
type hotKey struct {
	*cluster
	co  *Coordinator
	key []byte
}

// newHotKey returns a key of the nodes 1 to 3. Remote requests to them take a millisecond, so a
// batch ends before the next one stops waiting for it.
func newHotKey(t *testing.T, via uint64) *hotKey {
	c := newCluster(t, 1)
	h := &hotKey{c, c.coordinator(via), c.ownedBy(1, 2, 3)}
	c.slow[1], c.slow[2], c.slow[3] = time.Millisecond, time.Millisecond, time.Millisecond
	for range h.co.opts.CoalesceFrom {
		_, err := h.co.Admit(h.key, 0)
		require.NoError(t, err)
	}
	t.Cleanup(c.wait)
	return h
}

// pending is an operation in flight.
type pending[T any] struct {
	cancel func(error)
	done   chan struct{}
	result T
	err    error
}

func begin[T any](start func(done func(T, error)) func(error)) *pending[T] {
	p := &pending[T]{done: make(chan struct{})}
	p.cancel = start(func(result T, err error) {
		p.result, p.err = result, err
		close(p.done)
	})
	return p
}

func (p *pending[T]) wait() (T, error) {
	<-p.done
	return p.result, p.err
}

func (h *hotKey) get(o ReadOptions) *pending[*ReadResult] {
	return begin(func(done func(*ReadResult, error)) func(error) { return h.co.StartGet(h.t.Context(), h.key, o, done) })
}

// overwriteOptions returns the options of write number n, which began after those before it.
func overwriteOptions(n byte) WriteOptions {
	return WriteOptions{Overwrite: true, Op: distrib.OpID{n}, Since: distrib.Timestamp(n)}
}

// batch starts a batch with write 1, and queues the given writes for the next batch.
func (h *hotKey) batch(writes ...byte) (list []*pending[*WriteResult]) {
	put := func(n byte) *pending[*WriteResult] {
		v := distrib.Value{Data: []byte{n}, Time: 1000 + distrib.Timestamp(n)}
		return begin(func(done func(*WriteResult, error)) func(error) {
			return h.co.StartPut(h.t.Context(), h.key, v, overwriteOptions(n), done)
		})
	}
	put(1)
	synctest.Wait()
	for _, n := range writes {
		list = append(list, put(n))
	}
	return list
}

func requireOutcome(t *testing.T, want coordinator.Outcome, p *pending[*WriteResult]) {
	t.Helper()
	var e *coordinator.Error
	require.ErrorAs(t, errOf(p.wait()), &e)
	require.Equal(t, want, e.Outcome)
}

// TestCoalescedGets checks that one read serves many gets, that it sees a write that precedes them
// although an older read is still in flight, and that another level has its own read.
func TestCoalescedGets(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newHotKey(t, 1)
		h.get(ReadOptions{})
		synctest.Wait()
		h.plant(h.key, "new", 1) // the read in flight has passed this owner
		var gets []*pending[*ReadResult]
		for range 100 {
			gets = append(gets, h.get(ReadOptions{}))
		}
		gets[0].cancel(context.Canceled)
		require.ErrorIs(t, errOf(gets[0].wait()), context.Canceled)
		for _, g := range gets[1:] {
			got, err := g.wait()
			require.NoError(t, err)
			require.Equal(t, "new", texts(got.Record))
		}
		h.wait()
		require.Equal(t, 2*2, h.reads)

		one, all := h.get(ReadOptions{R: 1}), h.get(ReadOptions{R: All})
		h.wait()
		require.Equal(t, []int{1, 3}, []int{len(one.result.Acks), len(all.result.Acks)})
	})
}

// TestBatchedOverwrites checks, through an owner and through another node, that only the latest
// write of a batch is stored, and that a delayed retry of another does not replace newer data.
func TestBatchedOverwrites(t *testing.T) {
	for _, via := range []uint64{1, 4} {
		synctest.Test(t, func(t *testing.T) {
			h := newHotKey(t, via)
			writes := []byte{'z'}
			for n := range byte(40) {
				writes = append(writes, 2+n)
			}
			for i, p := range h.batch(writes...) {
				put, err := p.wait()
				require.NoError(t, err)
				require.Equal(t, distrib.OpID{writes[i]}, put.OpID)
				require.Len(t, put.Acks, 2)
			}
			h.wait()
			require.Equal(t, 2*3, h.writes)
			require.Equal(t, "z", h.visible(h.key))

			require.NoError(t, errOf(h.coordinator(2).Put(t.Context(), h.key, value("newer"), overwriteOptions(200))))
			for _, n := range writes {
				retry := overwriteOptions(n)
				retry.Retried = true
				if _, err := h.coordinator(3).Put(t.Context(), h.key, value("late"), retry); err != nil {
					require.ErrorIs(t, err, core.ErrHistoryExpired)
				}
				require.Equal(t, "newer", h.visible(h.key), "retry of write %d", n)
			}
		})
	}
}

// TestBatchOverlapsSlowBatch checks that a batch stops waiting for a slow predecessor. Their writes
// are then concurrent, and remain siblings until the next overwrite.
func TestBatchOverlapsSlowBatch(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const latency = 8 * time.Millisecond // longer than hotkey.maxWait
		h := newHotKey(t, 4)
		h.slow[1], h.slow[2], h.slow[3] = latency, latency, latency
		for _, p := range h.batch('a', 'z') {
			require.NoError(t, errOf(p.wait()))
		}
		h.wait()
		require.ElementsMatch(t, []string{"\x01", "z"}, strings.Fields(h.visible(h.key)))

		require.NoError(t, errOf(h.co.Put(t.Context(), h.key, value("newer"), overwriteOptions(200))))
		require.Equal(t, "newer", h.visible(h.key))
	})
}

// TestBatchWithADuplicateWinner checks that a write is not acknowledged just because the winner of
// its batch had been applied before.
func TestBatchWithADuplicateWinner(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newHotKey(t, 1)
		require.NoError(t, errOf(h.coordinator(2).Put(t.Context(), h.key, value("old"), overwriteOptions('z'))))
		h.wait()
		puts := h.batch('a', 'z')
		require.NoError(t, errOf(puts[0].wait()))
		require.NoError(t, errOf(puts[1].wait()))
		require.Equal(t, "a", h.visible(h.key))
	})
}

// TestDelayedBatchKeepsNewerValue pauses a coordinator before it starts a batch. A write that began
// during the pause is newer, and does not come from a clock that is ahead.
func TestDelayedBatchKeepsNewerValue(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newHotKey(t, 1)
		h.co.puts.Go = func(f func()) { time.AfterFunc(3*time.Second, f) }
		at := func(millis distrib.Timestamp) WriteOptions {
			return WriteOptions{Overwrite: true, Since: millis * core.Millisecond, Now: int64(millis)}
		}
		old := begin(func(done func(*WriteResult, error)) func(error) {
			return h.co.StartPut(t.Context(), h.key, value("old"), at(10_000), done)
		})
		time.Sleep(2 * time.Second)
		require.NoError(t, errOf(h.coordinator(2).Put(t.Context(), h.key, value("new"), at(12_000))))
		require.ErrorIs(t, errOf(old.wait()), core.ErrHistoryExpired)
		require.Contains(t, h.visible(h.key), "new")
	})
}

// TestBatchOnALinearizableKey checks that the register gives each write its own version.
func TestBatchOnALinearizableKey(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newHotKey(t, 1)
		require.NoError(t, errOf(h.co.opts.Linear.Operate(t.Context(), h.key, register.Operation{Kind: register.Put, Value: value("v"), Since: 1})))
		h.wait()
		versions := map[uint64]bool{}
		for _, p := range h.batch(2, 3, 4) {
			put, err := p.wait()
			require.NoError(t, err)
			require.NotZero(t, put.Version)
			versions[put.Version] = true
		}
		require.Len(t, versions, 3)
	})
}

// promoteWithoutCoordinator makes the key linearizable. Node 1 does not learn that, so its batches
// reserve a version before they are routed to the register.
func (h *hotKey) promoteWithoutCoordinator() {
	h.rejectsPaxos[1] = true
	first := registerPut("first")
	first.Since = 1
	require.NoError(h.t, errOf(h.server(2).opts.Linear.Operate(h.t.Context(), h.key, first)))
	h.wait()
}

// TestBatchDuringPromotion checks that all writes of a batch succeed if its winner is routed to the
// register, and that none of them is applied or aborted afterwards.
func TestBatchDuringPromotion(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newHotKey(t, 1)
		h.promoteWithoutCoordinator()
		var writes []byte
		for n := range byte(40) { // more than a version can name
			writes = append(writes, 'z'-n)
		}
		for _, p := range h.batch(writes...) {
			put, err := p.wait()
			require.NoError(t, err)
			require.True(t, put.Linearizable)
		}
		for _, n := range writes {
			retry := overwriteOptions(n)
			status, _, err := h.coordinator(3).OpStatus(t.Context(), h.key, retry.Op, retry.Since)
			require.NoError(t, err)
			require.Contains(t, []OpStatus{Committed, HistoryExpired}, status, "write %d", n)
			retry.Retried = true
			if _, err := h.coordinator(3).Put(t.Context(), h.key, value("late"), retry); err != nil {
				require.ErrorIs(t, err, linear.ErrHistoryExpired)
			}
		}
		require.Equal(t, "z", texts(h.readRegister(string(h.key)).Record))
	})
}

// TestBatchWithAnAbortedWrite checks that the winner does not acknowledge a write that OpStatus has
// reported as aborted.
func TestBatchWithAnAbortedWrite(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newHotKey(t, 1)
		h.promoteWithoutCoordinator()
		status, _, err := h.coordinator(3).OpStatus(t.Context(), h.key, distrib.OpID{'a'}, 'a')
		require.NoError(t, err)
		require.Equal(t, Aborted, status)
		puts := h.batch('a', 'b', 'c')
		require.ErrorIs(t, errOf(puts[0].wait()), linear.ErrCancelled)
		require.NoError(t, errOf(puts[1].wait()))
		require.NoError(t, errOf(puts[2].wait()))
	})
}

// TestRoutedDuplicateWinner is like TestBatchWithADuplicateWinner, but the register has applied the
// winner before. The write a is then neither stored nor replaced, so it must not succeed.
func TestRoutedDuplicateWinner(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newHotKey(t, 1)
		h.promoteWithoutCoordinator()
		for _, n := range append([]byte("z"), "ABCDEFGHIJKL"...) { // raise the record's watermark above a
			o := overwriteOptions(n)
			o.Since = 'z'
			require.NoError(t, errOf(h.coordinator(2).Put(t.Context(), h.key, value("old"), o)))
		}
		h.wait()
		puts := h.batch('a', 'z')
		requireOutcome(t, coordinator.Unknown, puts[0])
		require.NoError(t, errOf(puts[1].wait()))
	})
}

// TestOverwritesDuringPromotion has overwrites race with a key's first linearizable write, on one
// coordinator or on three. All of them must succeed, because no request fails.
func TestOverwritesDuringPromotion(t *testing.T) {
	for seed := range testenv.Seeds(t, uint64(testenv.Size(150, 500, 1500))) {
		synctest.Test(t, func(t *testing.T) {
			c, key := newClusterOf(t, seed, 3), []byte("k")
			nodes := []*Coordinator{c.server(1), c.server(2), c.server(3)}
			var writers sync.WaitGroup
			for w := range uint64(16) {
				writers.Go(func() {
					for i := range uint64(4) {
						now := distrib.TimestampOf(time.Now())
						o := WriteOptions{Overwrite: true, Since: now, Op: distrib.OpID{1, byte(w), byte(i)}}
						_, err := nodes[w%3*(seed%2)].Put(t.Context(), key, distrib.Value{Time: now + distrib.Timestamp(w)}, o)
						assert.NoError(t, err, "seed %d", seed)
						if w == 0 && i == seed%3 {
							assert.NoError(t, errOf(nodes[seed/6%3].opts.Linear.Operate(t.Context(), key, registerPut("v"))))
						}
					}
				})
			}
			writers.Wait()
			c.wait()
		})
	}
}

func TestBatchOutcomes(t *testing.T) {
	t.Run("the winner's caller cancels", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			h := newHotKey(t, 1)
			puts := h.batch('a', 'b', 'c')
			puts[2].cancel(context.Canceled)
			require.NotErrorAs(t, errOf(puts[2].wait()), new(*coordinator.Error), "a queued write has certainly failed")
			time.Sleep(1500 * time.Microsecond)
			puts[1].cancel(context.Canceled)
			requireOutcome(t, coordinator.Unknown, puts[1])
			_, admitted := h.co.Admitted()
			require.EqualValues(t, 2*(len(h.key)+1), admitted, "the winner's value is still in use")
			require.NoError(t, errOf(puts[0].wait()))
			_, admitted = h.co.Admitted()
			require.Zero(t, admitted)
			require.Equal(t, "b", h.visible(h.key))
		})
	})
	// A coordinator that reads first stores the winner locally, and replicates it during the fsync.
	t.Run("the winner is stored only locally", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			c := newClusterOf(t, 1, 3)
			co := c.coordinator(1)
			co.opts.Reserve = nil
			var batch []*overwrite
			for _, n := range []byte("ab") {
				w := &overwrite{value: value("v"), opts: overwriteOptions(n)}
				w.opts.Sync, batch = core.SyncNow, append(batch, w)
			}
			c.slow[2], c.slow[3] = time.Millisecond, time.Millisecond
			p := begin(func(done func(batchResult, error)) func(error) {
				return co.runBatch(t.Context(), putKey{key: "k"}, batch, done)
			})
			time.Sleep(1500 * time.Microsecond) // the read has ended, and the merges are in flight
			p.cancel(context.DeadlineExceeded)
			b, err := p.wait()
			c.wait()
			require.Error(t, err)
			require.True(t, c.convergedRecord("k")[0].Past.HasOp(distrib.OpID{'a'}))
			require.True(t, b.named, "write a must not run again, because that attempt could report FAILED")
		})
	})
	t.Run("the winner has no quorum", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			h := newHotKey(t, 1)
			for node := uint64(2); node <= 5; node++ {
				h.cut[[2]uint64{1, node}] = true
			}
			for _, p := range h.batch('a', 'b') {
				requireOutcome(t, coordinator.Unknown, p)
			}
		})
	})
}
