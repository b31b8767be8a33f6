package engine

import (
	"cmp"
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cambiumdb/cambium/internal/lsm/pacing"
)

// scheduler decides when flushes, compactions and purges start, divides the workers among them, and
// retries them after errors. Its workSource decides what they do.
//
// The scheduler shares one mutex with its source, so that a job is picked and started atomically.
// Its methods take that mutex, unless their comment says that the caller must hold it.
type scheduler struct {
	ctx        context.Context // no work starts once it is done
	source     workSource      // nil for a read-only database
	retryDelay time.Duration
	workers    sync.WaitGroup
	schedules  atomic.Uint64 // calls of schedule so far

	mu      sync.Locker // guards schedulerState
	changed *sync.Cond  // on mu; signaled when work ends, and when the source changes
	schedulerState
}

// workSource supplies the work of a scheduler. The first three methods run with the mutex held.
type workSource interface {
	// flushDue reports whether a flush should run. If eager is true, any immutable memtable counts.
	flushDue(eager bool) bool
	compactionThreads() int
	// nextCompaction reserves a job. If due is true without a job, running work is in its way.
	nextCompaction(*pickState) (job *backgroundJob, due bool)
	flushMemtables() error
	// backgroundError reports a failure. first is false if the previous attempt failed too.
	backgroundError(err error, first bool)
}

// backgroundJob is a compaction that holds its tables and its disk space until run returns.
type backgroundJob struct {
	maxWorkers int
	run        func(workers int) error
}

// schedulerState describes the running and the requested work. The workSource may change only
// lastPick.postponed.
type schedulerState struct {
	flushing      bool
	flushAttempts int // started so far
	lastAttempt   int // the one that has set flushErr
	flushWaiters  int // callers that want all immutable memtables flushed
	urgentFlushes int // those flushWaiters that also want pacing disabled
	compacting    int // workers busy with compactions
	manualWorkers int // those of them that help a manual job
	manual        int // running calls of Compact
	maintaining   int // running surveys and ticks of maintenanceLoop
	pauses        int // callers that keep automatic compactions from starting
	picks         int // automatic compactions started so far
	lastPick      pickState
	flushErr      error     // result of the last flush
	compactErr    error     // result of the last compaction
	retryAt       time.Time // after an error, no compaction starts before this time
	purges        purgeState
}

// pickState holds the scheduler's inputs to one search for a compaction, and one result.
type pickState struct {
	round       int   // rotates the order of the families
	lastErr     error // result of the last compaction
	mayPostpone bool
	postponed   bool // set by the source if it wants to be asked again later
}

// err returns the error of the last flush or, if that succeeded, of the last compaction.
func (s schedulerState) err() error { return cmp.Or(s.flushErr, s.compactErr) }

// running returns the number of goroutines that flush or compact.
func (s schedulerState) running() int {
	if s.flushing {
		return s.compacting + s.manual + 1
	}
	return s.compacting + s.manual
}

func (s *scheduler) state() schedulerState {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.schedulerState
}

// update calls change with the mutex held, and wakes all waiters.
func (s *scheduler) update(change func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	change()
	s.changed.Broadcast()
}

// wake makes all waiters check their conditions again.
func (s *scheduler) wake() { s.update(func() {}) }

// waitUntil blocks until done returns true or ctx is done. It calls done with the mutex held.
func (s *scheduler) waitUntil(ctx context.Context, done func() bool) {
	defer context.AfterFunc(ctx, s.wake)()
	s.mu.Lock()
	defer s.mu.Unlock()
	for !done() && ctx.Err() == nil {
		s.changed.Wait()
	}
}

// sleep blocks for d or until s.ctx is done.
func (s *scheduler) sleep(d time.Duration) { _ = pacing.Sleep(s.ctx, d) }

// beginWork adds the caller to s.workers, unless s.ctx is done.
func (s *scheduler) beginWork() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.ctx.Err() != nil { // checked under mu, so that no worker starts after Close waits
		return false
	}
	s.workers.Add(1)
	return true
}

// schedule starts a flush if one is due, and as many compactions as there are jobs and free
// workers. It does not wait for them.
func (s *scheduler) schedule() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.source == nil || s.ctx.Err() != nil {
		return
	}
	s.schedules.Add(1)
	if !s.flushing && s.flushDue() {
		s.flushing = true
		s.workers.Go(s.flushLoop)
	}
	var jobs []*backgroundJob
	for s.hasFreeWorker() && s.pauses == 0 && !time.Now().Before(s.retryAt) {
		job, due := s.source.nextCompaction(s.beginPick())
		if !due && s.compacting == 0 {
			s.compactErr = nil // the failed compaction is no longer needed
		}
		if job == nil {
			break
		}
		s.compacting++
		s.picks++
		jobs = append(jobs, job)
	}
	for _, job := range jobs {
		workers := 1 + s.claimWorkers(job)
		s.workers.Go(func() { s.compact(job, workers) })
	}
	s.changed.Broadcast()
}

