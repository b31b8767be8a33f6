package node

import (
	"log/slog"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/internal/model/core"
)

func gateOf(u *diskUsage) *headroomGate {
	return &headroomGate{measure: func() (diskUsage, bool) { return *u, true }, log: slog.New(slog.DiscardHandler)}
}

func TestBulkWritesLeaveHeadroom(t *testing.T) {
	for _, c := range []struct{ disk, page, minFree, maxFree int64 }{
		{120 << 20, 1 << 10, 14 << 20, 16 << 20},
		{120 << 20, 10 << 20, 16 << 20, 36 << 20},
		{1 << 40, 10 << 20, 14 << 30, 16 << 30},
	} {
		u := diskUsage{free: c.disk}
		g := gateOf(&u)
		store := func() error {
			u.free, u.stored = u.free-c.page, u.stored+c.page
			return nil
		}
		var err error
		for err == nil && u.free > 0 {
			err = g.write(int(c.page), store)
		}
		require.ErrorIs(t, err, core.ErrDiskFull)
		require.Equal(t, err, g.paused())
		require.GreaterOrEqual(t, u.free, c.minFree)
		require.LessOrEqual(t, u.free, c.maxFree)
		require.NoError(t, gateOf(&u).write(1000, func() error { return nil }), "a small repair after a restart")

		u.free += c.disk
		require.NoError(t, g.paused())
		require.NoError(t, g.write(int(c.page), store))
	}
}

func TestBulkWritesInFlightCount(t *testing.T) {
	g := gateOf(&diskUsage{free: 40 << 20})
	require.NoError(t, g.write(10<<20, func() error {
		require.ErrorIs(t, g.write(10<<20, nil), core.ErrDiskFull)
		return nil
	}))
}
