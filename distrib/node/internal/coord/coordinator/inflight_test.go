package coordinator

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/internal/model/core"
)

// TestAdmit checks both admission limits, and that a rejected operation is not counted.
func TestAdmit(t *testing.T) {
	rt := NewRuntime(Options{MaxOperations: 2, MaxBytes: 100})
	admit := func(key string, bytes int) error {
		_, err := rt.Admit([]byte(key), bytes)
		return err
	}
	require.NoError(t, admit("a", 60))
	require.ErrorIs(t, admit("b", 41), core.ErrOverloaded, "over the byte limit")
	require.NoError(t, admit("b", 40))
	require.ErrorIs(t, admit("c", 0), core.ErrOverloaded, "over the operation limit")

	rt.Release([]byte("a"), 60)
	operations, bytes := rt.Admitted()
	require.EqualValues(t, 1, operations)
	require.EqualValues(t, 40, bytes)
}
