package node

import (
	"math/rand/v2"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/storetest"
	"github.com/cambiumdb/cambium/engine"
	"github.com/cambiumdb/cambium/internal/vfs"
)

func TestEngineStore(t *testing.T) {
	open := func(t *testing.T, fs vfs.FS) core.Store {
		t.Helper()
		opts := (&Config{Memory: engine.MinMemoryBudget}).engineOptions()
		opts.FS = fs
		s, err := openEngineStore(t.Context(), "db", opts, func() {})
		require.NoError(t, err)
		t.Cleanup(func() { require.NoError(t, s.Close()) })
		return s
	}
	storetest.Run(t, func(t *testing.T) (core.Store, func() core.Store) {
		mem := vfs.NewMem()
		return open(t, mem), func() core.Store { return open(t, mem.Crash(rand.New(rand.NewPCG(1, 1)))) }
	})
}

// TestLargeBatchesWait checks that only large batches wait for others, and that the wait ends.
func TestLargeBatchesWait(t *testing.T) {
	opened, err := openEngineStore(t.Context(), "db", engine.Options{FS: vfs.NewMem(), MemoryBudget: 64 << 20, MaxStall: 10 * time.Millisecond}, func() {})
	require.NoError(t, err)
	defer func() { require.NoError(t, opened.Close()) }()
	s := opened.(*engineStore)
	put := func(n int) error {
		return s.Apply([]core.Op{{Key: []byte("k"), Value: make([]byte, n)}}, core.SyncLater)
	}

	require.True(t, s.copying.TryAcquire(maxLargeBatchBytes))
	require.NoError(t, put(100))
	require.ErrorIs(t, put(2<<20), engine.ErrStalled)
	s.copying.Release(maxLargeBatchBytes)
	require.NoError(t, put(2<<20))
	require.True(t, s.copying.TryAcquire(maxLargeBatchBytes))
}
