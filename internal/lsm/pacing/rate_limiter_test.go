package pacing

import (
	"math"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestCompactionLimit(t *testing.T) {
	const mib = 1 << 20
	for _, c := range []struct {
		name string
		load limiterInputs
		mib  float64
	}{
		{"no writes", limiterInputs{writeAmp: 5}, math.Inf(1)},
		{"very light writes", limiterInputs{writeRate: mib / 2, writeAmp: 5}, math.Inf(1)},
		{"light writes get the minimum rate", limiterInputs{writeRate: 2 * mib, writeAmp: 5}, 64},
		{"1.5 times the break-even rate", limiterInputs{writeRate: 100 * mib, writeAmp: 4}, 600},
		{"write amplification not measured yet", limiterInputs{writeRate: 100 * mib}, 300},
		{"backlog halfway to delaying writes", limiterInputs{writeRate: 100 * mib, writeAmp: 4, backlog: 0.5}, 1200},
		{"writes are being delayed", limiterInputs{writeRate: 100 * mib, writeAmp: 4, backlog: 1}, math.Inf(1)},
		{"fixed rate", limiterInputs{fixedRate: 10 * mib, writeRate: 100 * mib, writeAmp: 4, backlog: 1}, 10},
	} {
		t.Run(c.name, func(t *testing.T) { require.Equal(t, c.mib*mib, c.load.limit()) })
	}
}

// TestLimiterFollowsTheLoad checks that the adaptive limit applies while there are writes and is
// lifted when they stop.
func TestLimiterFollowsTheLoad(t *testing.T) {
	now := time.Unix(0, 0)
	l := NewRateLimiter(now)
	require.Zero(t, l.take(math.MaxInt, false, now), "there must be no limit before the first write")
	user := int64(0)
	for range 50 {
		now = now.Add(SampleInterval)
		require.True(t, l.SampleDue(now))
		user += 10 << 20 // 100 MiB/s
		l.Sample(user, 3*user, false, 0, 0, now)
	}
	require.InDelta(t, 450<<20, l.rate, 5<<20)
	require.False(t, l.SampleDue(now))
	now = now.Add(SampleInterval)
	l.Sample(user, 3*user, false, 0, 0, now)
	require.True(t, math.IsInf(l.rate, 1), "the limit must be lifted when writes stop")
}
