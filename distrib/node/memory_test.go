package node

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/node/internal/frontend/resp/script"
)

func TestDefaultMemoryPlan(t *testing.T) {
	for _, want := range []memoryPlan{
		{512 << 20, 64 << 20, 16 << 20, 32 << 20},
		{2 << 30, 1 << 30, 44 << 20, 91 << 20},
		{64 << 30, 32 << 30, 48 << 20, 128 << 20},
	} {
		require.NoError(t, new(Config).checkMemory(want.available))
		require.Equal(t, want, new(Config).planMemory(want.available))
	}
}

func TestMemoryPlanFits(t *testing.T) {
	for _, c := range []Config{{}, {Memory: 1 << 30}, {MaxOperationBytes: 200 << 20}, {Memory: 100e6, MaxOperationBytes: 20e6}} {
		require.Error(t, c.checkMemory(c.neededMemory()-1))
		for available := c.neededMemory(); available < 1<<40; available += available / 20 {
			require.NoError(t, c.checkMemory(available))
			p := c.planMemory(available)
			require.True(t, p.engine >= minMemory && p.operations >= minOperationBytes && p.script >= script.MinMemory, "%+v", p)
			require.LessOrEqual(t, codeBytes+p.heap()+p.engine/8*7+script.Workers*p.script, available, "%+v", p)
		}
	}
}

func TestTooLittleMemoryIsRefused(t *testing.T) {
	c := Config{Name: "n1", Dir: "d", Memory: 1 << 30}
	require.ErrorContains(t, c.checkMemory(256<<20), "is 256 MiB, but a node needs at least 512 MiB")
	require.ErrorContains(t, c.checkMemory(1<<30), "memory 1GiB and operations.bytes 16MiB needs 1472 MiB")
	c.hooks.availableMemory = 1 << 30
	require.ErrorIs(t, c.Validate(), ErrInvalidConfig)
}