// hasFreeWorker reports whether an automatic compaction has a worker. If manual jobs have taken
// them all, one more may run, so that L0 does not wait for a slice. The caller must hold the mutex.
func (s *scheduler) hasFreeWorker() bool {
	onlyManual := s.manualWorkers > 0 && s.manualWorkers == s.compacting
	return onlyManual || s.compacting < s.source.compactionThreads()
}

// beginPick starts a search for a compaction. The caller must hold the mutex.
func (s *scheduler) beginPick() *pickState {
	s.lastPick = pickState{round: s.picks, lastErr: s.compactErr, mayPostpone: s.flushWaiters == 0 && s.compactErr == nil}
	return &s.lastPick
}

// claimWorkers claims the idle workers that job can use besides its first one, and returns their
// number. The caller must hold the mutex.
func (s *scheduler) claimWorkers(job *backgroundJob) int {
	n := max(0, min(s.source.compactionThreads()-s.compacting, job.maxWorkers-1))
	s.compacting += n
	return n
}

// compact runs an automatic compaction and then schedules more work.
func (s *scheduler) compact(job *backgroundJob, workers int) {
	err := job.run(workers)
	if err == nil || s.ctx.Err() == nil { // Close cancels compactions
		s.recordResult(&s.compactErr, err)
	}
	s.update(func() { s.compacting -= workers })
	if err != nil {
		s.sleep(s.retryDelay)
	}
	s.schedule()
}

func (s *scheduler) recordResult(last *error, err error) {
	var first bool
	s.update(func() {
		first = *last == nil
		*last = err
		if err != nil {
			s.retryAt = time.Now().Add(s.retryDelay)
		}
	})
	if err != nil {
		s.source.backgroundError(err, first)
	}
}

// beginManual counts a call of Compact until the caller calls end, which schedules the compactions
// that the call has held up.
func (s *scheduler) beginManual() (end func()) {
	s.update(func() { s.manual++ })
	return func() {
		s.update(func() { s.manual-- })
		s.schedule()
	}
}

// beginMaintenance counts a survey or a tick of maintenanceLoop until the caller calls end.
// WaitIdle waits for them, because they may hold a version whose files are otherwise obsolete.
func (s *scheduler) beginMaintenance() (end func()) {
	s.update(func() { s.maintaining++ })
	return func() { s.update(func() { s.maintaining-- }) }
}

// noteSchedules returns a function that starts the compactions that the caller has held up since.
// Scheduling visits all families, so it does nothing unless schedule has been called meanwhile.
func (s *scheduler) noteSchedules() (reschedule func()) {
	before := s.schedules.Load()
	return func() {
		if s.schedules.Load() != before {
			s.schedule()
		}
	}
}

// runManual runs the job that next returns, if any, on the caller's goroutine. next is like
// workSource.nextCompaction. While other work is in its way, no automatic compaction starts.
func (s *scheduler) runManual(ctx context.Context, next func() (job *backgroundJob, due bool)) error {
	job, extra, err := s.startManual(ctx, next)
	if job == nil {
		return err
	}
	defer s.workers.Done()
	if err = job.run(1 + extra); err == nil { // errors go to the caller only
		s.recordResult(&s.compactErr, nil)
	}
	s.update(func() {
		s.compacting -= extra
		s.manualWorkers -= extra
	})
	return err
}

func (s *scheduler) startManual(ctx context.Context, next func() (*backgroundJob, bool)) (_ *backgroundJob, extraWorkers int, _ error) {
	defer context.AfterFunc(ctx, s.wake)()
	s.mu.Lock()
	defer s.mu.Unlock()
	for s.ctx.Err() == nil && ctx.Err() == nil {
		job, due := next()
		if !due {
			return nil, 0, nil
		}
		if job != nil {
			s.workers.Add(1)
			extraWorkers = s.claimWorkers(job)
			s.manualWorkers += extraWorkers
			return job, extraWorkers, nil
		}
		s.pauses++
		s.changed.Wait()
		s.pauses--
	}
	return nil, 0, cmp.Or(s.ctx.Err(), ctx.Err())
}

