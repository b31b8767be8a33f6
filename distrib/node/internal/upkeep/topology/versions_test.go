package topology

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/internal/model/core"
)

func TestRaiseVersions(t *testing.T) {
	raise := func(now time.Time, atLeast uint64) uint64 {
		next := RaiseVersions(&core.Topology{Epoch: 4}, now, atLeast)
		f := next.Reaping.Floor
		require.Equal(t, []uint64{5, f.Version, f.Version}, []uint64{next.Epoch, f.Absent, f.Minimum})
		require.Equal(t, now.UnixMilli(), f.Recovered.Millis())
		return f.Version
	}
	const writesInAMinute = 60 * 500_000
	now := time.Date(2030, 1, 1, 0, 0, 0, 0, time.UTC)
	first := raise(now, 7)
	require.Less(t, first, uint64(1<<53), "a version must survive as a JSON number")
	require.Greater(t, raise(now.Add(time.Minute), 7), first+writesInAMinute, "the same backup is restored again")
	require.Greater(t, raise(now.AddDate(-1, 0, 0), first), first+writesInAMinute, "the clock is behind")
	require.Greater(t, raise(time.Unix(0, 0), 0), uint64(writesInAMinute), "the clock is not set")

	second := raise(now.Add(-time.Millisecond), first)
	require.Greater(t, second, first+writesInAMinute/60, "two nodes raise the versions at once")
	require.Greater(t, raise(now.Add(time.Minute), 7), second+writesInAMinute, "an earlier backup is restored after that")
}

func TestSkipVersionsWithSlowClock(t *testing.T) {
	now := time.Unix(1_800_000_000, 0)
	first := SkipVersions(&core.Topology{}, now)
	require.EqualValues(t, now.UnixMicro(), first.Reaping.Floor.Version)
	require.EqualValues(t, now.UnixMicro()+skewMargin, SkipVersions(first, now.Add(-time.Hour)).Reaping.Floor.Version)
}
