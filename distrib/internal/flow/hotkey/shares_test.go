package hotkey

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/internal/model/core"
)

// TestShares floods a limit of 120 operations and 48 MiB with some keys in turn.
func TestShares(t *testing.T) {
	for _, c := range []struct{ keys, bytes, each int }{{1, 1, 60}, {2, 1, 40}, {5, 1, 20}, {1, 12 << 20, 2}, {30, 1, minShare}} {
		var s Shares
		free, held := Usage{120, 48 << 20}, map[ID]int{}
		for i := range 1000 {
			id := IDOf("ns", coldKey(i%c.keys))
			others, err := s.Acquire(id, c.bytes, free)
			if err != nil {
				require.ErrorIs(t, err, core.ErrHotKey)
				require.ErrorIs(t, err, core.ErrOverloaded)
				continue
			}
			require.Equal(t, held[id], others)
			held[id]++
			free = Usage{free.Operations - 1, free.Bytes - int64(c.bytes)}
		}
		_, err := s.Acquire(IDOf("other", coldKey(0)), c.bytes, free)
		require.NoError(t, err)
		for id, n := range held {
			require.Equal(t, c.each, n, "%+v", c)
			for range n {
				s.Release(id, c.bytes)
			}
		}
		require.Len(t, s.held, 1)
	}
}