// pauseCompactions keeps automatic compactions from starting until the caller calls resume and
// then schedule.
func (s *scheduler) pauseCompactions() (resume func()) {
	s.update(func() { s.pauses++ })
	return func() { s.update(func() { s.pauses-- }) }
}

// drainCompactions is like pauseCompactions, but also waits for the running ones.
func (s *scheduler) drainCompactions(ctx context.Context) (resume func()) {
	resume = s.pauseCompactions()
	s.waitUntil(ctx, func() bool { return s.compacting == 0 })
	return resume
}

// flushDue reports whether a flush should run. The caller must hold the mutex.
func (s *scheduler) flushDue() bool {
	return s.ctx.Err() == nil && s.source.flushDue(s.flushWaiters > 0 || s.flushErr != nil)
}

// flushLoop flushes for as long as a flush is due. At most one flushLoop runs at a time.
func (s *scheduler) flushLoop() {
	defer s.schedule()
	for {
		var due bool
		s.update(func() {
			due = s.flushDue()
			s.flushing = due
			if due {
				s.flushAttempts++
			}
		})
		if !due {
			return
		}
		if err := s.source.flushMemtables(); err == nil {
			s.flushDone(nil)
			s.schedule()
		} else if !errors.Is(err, errNotVisible) && s.ctx.Err() == nil {
			s.flushDone(err)
			s.sleep(s.retryDelay)
		}
	}
}

// flushDone records the result of a flush.
func (s *scheduler) flushDone(err error) {
	s.recordResult(&s.flushErr, err)
	s.update(func() { s.lastAttempt = s.flushAttempts })
}

// waitForFlusher blocks until the running flush has ended, or ctx is done. A flush releases its WAL
// segments only after its tables have become visible.
func (s *scheduler) waitForFlusher(ctx context.Context) {
	attempt := s.state().flushAttempts
	s.waitUntil(ctx, func() bool { return !s.flushing || s.lastAttempt >= attempt || s.flushAttempts > attempt })
}

// claimFlusher waits for a running flush, and prevents new ones until the caller calls release.
func (s *scheduler) claimFlusher() (release func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for s.flushing {
		s.changed.Wait()
	}
	s.flushing = true
	s.flushAttempts++
	return func() { s.update(func() { s.flushing = false }) }
}

// requestFlush makes the flusher write out all immutable memtables, without waiting for a full set
// of them, until the caller calls done. If urgent is true, it also disables pacing.
func (s *scheduler) requestFlush(urgent bool) (done func()) {
	add := func(n int) {
		s.mu.Lock()
		s.flushWaiters += n
		if urgent {
			s.urgentFlushes += n
		}
		s.mu.Unlock()
	}
	add(1)
	s.schedule()
	return func() { add(-1) }
}

// purgeState schedules purges, which reclaim space when compactions do not fit on the disk. A purge
// reads the whole tree, so it is repeated only if there may be new garbage.
type purgeState struct {
	running    bool
	notBefore  time.Time // end of the pause after the last purge
	last       purgeRequest
	incomplete bool // the last purge failed or skipped a file
}

// purgeInputs is the part of a database's state that determines which entries are garbage.
type purgeInputs struct {
	lastSeq, oldestSnapshot uint64
	snapshots               int
}

type purgeRequest struct {
	purgeInputs
	minRatio float64 // the share of garbage that a table may keep
	expiring bool    // time alone can create garbage
	waiting  bool    // a write is waiting, so new garbage ends the pause
}

func (p purgeState) due(r purgeRequest, now time.Time) bool {
	changed := r.purgeInputs != p.last.purgeInputs || r.minRatio < p.last.minRatio
	return (r.waiting && changed) || ((changed || r.expiring || p.incomplete) && !now.Before(p.notBefore))
}

// purgePauseFactor is the pause between two purges, as a multiple of the duration of the first.
const purgePauseFactor = 9

// startPurge calls run in the background if a purge is due, and reports whether one is running.
func (s *scheduler) startPurge(r purgeRequest, run func(isRetry bool) error) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	before := s.purges
	if before.running || !before.due(r, time.Now()) || s.ctx.Err() != nil {
		return before.running
	}
	s.purges.running = true
	s.workers.Go(func() {
		start := time.Now()
		err := run(before.incomplete)
		pause := max(s.retryDelay, purgePauseFactor*time.Since(start))
		s.update(func() { s.purges = purgeState{last: r, incomplete: err != nil, notBefore: time.Now().Add(pause)} })
		s.schedule()
	})
	return true
}
