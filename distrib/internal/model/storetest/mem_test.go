package storetest

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/internal/model/core"
)

func TestMem(t *testing.T) {
	for _, keep := range []int{0, 1, 1000} {
		Run(t, func(*testing.T) (core.Store, Faults) {
			m := NewMem()
			return m, Faults{
				Crash: func() core.Store {
					m = m.Crash(keep)
					return m
				},
				DropTail: func([]byte) (core.Store, bool) {
					m = m.DropLastSync()
					return m, m.DroppedTail
				},
				SetFull: func(full bool) { m.Full = full },
			}
		})
	}
}

func TestMemCrash(t *testing.T) {
	m := NewMem()
	put(t, m, "a", "1")
	put(t, m, "b", "2")
	require.Equal(t, 2, m.Unsynced())
	require.Equal(t, "", list(t, m.Crash(0), nil, nil))
	require.Equal(t, "a=1", list(t, m.Crash(1), nil, nil))
	require.NoError(t, m.DeleteRange([]byte("a"), []byte("b"), core.SyncNow))
	require.Equal(t, "b=2", list(t, m.Crash(0), nil, nil))
}
