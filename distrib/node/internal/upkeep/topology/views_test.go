package topology

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/internal/base/sched"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
)

func members(ids ...uint64) (list []core.Member) {
	for _, id := range ids {
		list = append(list, core.Member{ID: id, Name: fmt.Sprint("n", id), Addr: "here"})
	}
	return list
}

func TestViews(t *testing.T) {
	v := &viewSet{}
	require.Nil(t, v.acquire())
	require.Zero(t, v.oldest())
	_, err := v.admit(1, 1)
	require.ErrorIs(t, err, core.ErrRefused)

	at := func(epoch uint64, change func(*core.Topology)) *core.Topology {
		t := &core.Topology{Epoch: epoch, Replicas: 3, Members: members(1, 2, 3), Joining: members(4)}
		if change != nil {
			change(t)
		}
		return t
	}
	adopt := func(topology *core.Topology, want bool) {
		newer, err := v.adopt(&Placements{}, topology)
		require.NoError(t, err)
		require.Equal(t, want, newer)
	}
	adopt(at(5, nil), true)
	a, b := v.acquire(), v.acquire()
	require.True(t, a.view.Steady())
	adopt(at(6, func(t *core.Topology) {
		t.Change = &core.Change{Stage: core.StageStream, StageEpoch: 6, Next: members(1, 2, 4), Dead: []uint64{3}}
		t.Fence = 5
	}), true)
	adopt(at(6, nil), false)
	adopt(at(4, nil), false)
	c := v.acquire()
	require.False(t, c.view.Steady())
	require.Equal(t, uint64(5), v.oldest())
	a.release()
	require.Equal(t, uint64(5), v.oldest())
	adopt(at(8, nil), true)
	b.release()
	require.Equal(t, uint64(6), v.oldest())
	c.release()
	require.Equal(t, uint64(8), v.oldest())

	adopt(at(9, func(t *core.Topology) {
		t.Change = &core.Change{ID: "9-leave:n3-0", Stage: core.StageVerify, StageEpoch: 9, Next: members(1, 2, 4), Dead: []uint64{3}}
		t.Fence, t.NextID = 8, 6
	}), true)
	for _, c := range []struct {
		from, epoch uint64
		refused     string
	}{
		{1, 8, ""}, {1, 9, ""}, {1, 10, ""}, {4, 9, ""},
		{1, 7, "stale topology: request has epoch 7, this node is at epoch 9 and requires at least 8"},
		{3, 9, "node n3, which topology change 9-leave:n3-0 is removing as dead"},
		{3, 10, "as dead"},
		{5, 10, "the sender of the request is not in the topology of epoch 9"}, // it has been removed
		{6, 9, "the sender of the request is not in the topology of epoch 9"},
		{6, 10, ""}, // node 6 may have joined in epoch 10
	} {
		release, err := v.admit(c.from, c.epoch)
		if c.refused == "" {
			require.NoError(t, err)
			release()
			continue
		}
		require.ErrorContains(t, err, c.refused)
		require.ErrorIs(t, err, core.ErrRefused)
	}
	require.Zero(t, v.current.Load().refs.Load())
}

// An operation sends an old epoch while another one has that epoch pinned. The node must not let a
// driver raise the fence until both have ended, and must not wait for later operations.
func TestReportCoversSentEpochs(t *testing.T) {
	m := &Rebalancer{opts: Options{Scheduler: sched.OrSystem(nil)}}
	canceled, cancel := context.WithCancel(t.Context())
	cancel()
	adopt := func(epoch uint64) {
		_, err := m.views.adopt(&Placements{}, &core.Topology{Epoch: epoch, Replicas: 3, Members: members(1, 2, 3)})
		require.NoError(t, err)
	}
	expect := func(sent, reported uint64) {
		t.Helper()
		require.Equal(t, sent, m.OldestEpoch())
		require.Equal(t, reported, m.report().OldestSent)
		require.NoError(t, m.awaitOperations(canceled, reported))
		require.Error(t, m.awaitOperations(canceled, reported+1))
	}
	adopt(8)
	_, releaseOld := m.View()
	adopt(9)
	_, releaseOverlapping := m.View()
	expect(8, 8)
	releaseOld()
	expect(9, 8)
	_, releaseLater := m.View()
	releaseOverlapping()
	expect(9, 9)
	releaseLater()

	adopt(10)
	_, release := m.View()
	defer release()
	expect(10, 10)
}

// TestOldestRace checks that once oldest has returned an epoch, no older view is pinned or can be
// pinned.
func TestOldestRace(t *testing.T) {
	v := &viewSet{}
	replace := func(epoch uint64) {
		v.mu.Lock()
		defer v.mu.Unlock()
		v.replace(&placement{topology: &core.Topology{Epoch: epoch}})
	}
	replace(1)
	var all sync.WaitGroup
	var oldest, broken atomic.Uint64
	const epochs = 100_000
	for range 8 {
		all.Go(func() {
			for oldest.Load() < epochs {
				h := v.acquire()
				for range 10 {
					if at := h.topology.Epoch; at < oldest.Load() {
						broken.Store(at)
					}
				}
				h.release()
			}
		})
	}
	for epoch := uint64(2); epoch <= epochs; epoch++ {
		replace(epoch)
		oldest.Store(v.oldest())
	}
	for oldest.Load() < epochs {
		oldest.Store(v.oldest())
	}
	all.Wait()
	require.Zero(t, broken.Load(), "a view of this epoch was pinned after oldest had returned a later one")
}
