package pacing

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

func TestDutyCycle(t *testing.T) {
	const mib = 1 << 20
	for _, c := range []struct {
		name                  string
		writes, rate, backlog float64
		share                 float64
	}{
		{"no writes", 0, 100 * mib, 0, MinDutyCycle},
		{"very light writes", mib, 100 * mib, 0, MinDutyCycle},
		{"light writes get twice the break-even share", 20 * mib, 100 * mib, 0, 0.4},
		{"light writes, memtables half full", 20 * mib, 100 * mib, 0.5, 0.8},
		{"writes at half the flush rate", 50 * mib, 100 * mib, 0, 1},
		{"no writes, memtables half full", 0, 100 * mib, 0.5, 2 * MinDutyCycle},
		{"memtables full", 0, 100 * mib, 1, 1},
	} {
		t.Run(c.name, func(t *testing.T) {
			require.InDelta(t, c.share, DutyCycle(MinDutyCycle, c.writes, c.rate, c.backlog), 1e-9)
		})
	}
	require.InDelta(t, MinRoutineDutyCycle, DutyCycle(MinRoutineDutyCycle, mib, 100*mib, 0), 1e-9)
	require.InDelta(t, 1, DutyCycle(MinRoutineDutyCycle, 0, 100*mib, 1), 1e-9)
}

// TestPacer checks that work done in 1 ms steps gets its duty cycle, and that the throughput
// estimate excludes the pauses.
func TestPacer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := NewThroughput()
		for _, share := range []float64{MinRoutineDutyCycle, 0.1, 0.5, 0.9, 1} {
			c := NewPacer(p.BeginFlush(1000<<20, 1000), func() float64 { return share })
			started := time.Now()
			for range 1000 { // 1 MiB per step
				time.Sleep(time.Millisecond)
				p.Advance(c.task, 1)
				require.NoError(t, c.Wait(t.Context(), 0))
			}
			require.InEpsilon(t, 1/share, time.Since(started).Seconds(), 0.02, "duty cycle %v", share)
			require.InEpsilon(t, 1000<<20, p.flush.rate(time.Now()), 0.25, "duty cycle %v", share)
			p.End(c.task, 0, nil)
		}
		ctx, cancel := context.WithCancel(t.Context())
		cancel()
		c := NewPacer(p.BeginFlush(1, 1), func() float64 { return 0.1 })
		time.Sleep(time.Second)
		require.ErrorIs(t, c.Wait(ctx, 0), context.Canceled)
	})
}

// Subcompactions share a task, and pause at about the same time.
func TestOverlappingPausesCountOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := NewThroughput()
		task := p.BeginFlush(1000<<20, 1000)
		for range 1000 { // 1 MiB per step
			time.Sleep(10 * time.Millisecond)
			p.Advance(task, 1)
			p.excludePause(task, 40*time.Millisecond)
			p.excludePause(task, 40*time.Millisecond)
			time.Sleep(40 * time.Millisecond)
		}
		require.InEpsilon(t, 100<<20, p.flush.rate(time.Now()), 0.1)
	})
}

// TestPacerWakesLate checks that work keeps its duty cycle if every pause ends a time slice late.
func TestPacerWakesLate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := NewPacer(NewThroughput().BeginFlush(1, 1), func() float64 { return MinDutyCycle })
		p.sleep = func(ctx context.Context, d time.Duration) error { return Sleep(ctx, d+15*time.Millisecond) }
		started := time.Now()
		for range 10_000 {
			time.Sleep(100 * time.Microsecond)
			require.NoError(t, p.Wait(t.Context(), 0))
		}
		require.InEpsilon(t, 1/MinDutyCycle, time.Since(started).Seconds(), 0.02)
	})
}
