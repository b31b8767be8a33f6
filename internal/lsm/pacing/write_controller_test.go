package pacing

import (
	"math"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/internal/lsm/manifest"
)

func TestWriteController(t *testing.T) {
	const mib = 1 << 20
	calm := WriteController{FlushRate: 100 * mib, DrainRate: 40 * mib}
	with := func(change func(*WriteController)) WriteController {
		p := calm
		change(&p)
		return p
	}
	for _, c := range []struct {
		name  string
		p     WriteController
		mib   float64 // expected rate in MiB/s
		cause string
	}{
		{"no backlog", calm, math.Inf(1), ""},
		{"flush running, memtables mostly free",
			with(func(p *WriteController) { p.MemtableBacklog, p.MemtableFree, p.FlushRemaining = 0.1, 448*mib, 64*mib }), 700, StallMemtables},
		{"memtables half full: the flush rate",
			with(func(p *WriteController) { p.MemtableBacklog, p.MemtableFree, p.FlushRemaining = 0.5, 256*mib, 256*mib }), 100, StallMemtables},
		{"free space must last until the flush ends",
			with(func(p *WriteController) { p.MemtableBacklog, p.MemtableFree, p.FlushRemaining = 0.5, 64*mib, 256*mib }), 25, StallMemtables},
		{"a flush without progress may take as long again",
			with(func(p *WriteController) {
				p.MemtableBacklog, p.MemtableFree, p.FlushRemaining, p.SinceProgress = 0.1, 64*mib, 1, 2
			}), 32, StallMemtables},
		{"memtables full",
			with(func(p *WriteController) { p.MemtableBacklog, p.FlushRemaining = 0.9, 64*mib }), 0, StallMemtables},
		{"small run backlog", with(func(p *WriteController) { p.RunBacklog = 0.1 }), 360, StallL0},
		{"run backlog at one half: the drain rate", with(func(p *WriteController) { p.RunBacklog = 0.5 }), 40, StallL0},
		{"runs at the limit: still above zero", with(func(p *WriteController) { p.RunBacklog = 1 }), 40. / 49, StallL0},
		{"debt backlog at three quarters", with(func(p *WriteController) { p.DebtBacklog = 0.75 }), 40. / 3, StallDebt},
		{"the lowest rate applies",
			with(func(p *WriteController) {
				p.MemtableBacklog, p.MemtableFree, p.FlushRemaining, p.RunBacklog, p.DebtBacklog = 0.5, 256*mib, 256*mib, 0.8, 0.5
			}), 10, StallL0},
	} {
		t.Run(c.name, func(t *testing.T) {
			rate, cause := c.p.Rate()
			require.Equal(t, c.cause, cause)
			if math.IsInf(c.mib, 1) {
				require.True(t, math.IsInf(rate, 1))
				return
			}
			require.InDelta(t, c.mib, rate/mib, 0.01)
		})
	}
}

// TestWriteRateFallsSmoothly checks that the allowed rate falls monotonically and without jumps as
// the backlog grows.
func TestWriteRateFallsSmoothly(t *testing.T) {
	last := math.Inf(1)
	for x := 0.001; x < 1; x += 0.001 {
		rate, _ := WriteController{RunBacklog: x, DrainRate: 1000}.Rate()
		require.LessOrEqual(t, rate, last)
		if x > 0.01 && x < 0.97 {
			require.Greater(t, rate, last*0.85, "the rate jumps at backlog %g", x)
		}
		last = rate
	}
}

// TestSpaceBacklog checks that the tiered policy slows writes before the tree reaches twice the
// size of its last level.
func TestSpaceBacklog(t *testing.T) {
	const flush = 64
	for _, c := range []struct {
		total, last int64
		share       float64
	}{
		{1000, 0, 0},
		{1000, 100, 0}, // ignored, because the last level is smaller than eight flushes
		{1600, 1000, 0},
		{1900, 1000, 0.5},
		{2200, 1000, 1},
		{9000, 1000, 1},
	} {
		require.InDelta(t, c.share, SpaceBacklog(c.total, c.last, flush), 1e-9, "total %d, last level %d", c.total, c.last)
	}
	v := &manifest.Version{}
	v.Levels[0] = []*manifest.Table{{Size: 10}, {Size: 20}}
	v.Levels[6] = []*manifest.Table{{Size: 300}}
	total, last := TreeBytes(v)
	require.Equal(t, [2]int64{330, 300}, [2]int64{total, last})
}

func TestEWMARate(t *testing.T) {
	at := func(seconds float64) time.Time { return time.Unix(0, int64(seconds*1e9)) }
	s := newEWMARate(1000, 2*time.Second)
	require.InDelta(t, 1000, s.rate(at(0)), 1, "the initial estimate")
	require.InDelta(t, 1000, s.rate(at(1000)), 1, "idle time must not change the estimate")

	s.begin(at(1000))
	for i := range 200 {
		s.add(10, at(1000.1+float64(i)*0.1))
	}
	s.end(at(1020))
	require.InDelta(t, 100, s.rate(at(1020)), 5, "10 bytes per 0.1 s must replace the initial estimate")
	require.InDelta(t, 100, s.rate(at(5000)), 5)

	s.begin(at(5000))
	s.begin(at(5000))
	require.InDelta(t, 100*math.Exp(-1), s.rate(at(5002)), 5, "the estimate must decay during two seconds without progress")
	s.add(400, at(5004))
	require.InDelta(t, 100, s.rate(at(5004)), 5, "a late progress report must restore the estimate")
	s.end(at(5004))
	require.Positive(t, s.sinceUpdate(at(5005)), "one task is still active")
	s.end(at(5004))
	require.Zero(t, s.sinceUpdate(at(5005)))
}
