package hotkey

import (
	"fmt"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// timeline drives a detector in virtual time.
type timeline struct {
	*Detector
	now time.Time
}

func newTimeline() *timeline {
	l := &timeline{}
	l.Detector = NewDetector(func() time.Time { return l.now })
	return l
}

// run calls operate at an even rate.
func (l *timeline) run(d time.Duration, perSecond int, operate func(i int)) {
	for i := range int(d.Seconds() * float64(perSecond)) {
		l.now = l.now.Add(time.Second / time.Duration(perSecond))
		operate(i)
	}
}

func coldKey(i int) []byte { return strconv.AppendInt([]byte("cold"), int64(i), 10) }

// TestFloodAppearsAndCools uses a periodic workload, which sampling at a fixed stride would miss.
func TestFloodAppearsAndCools(t *testing.T) {
	l, hot := newTimeline(), []byte("hot")
	cold := func(i int) { l.Record(Read, coldKey(i), 100) }
	flood := func(i int) {
		if i%8 == 3 {
			l.Record(Read, hot, 100)
		} else {
			cold(i)
		}
	}
	l.run(5*time.Second, 32_000, cold)
	require.Empty(t, l.Top(Read), "single samples must not be extrapolated")
	l.run(200*time.Millisecond, 32_000, flood)
	require.Equal(t, hot, l.Top(Read)[0].Key)

	l.run(4*time.Second, 32_000, flood)
	top := l.Top(Read)[0]
	require.InEpsilon(t, 4000, top.Operations, 0.15)
	require.InEpsilon(t, 400_000, top.Bytes, 0.15)
	require.Equal(t, top.Operations, l.Rate(Read, hot))
	require.Empty(t, l.Top(Write))
	require.InEpsilon(t, 32_000.0/samplesPerSecond, l.interval.Load(), 0.15, "the rate is itself sampled")
	for _, b := range l.buckets {
		require.LessOrEqual(t, len(b.byOperations[Read])+len(b.byBytes[Read]), 2*sketchKeys)
	}

	l.now = l.now.Add(windowSeconds * time.Second)
	require.Empty(t, l.Top(Read))
	l.Record(Write, hot, 30)
	require.Len(t, l.Top(Write), 1, "an idle node counts every operation")
}

// TestFewLargeOperations checks that a key is found by its bytes alone.
func TestFewLargeOperations(t *testing.T) {
	l := newTimeline()
	l.run(5*time.Second, 20_000, func(i int) {
		l.Record(Write, coldKey(i), 100)
		if i%10_000 == 5000 {
			l.Record(Write, []byte("large"), 1<<20)
		}
	})
	require.Equal(t, []Entry{{[]byte("large"), 2, 2 << 20}}, l.Top(Write))
}

func TestNilDetector(t *testing.T) {
	var d *Detector
	d.Record(Read, []byte("k"), 1)
	require.Empty(t, d.Top(Read))
	require.Zero(t, d.Rate(Read, []byte("k")))
}

func BenchmarkRecord(b *testing.B) {
	d, keys := NewDetector(time.Now), make([][]byte, 1<<14)
	for i := range keys {
		keys[i] = fmt.Appendf(nil, "%016d", i)
	}
	for i := 0; b.Loop(); i++ {
		d.Record(Read, keys[i%len(keys)], 1024)
	}
}
