package meta

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/internal/testing/testenv"
)

func TestMain(m *testing.M) { testenv.ClusterMain(m) }

func open(t *testing.T, options Options) *Store {
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	if options.Timeout == 0 {
		options.Timeout = 10 * time.Second // allows for a busy machine
	}
	s, err := Open(ctx, options)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, s.Close()) })
	return s
}

// TestFirstMemberAndClient runs a member on one node and only a client on another. The member stops
// and restarts.
func TestFirstMemberAndClient(t *testing.T) {
	testenv.Slow(t)
	dir := t.TempDir()
	creator, err := Open(t.Context(), Options{Dir: dir, Name: "a"})
	require.NoError(t, err)
	first := topology(1)
	first.MetadataEndpoints = creator.Endpoints()
	revision, err := creator.Update(t.Context(), first, 0)
	require.NoError(t, err)

	client := open(t, Options{Name: "b", Dir: t.TempDir(), Seeds: first.MetadataEndpoints, Timeout: time.Second})
	got, _, err := client.Load(t.Context())
	require.NoError(t, err)
	require.Equal(t, first, got)
	cache, err := OpenCache(client, filepath.Join(t.TempDir(), "topology"))
	require.NoError(t, err)
	_, _, err = cache.Load(t.Context())
	require.NoError(t, err)

	ctx, cancel := context.WithCancel(t.Context())
	seen := make(chan uint64, 100)
	var wg sync.WaitGroup
	wg.Go(func() { client.Watch(ctx, func(t *core.Topology, _ int64) { seen <- t.Epoch }) })
	require.EqualValues(t, 1, <-seen)

	require.NoError(t, creator.Close())
	_, err = client.Update(t.Context(), topology(2), revision)
	require.ErrorIs(t, err, core.ErrMetaDown)
	require.ErrorContains(t, err, first.MetadataEndpoints[0]+" is unreachable")
	got, _, err = cache.Load(t.Context())
	require.NoError(t, err)
	require.Equal(t, first, got)
	require.ErrorIs(t, cache.Stale(), core.ErrMetaDown)

	// An existing member takes precedence over Seeds.
	creator = open(t, Options{Dir: dir, Name: "a", Seeds: []string{"http://127.0.0.1:1"}})
	require.Equal(t, first.MetadataEndpoints, creator.Endpoints())
	_, err = creator.Update(t.Context(), topology(2), revision)
	require.NoError(t, err)
	require.EqualValues(t, 2, <-seen)
	cancel()
	wg.Wait()
}

// TestWatchSurvivesCompaction checks that Watch recovers if its start revision has been compacted.
func TestWatchSurvivesCompaction(t *testing.T) {
	t.Parallel()
	s := open(t, Options{Dir: t.TempDir(), Name: "a"})
	var revision int64
	var err error
	for epoch := uint64(1); epoch <= 5; epoch++ {
		revision, err = s.Update(t.Context(), topology(epoch), revision)
		require.NoError(t, err)
	}
	_, err = s.client.Compact(t.Context(), revision)
	require.NoError(t, err)
	var shown []uint64
	require.ErrorContains(t, s.watch(t.Context(), 2, func(t *core.Topology, _ int64) { shown = append(shown, t.Epoch) }), "compacted")
	require.Empty(t, shown)

	ctx, cancel := context.WithCancel(t.Context())
	s.Watch(ctx, func(t *core.Topology, _ int64) {
		shown = append(shown, t.Epoch)
		cancel()
	})
	require.Equal(t, []uint64{5}, shown)
}

// TestWatchSurvivesRestore replaces etcd with one whose revisions are lower.
func TestWatchSurvivesRestore(t *testing.T) {
	t.Parallel()
	options := EmbeddedOptions{Dir: t.TempDir(), Name: "a"}
	restart := func() *Embedded {
		etcd, err := StartEmbedded(t.Context(), options)
		require.NoError(t, err)
		t.Cleanup(func() { _ = etcd.Close() })
		return etcd
	}
	require.NoError(t, restart().Close())
	snapshot := t.TempDir()
	require.NoError(t, os.CopyFS(snapshot, os.DirFS(options.Dir)))
	etcd := restart()
	e, err := DialEtcd(EtcdOptions{Endpoints: etcd.Endpoints(), Timeout: 500 * time.Millisecond})
	require.NoError(t, err)
	defer e.Close()
	var shown atomic.Uint64
	ctx, cancel := context.WithCancel(t.Context())
	var wg sync.WaitGroup
	defer wg.Wait()
	defer cancel()
	wg.Go(func() { e.Watch(ctx, func(t *core.Topology, _ int64) { shown.Store(t.Epoch) }) })
	publish := func(epoch uint64) {
		require.Eventually(t, func() bool {
			_, revision, err := e.Load(ctx)
			if err == nil {
				_, err = e.Update(ctx, topology(epoch), revision)
			}
			return err == nil
		}, time.Minute, 10*time.Millisecond)
		require.Eventually(t, func() bool { return shown.Load() == epoch }, time.Minute, 10*time.Millisecond, "the watch reports epoch %d", epoch)
	}
	for epoch := range uint64(10) {
		publish(epoch + 1)
	}
	require.NoError(t, etcd.Close())
	options.Dir = snapshot
	restart()
	publish(100)
}

// TestProbeWhileEndpointsChange is for the race detector.
func TestProbeWhileEndpointsChange(t *testing.T) {
	e, err := DialEtcd(EtcdOptions{Endpoints: []string{"http://127.0.0.1:1"}, Timeout: time.Millisecond})
	require.NoError(t, err)
	defer e.Close()
	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() {
		for i := range 20 {
			e.setEndpoints([]string{fmt.Sprint("http://127.0.0.1:", 1+i%2)})
		}
	})
	for range 20 {
		require.Equal(t, "is unreachable", e.probe(t.Context(), "http://127.0.0.1:1"))
	}
}

func TestOpenErrors(t *testing.T) {
	dir := t.TempDir()
	s := open(t, Options{Dir: dir, Name: "a"})
	require.NoError(t, s.Close())
	_, err := Open(t.Context(), Options{Dir: dir, Name: "b"})
	require.ErrorContains(t, err, "belongs to member a")
	_, err = DialEtcd(EtcdOptions{})
	require.ErrorContains(t, err, "no endpoint")
}

func (e *Etcd) setEndpoints(list []string) {
	e.changeEndpoints(func([]string) []string { return list })
}
