package hlc

import (
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/storetest"
)

// wall is a fake wall clock, in milliseconds.
type wall struct{ ms int64 }

func (w *wall) now() time.Time { return time.UnixMilli(w.ms) }

func TestClock(t *testing.T) {
	w := &wall{10}
	c := New(w.now)
	require.Equal(t, distrib.Timestamp(10<<16), c.Tick())
	require.Equal(t, distrib.Timestamp(10<<16+1), c.Tick())
	w.ms = 9
	require.Equal(t, distrib.Timestamp(10<<16+2), c.Tick(), "the clock must not go backwards")
	w.ms = 10
	require.NoError(t, c.Observe(12<<16))
	require.Equal(t, distrib.Timestamp(12<<16+1), c.Tick(), "the clock must pass an observed timestamp")
	require.NoError(t, c.Observe(5<<16))
	require.Equal(t, distrib.Timestamp(12<<16+2), c.Tick())
	require.ErrorContains(t, c.Observe(60_011<<16), "60001 ms ahead of this node's clock, the limit is 60000 ms")
	require.Equal(t, distrib.Timestamp(12<<16+3), c.Tick(60_011<<16), "a timestamp beyond MaxAhead must be ignored")
	require.NoError(t, c.Observe(60_010<<16))
	require.Equal(t, int64(60_010), c.Tick().Millis())
	require.NoError(t, c.ExtendCeiling(), "an in-memory clock has no ceiling to persist")
}

// Timestamps keep increasing across crashes, even if the wall clock is set back while the node is
// down and the store drops its last fsync.
func TestCeiling(t *testing.T) {
	s, w := storetest.NewMem(), &wall{1_000_000}
	var last distrib.Timestamp
	for incarnation := range 50 {
		s = s.DropLastSync()
		c, err := Open(s, w.now)
		require.NoError(t, err)
		for step := range 20 {
			at := c.Tick()
			require.Greater(t, at, last, "incarnation %d, step %d", incarnation, step)
			require.LessOrEqual(t, at.Millis()-max(w.ms, last.Millis()), ceilingWindow.Milliseconds(), "the clock must stay within the ceiling window")
			last = at
			w.ms += int64(step*incarnation) % 700
			if step%3 == 0 {
				require.NoError(t, c.ExtendCeiling())
			}
			if incarnation%7 == 0 {
				require.NoError(t, c.Observe(last+1000<<16))
			}
		}
		w.ms = last.Millis() - int64(incarnation)*100 // set back, by up to five seconds
	}
}

// A wall clock that was far ahead leaves no trace in the timestamps or in the ceiling, whether it
// is corrected while the node runs or while it is down.
func TestStepBack(t *testing.T) {
	for _, restart := range []bool{false, true} {
		s, w := storetest.NewMem(), &wall{1 << 40}
		c, err := Open(s, w.now)
		require.NoError(t, err)
		c.Tick()
		w.ms = 1_000_000
		if restart {
			c, err = Open(s, w.now)
			require.NoError(t, err)
		}
		require.NoError(t, c.Observe(1_000_500<<16))
		at := c.Tick()
		require.Equal(t, distrib.Timestamp(1_000_500<<16+1), at)
		c, err = Open(s.Crash(0), w.now)
		require.NoError(t, err)
		require.Equal(t, at.Millis()+ceilingWindow.Milliseconds(), c.Tick().Millis())
	}
}

// ExtendCeiling writes nothing while the clock is unused.
func TestExtendCeilingWhenIdle(t *testing.T) {
	s, w := &countingStore{Mem: storetest.NewMem()}, &wall{1_000_000}
	c, err := Open(s, w.now)
	require.NoError(t, err)
	c.Tick()
	for range 100 {
		require.NoError(t, c.ExtendCeiling())
		w.ms += 1000
	}
	require.Equal(t, 2, s.changes, "one ceiling takes two writes")
	w.ms = 1_002_000
	c.Tick()
	require.NoError(t, c.ExtendCeiling())
	w.ms += 500
	c.Tick()
	require.Equal(t, 4, s.changes, "ExtendCeiling must keep the ceiling ahead, so that Tick does not write")

	s.err = errors.New("disk failed")
	w.ms += 10_000
	c.Tick()
	require.ErrorContains(t, c.ExtendCeiling(), "persist clock ceiling: disk failed")
	require.NoError(t, s.Mem.Apply([]core.Op{{Key: ceilingKey, Value: []byte("x")}}, core.SyncNow))
	_, err = Open(s, w.now)
	require.ErrorContains(t, err, "is 1 bytes, want 8")
}

// While ExtendCeiling is writing, ticks below the old ceiling proceed and ticks above it wait.
func TestTickDuringExtendCeiling(t *testing.T) {
	s, w := &countingStore{Mem: storetest.NewMem()}, &wall{1_000_000}
	c, err := Open(s, w.now)
	require.NoError(t, err)
	c.Tick()
	ceiling := c.ceiling
	w.ms += ceilingWindow.Milliseconds() - 1
	c.Tick()

	s.entered, s.hold = make(chan struct{}, 4), make(chan struct{})
	extended, ticked := make(chan error, 1), make(chan distrib.Timestamp, 2)
	go func() { extended <- c.ExtendCeiling() }()
	<-s.entered
	at := c.Tick()
	require.Less(t, at, ceiling, "Tick must proceed during the write")
	w.ms += 2
	for range cap(ticked) {
		go func() { ticked <- c.Tick() }()
	}
	require.Empty(t, ticked, "Tick must not pass the durable ceiling")
	close(s.hold)
	require.NoError(t, <-extended)
	one, other := <-ticked, <-ticked
	require.NotEqual(t, one, other)
	require.Greater(t, min(one, other), ceiling)
	require.LessOrEqual(t, max(one, other), c.ceiling)
}

// countingStore counts writes, and can fail or block them.
type countingStore struct {
	*storetest.Mem
	changes int
	err     error
	entered chan struct{} // if not nil, each write signals it and waits for hold
	hold    chan struct{}
}

func (s *countingStore) Apply(ops []core.Op, sync core.Sync) error {
	if s.err != nil {
		return s.err
	}
	if s.entered != nil {
		s.entered <- struct{}{}
		<-s.hold
	}
	s.changes++
	return s.Mem.Apply(ops, sync)
}
