package coordinator

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/internal/core"
)

// TestAdmit checks both admission limits, and that a rejected operation is not counted.
func TestAdmit(t *testing.T) {
	rt := NewRuntime(Options{MaxOperations: 2, MaxBytes: 100})
	require.NoError(t, rt.Admit(60))
	require.ErrorIs(t, rt.Admit(41), core.ErrOverloaded, "over the byte limit")
	require.NoError(t, rt.Admit(40))
	require.ErrorIs(t, rt.Admit(0), core.ErrOverloaded, "over the operation limit")

	rt.Release(60)
	operations, bytes := rt.Admitted()
	require.EqualValues(t, 1, operations)
	require.EqualValues(t, 40, bytes)
}
