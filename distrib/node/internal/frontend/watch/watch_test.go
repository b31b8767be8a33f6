package watch

import (
	"context"
	"io"
	"strconv"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/internal/base/sched"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
)

const readTime = 10 * time.Millisecond

// source is the state of all targets. A read takes readTime, and returns the state at its start.
type source struct {
	*Hub
	t     *testing.T
	mu    sync.Mutex
	state State
	err   error
	reads int
}

func run(t *testing.T, test func(s *source)) {
	synctest.Test(t, func(t *testing.T) {
		s := &source{Hub: NewHub(nil, 10_000), t: t, state: State{ValidFor: sched.Forever}}
		defer s.Close()
		test(s)
	})
}

func (s *source) set(tag uint64, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.state.Tag, s.err = tag, err
}

func (s *source) read(context.Context) (State, error) {
	defer time.Sleep(readTime)
	s.mu.Lock()
	defer s.mu.Unlock()
	s.reads++
	return s.state, s.err
}

// readsDuring returns the number of reads that start while d passes.
func (s *source) readsDuring(d time.Duration) int {
	count := func() int {
		s.mu.Lock()
		defer s.mu.Unlock()
		return s.reads
	}
	before := count()
	time.Sleep(d)
	return count() - before
}

func (s *source) wait(target Target, tag uint64) (ended chan error, stop func()) {
	ended = make(chan error, 1)
	stop, err := s.Add(Request{Target: target, Tag: tag, Read: s.read, Done: func(err error) { ended <- err }})
	require.NoError(s.t, err)
	return ended, stop
}

func TestWakeSelectsTargets(t *testing.T) {
	run(t, func(s *source) {
		woken := map[Target]bool{
			{Key: "a/b"}: true, {Key: "a/b", Level: "other"}: true, {Key: "a/", IsPrefix: true}: true, {Key: "a/b", IsPrefix: true}: true,
			{Key: "a/"}: false, {Key: "a/c", IsPrefix: true}: false, {Key: "a/bc", IsPrefix: true}: false,
		}
		ended := map[Target]chan error{}
		for target := range woken {
			ended[target], _ = s.wait(target, 0)
		}
		time.Sleep(time.Second)
		s.set(1, nil)
		s.Wake([]byte("a/b"))
		time.Sleep(2 * readTime)
		for target, want := range woken {
			require.Equal(s.t, want, len(ended[target]) == 1, "%v", target)
		}
		time.Sleep(minPeriod)
		for target := range woken {
			require.Len(s.t, ended[target], 1, "the periodic read must find the change of %v", target)
		}
	})
}

func TestReadInFlightDecidesNothingLater(t *testing.T) {
	run(t, func(s *source) {
		first, _ := s.wait(Target{Key: "k"}, 0)
		time.Sleep(readTime / 2)
		s.set(1, nil)
		s.Wake([]byte("k"))
		second, _ := s.wait(Target{Key: "k"}, 1)
		time.Sleep(2 * readTime)
		require.Len(s.t, first, 1, "the wake-up during the read was lost")
		require.Empty(s.t, second, "the waiter was compared with a state before its own")
	})
}

func TestWakeBeforeTheWriteIsVisible(t *testing.T) {
	run(t, func(s *source) {
		ended, _ := s.wait(Target{Key: "k"}, 0)
		time.Sleep(minPeriod / 4)
		s.Wake([]byte("k"))
		time.Sleep(2 * readTime)
		s.set(1, nil)
		time.Sleep(recheckDelay)
		require.Len(t, ended, 1)
	})
}

func TestExpiry(t *testing.T) {
	run(t, func(s *source) {
		s.state.ValidFor = minPeriod / 4
		ended, _ := s.wait(Target{Key: "k"}, 0)
		time.Sleep(2 * readTime)
		s.set(1, nil)
		time.Sleep(minPeriod/4 + readTime)
		require.Len(s.t, ended, 1)
	})
}

func TestErrors(t *testing.T) {
	run(t, func(s *source) {
		s.set(1, core.ErrOverloaded)
		ended, _ := s.wait(Target{Key: "k"}, 0)
		time.Sleep(3 * minPeriod)
		require.Empty(s.t, ended)
		s.set(0, io.EOF)
		require.ErrorIs(s.t, <-ended, io.EOF)

		s.set(0, nil)
		ended, _ = s.wait(Target{Key: "k"}, 0)
		s.Close()
		require.ErrorIs(s.t, <-ended, ErrClosed)
	})
}

func TestManyWaiters(t *testing.T) {
	for name, c := range map[string]struct{ keys, maxReadsPerMinute int }{"one key": {1, 31}, "distinct keys": {10_000, 31_000}} {
		t.Run(name, func(t *testing.T) {
			run(t, func(s *source) {
				var stops []func()
				for i := range s.limit {
					_, stop := s.wait(Target{Key: strconv.Itoa(i % c.keys), IsPrefix: true}, 0)
					stops = append(stops, stop)
				}
				_, err := s.Add(Request{})
				require.ErrorIs(s.t, err, core.ErrOverloaded)
				time.Sleep(time.Minute)
				require.LessOrEqual(s.t, s.readsDuring(time.Minute), c.maxReadsPerMinute)
				for _, stop := range stops {
					stop()
				}
				require.Zero(s.t, s.readsDuring(time.Minute))
				require.Zero(s.t, s.Stats().Waiters)
				require.Empty(s.t, s.groups)
				require.Empty(s.t, s.prefixSizes)
			})
		})
	}
}

func TestWakeOvertakesPeriodicReads(t *testing.T) {
	run(t, func(s *source) {
		ended, _ := s.wait(Target{Key: "k"}, 0)
		time.Sleep(time.Second)
		for i := range 50 * maxReads {
			s.wait(Target{Key: strconv.Itoa(i)}, 0)
		}
		time.Sleep(readTime / 2)
		s.set(1, nil)
		s.Wake([]byte("k"))
		time.Sleep(3 * readTime)
		require.Len(s.t, ended, 1)
	})
}

func TestStats(t *testing.T) {
	run(t, func(s *source) {
		s.limit = 2
		s.wait(Target{Key: "same"}, 0)
		s.wait(Target{Key: "changed"}, 1)
		_, err := s.Add(Request{})
		require.Error(s.t, err)
		time.Sleep(minPeriod + readTime)
		require.Equal(s.t, Stats{Waiters: 2, Targets: 1, Reads: 3, Notifications: 1, Rejected: 1}, s.Stats())
	})
}
