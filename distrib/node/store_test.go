package node

import (
	"math/rand/v2"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/internal/core"
	"github.com/cambiumdb/cambium/distrib/internal/testing/storetest"
	"github.com/cambiumdb/cambium/engine"
	"github.com/cambiumdb/cambium/internal/vfs"
)

func TestEngineStore(t *testing.T) {
	open := func(t *testing.T, fs vfs.FS) core.Store {
		t.Helper()
		opts := (&Config{Memory: engine.MinMemoryBudget}).engineOptions()
		opts.FS = fs
		s, err := openEngineStore("db", opts)
		require.NoError(t, err)
		t.Cleanup(func() { require.NoError(t, s.Close()) })
		return s
	}
	storetest.Run(t, func(t *testing.T) (core.Store, func() core.Store) {
		mem := vfs.NewMem()
		return open(t, mem), func() core.Store { return open(t, mem.Crash(rand.New(rand.NewPCG(1, 1)))) }
	})
}
