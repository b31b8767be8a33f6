package transfer

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestMeter(t *testing.T) {
	clock := &fakeScheduler{}
	meters := Meters{Scheduler: clock}
	m, other := meters.Start("rebuild", 100), meters.Start("join", 1)
	// requireProgress takes the bytes done, the total, the rate and the seconds left.
	requireProgress := func(want ...float64) {
		t.Helper()
		c := meters.List()[0]
		require.Equal(t, "rebuild", c.Kind)
		require.InDeltaSlice(t, want, []float64{float64(c.BytesDone), float64(c.BytesTotal), c.BytesPerSecond, c.SecondsLeft}, 1e-6)
	}
	requireProgress(0, 0, 0, 0)
	clock.elapsed += 10 * time.Second
	m.Add(25, 1000)
	requireProgress(1000, 4000, 100, 30)
	clock.elapsed += 20 * time.Second
	m.Add(25, 1000)
	requireProgress(2000, 4000, 50, 40) // the rate no longer includes the first part
	clock.elapsed += 20 * time.Second
	requireProgress(2000, 4000, 25, 80) // a stalled copy slows down
	m.Add(60, 3000)
	requireProgress(5000, 5000, 150, 0)

	m.Stop()
	require.Len(t, meters.List(), 1)
	require.Equal(t, "join", meters.List()[0].Kind)
	other.Stop()
	require.Empty(t, meters.List())
}
