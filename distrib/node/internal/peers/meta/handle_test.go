package meta

import (
	"context"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/internal/testing/testenv"
)

// TestGenerations replaces an etcd that still has a quorum, as it does if the lost members return.
func TestGenerations(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	ctx := t.Context()
	openHandle := func(name, dir string, known *core.Topology) *Handle {
		h, err := OpenHandle(ctx, Options{Dir: dir, Name: name, ClusterID: "c", Timeout: time.Minute}, known)
		require.NoError(t, err)
		t.Cleanup(func() { require.NoError(t, h.Close()) })
		return h
	}
	aDir, bDir := filepath.Join(t.TempDir(), "meta"), filepath.Join(t.TempDir(), "meta")
	a, old := openHandle("a", aDir, nil), topology(1)
	old.MetadataEndpoints = a.Endpoints()
	_, err := a.Update(ctx, old, 0)
	require.NoError(t, err)
	seen := make(chan uint64, 2)
	go a.Watch(ctx, func(t *core.Topology, _ int64) { seen <- t.Epoch })
	require.EqualValues(t, 1, <-seen)

	b, next := openHandle("b", bDir, old), topology(1000)
	revision, err := b.Recreate(ctx, next)
	require.NoError(t, err)
	require.EqualValues(t, 1000, next.MetadataGeneration)
	_, err = b.Update(ctx, old, revision)
	require.ErrorIs(t, err, core.ErrMetaDown, "a topology of the old generation was stored")
	save := func(*core.Topology) error { return nil }
	switched, err := b.Follow(ctx, old, save)
	require.NoError(t, err)
	require.False(t, switched, "a lagging view undid the recovery")

	misled := *old
	misled.MetadataEndpoints = next.MetadataEndpoints
	short, cancel := context.WithTimeout(ctx, 300*time.Millisecond)
	defer cancel()
	_, _, err = openHandle("x", t.TempDir(), &misled).Load(short)
	require.Error(t, err, "a client of the old generation has reached the new etcd")

	switched, err = a.Follow(ctx, next, save)
	require.NoError(t, err)
	require.True(t, switched)
	require.False(t, HasMember(aDir))
	require.EqualValues(t, 1000, <-seen)

	require.NoError(t, b.Close())
	got, _, err := openHandle("b", bDir, nil).Load(ctx)
	require.NoError(t, err)
	require.EqualValues(t, 1000, got.Epoch)
}
