package node

import (
	"errors"
	"log/slog"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/internal/base/vfs"
)

func TestReserve(t *testing.T) {
	mem := vfs.NewMem()
	mem.SetCapacity(128 << 20)
	require.NoError(t, mem.MkdirAll("dir"))
	r := &diskReserve{fs: mem, dir: "dir", log: slog.New(slog.DiscardHandler)}
	free := func() int64 {
		r.adjust()
		n, err := mem.Free("dir")
		require.NoError(t, err)
		return n
	}
	require.EqualValues(t, 120<<20, free())
	require.False(t, r.Full())

	f, err := mem.Create("dir/other", vfs.Buffered)
	require.NoError(t, errors.Join(err, f.Preallocate(120<<20), f.Close()))
	for range 3 { // the released space does not count as recovered
		require.EqualValues(t, 8<<20, free())
		require.True(t, r.Full())
	}

	require.NoError(t, mem.Remove("dir/other"))
	require.EqualValues(t, 120<<20, free())
	require.False(t, r.Full())
}
