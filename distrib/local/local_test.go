package local_test

import (
	"math/rand/v2"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/internal/core"
	"github.com/cambiumdb/cambium/distrib/internal/testing/storetest"
	"github.com/cambiumdb/cambium/distrib/local"
	"github.com/cambiumdb/cambium/engine"
	"github.com/cambiumdb/cambium/internal/vfs"
)

func TestStore(t *testing.T) {
	open := func(t *testing.T, fs vfs.FS) (*engine.DB, core.Store) {
		t.Helper()
		db, err := engine.Open("db", local.Options(&engine.Options{FS: fs, MemoryBudget: engine.MinMemoryBudget}))
		require.NoError(t, err)
		return db, local.New(db)
	}
	storetest.Run(t, func(t *testing.T) (core.Store, func() core.Store) {
		mem := vfs.NewMem()
		db, s := open(t, mem)
		t.Cleanup(func() { require.NoError(t, db.Close()) })
		return s, func() core.Store {
			after, s := open(t, mem.Crash(rand.New(rand.NewPCG(1, 1))))
			t.Cleanup(func() { require.NoError(t, after.Close()) })
			return s
		}
	})
}

func TestOptions(t *testing.T) {
	o := local.Options(&engine.Options{MaxKeyBytes: 60_000, ErrorIfExists: true})
	require.Equal(t, 60_000, o.MaxKeyBytes)
	require.True(t, o.ErrorIfExists)
	require.True(t, o.DisableWALAndL0Compression)
	require.True(t, o.PaceCompactions)
	require.True(t, o.AdaptiveCachePrepopulation)
	require.True(t, o.HugePages)
	require.Equal(t, core.MaxStoreKeyBytes, local.Options(nil).MaxKeyBytes)
}
