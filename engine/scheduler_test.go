package engine

import (
	"context"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

// fakeWork is a workSource with four threads. Each flush and job blocks until it gets its result.
type fakeWork struct {
	jobs    []int // maxWorkers of the jobs that are due
	results chan error
	firsts  []bool // arguments of backgroundError
}

func (w *fakeWork) flushDue(eager bool) bool            { return eager }
func (w *fakeWork) compactionThreads() int              { return 4 }
func (w *fakeWork) flushMemtables() error               { return <-w.results }
func (w *fakeWork) backgroundError(_ error, first bool) { w.firsts = append(w.firsts, first) }

func (w *fakeWork) nextCompaction(*pickState) (*backgroundJob, bool) {
	if len(w.jobs) == 0 {
		return nil, false
	}
	job := &backgroundJob{maxWorkers: w.jobs[0], run: func(int) error { return <-w.results }}
	w.jobs = w.jobs[1:]
	return job, true
}

func (w *fakeWork) finish(err error) {
	w.results <- err
	synctest.Wait()
}

func withScheduler(t *testing.T, jobs []int, test func(*testing.T, *scheduler, *fakeWork)) {
	synctest.Test(t, func(t *testing.T) {
		var mu sync.Mutex
		w := &fakeWork{jobs: jobs, results: make(chan error)}
		s := &scheduler{ctx: t.Context(), source: w, retryDelay: time.Second, mu: &mu, changed: sync.NewCond(&mu)}
		t.Cleanup(func() { // runs after the context is cancelled
			close(w.results)
			s.workers.Wait()
			require.Zero(t, s.running())
			require.False(t, s.beginWork())
		})
		s.schedule()
		test(t, s, w)
	})
}

func TestSchedulerDividesWorkers(t *testing.T) {
	for _, c := range []struct {
		jobs          []int
		started, busy int
	}{{[]int{1}, 1, 1}, {[]int{2}, 1, 2}, {[]int{9}, 1, 4}, {[]int{9, 1, 1}, 3, 4}, {[]int{1, 1, 1, 1, 1}, 4, 4}} {
		withScheduler(t, c.jobs, func(t *testing.T, s *scheduler, _ *fakeWork) {
			require.Equal(t, c.started, s.state().picks, c.jobs)
			require.Equal(t, c.busy, s.state().compacting, c.jobs)
		})
	}
}

func TestSchedulerRetries(t *testing.T) {
	withScheduler(t, nil, func(t *testing.T, s *scheduler, w *fakeWork) {
		done := s.requestFlush(false)
		w.finish(ErrNoSpace)
		done()
		w.finish(ErrNoSpace) // the retry needs no request
		require.Equal(t, []bool{true, false}, w.firsts)
		w.jobs = []int{1}
		s.schedule()
		require.Zero(t, s.state().compacting, "compactions wait after an error")
		w.finish(nil)
		require.NoError(t, s.state().err())
		w.finish(ErrNoSpace)
		require.ErrorIs(t, s.state().compactErr, ErrNoSpace)
		time.Sleep(2 * s.retryDelay)
		require.NoError(t, s.state().err(), "the failed compaction is no longer due")
	})
}

func TestSchedulerPrefersManualJobs(t *testing.T) {
	withScheduler(t, nil, func(t *testing.T, s *scheduler, w *fakeWork) {
		var job *backgroundJob
		result := make(chan error)
		go func() { result <- s.runManual(t.Context(), func() (*backgroundJob, bool) { return job, true }) }()
		synctest.Wait()
		w.jobs = []int{1}
		s.schedule()
		require.Zero(t, s.state().picks)
		s.update(func() { job = &backgroundJob{maxWorkers: 2, run: func(int) error { return ErrNoSpace }} })
		require.ErrorIs(t, <-result, ErrNoSpace)
		require.NoError(t, s.state().err())
	})
}

func TestSchedulerRunsOneJobBesideLargeManualJob(t *testing.T) {
	withScheduler(t, nil, func(t *testing.T, s *scheduler, w *fakeWork) {
		job := &backgroundJob{maxWorkers: 9, run: func(workers int) error {
			require.Equal(t, 5, workers)
			w.jobs = []int{1, 1}
			s.schedule()
			return nil
		}}
		require.NoError(t, s.runManual(t.Context(), func() (*backgroundJob, bool) { return job, true }))
		require.Equal(t, 1, s.state().picks)
	})
}

func TestSchedulerPurgesOnlyNewGarbage(t *testing.T) {
	withScheduler(t, nil, func(t *testing.T, s *scheduler, _ *fakeWork) {
		starts := func(seq uint64, waiting bool) bool {
			defer synctest.Wait()
			return s.startPurge(purgeRequest{purgeInputs: purgeInputs{lastSeq: seq}, waiting: waiting}, func(bool) error { return nil })
		}
		require.True(t, starts(1, false))
		require.False(t, starts(2, false), "during the pause")
		require.True(t, starts(2, true))
		time.Sleep(s.retryDelay)
		require.False(t, starts(2, true))
		require.True(t, starts(3, false))
	})
}

func TestSchedulerCancelsWaitingManualJob(t *testing.T) {
	withScheduler(t, nil, func(t *testing.T, s *scheduler, _ *fakeWork) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		require.ErrorIs(t, s.runManual(ctx, func() (*backgroundJob, bool) { return nil, true }), context.DeadlineExceeded)
		require.Zero(t, s.state().pauses)
	})
}
