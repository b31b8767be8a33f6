package quorum

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

// hotKey is a key whose coordinator batches all further gets of it.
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
	for range coalesceFrom {
		_, err := h.co.Admit(h.key, 0, false)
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
