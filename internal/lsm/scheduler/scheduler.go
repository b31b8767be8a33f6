// Package scheduler decides when the engine's flushes, compactions and purges start, divides the
// workers among them, and retries them after errors. A Source decides what they do.
//
// The engine calls Schedule whenever work may have become due. A Scheduler shares one mutex with
// its Source, so that a job is picked and started atomically. Its methods take that mutex, unless
// their comment says that the caller must hold it.
package scheduler

import (
	"cmp"
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cambiumdb/cambium/internal/lsm/pacing"
)

// Scheduler runs the background work of one database.
type Scheduler struct {
	// Workers counts the goroutines that the database must wait for before it closes.
	Workers sync.WaitGroup

	ctx        context.Context
	source     Source
	retryDelay time.Duration
	schedules  atomic.Uint64 // calls of Schedule so far

	mu      sync.Locker // guards state
	changed *sync.Cond
	state   State
}

// New returns a Scheduler that starts no work once ctx is done, or if source is nil. It retries
// failed work after retryDelay. changed.L is the shared mutex. The Scheduler signals changed when
// work ends, and the source must signal it when its own state changes.
func New(ctx context.Context, source Source, retryDelay time.Duration, changed *sync.Cond) *Scheduler {
	return &Scheduler{ctx: ctx, source: source, retryDelay: retryDelay, mu: changed.L, changed: changed}
}

// ErrNotVisible means that the WAL failed before all entries of a memtable were published. The
// Scheduler ignores this result of a flush, because the engine then flushes the published entries.
var ErrNotVisible = errors.New("the WAL failed before the memtable's writes were published")

// Source supplies the work of a Scheduler. The first three methods run with the mutex held.
type Source interface {
	// FlushDue reports whether a flush should run. If eager is true, any immutable memtable counts.
	FlushDue(eager bool) bool
	// CompactionThreads returns the number of goroutines that may compact now.
	CompactionThreads() int
	// NextCompaction reserves a job. A nil job with due set means that running work blocks it.
	NextCompaction(*Pick) (job *Job, due bool)
	// FlushMemtables flushes the immutable memtables.
	FlushMemtables() error
	// BackgroundError reports a failure. first is false if the previous attempt failed too.
	BackgroundError(err error, first bool)
}

// Job is a compaction that holds its tables and its disk space until Run returns.
type Job struct {
	MaxWorkers int
	Run        func(workers int) error
}

// State describes the running and the requested work.
type State struct {
	Flushing      bool
	FlushAttempts int // started so far
	LastAttempt   int // the one that has set FlushErr
	FlushWaiters  int // callers that want all immutable memtables flushed
	Compacting    int // workers busy with compactions
	manualWorkers int // those of them that help a manual job
	manual        int // running manual compactions
	maintaining   int // see BeginMaintenance
	Pauses        int // callers that keep automatic compactions from starting
	Picks         int // automatic compactions started so far
	LastPick      Pick
	FlushErr      error     // result of the last flush
	CompactErr    error     // result of the last compaction
	retryAt       time.Time // after an error, no compaction starts before this time
	purges        purgeState
}

// Pick holds the Scheduler's inputs to one search for a compaction, and one result.
type Pick struct {
	Round       int   // rotates the order of the families
	LastErr     error // result of the last compaction
	MayPostpone bool
	Postponed   bool // set by the source if it wants to be asked again later
}

// Err returns the error of the last flush or, if that succeeded, of the last compaction.
func (s State) Err() error { return cmp.Or(s.FlushErr, s.CompactErr) }

// Running returns the number of goroutines that flush or compact.
func (s State) Running() int {
	if s.Flushing {
		return s.Compacting + s.manual + 1
	}
	return s.Compacting + s.manual
}

// Purging reports whether a purge is running.
func (s State) Purging() bool { return s.purges.running }

// Idle reports whether no flush, compaction, purge or maintenance is running.
func (s State) Idle() bool { return s.Running() == 0 && s.maintaining == 0 && !s.Purging() }

// State returns a copy of the current state.
func (s *Scheduler) State() State {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.state
}

// StateLocked is like State, but the caller must hold the mutex.
func (s *Scheduler) StateLocked() State { return s.state }

// Update calls change with the mutex held, and wakes all waiters.
func (s *Scheduler) Update(change func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	change()
	s.changed.Broadcast()
}

// Wake makes all waiters check their conditions again.
func (s *Scheduler) Wake() { s.Update(func() {}) }

// WaitUntil blocks until done returns true or ctx is done. It calls done with the mutex held.
func (s *Scheduler) WaitUntil(ctx context.Context, done func() bool) {
	defer context.AfterFunc(ctx, s.Wake)()
	s.mu.Lock()
	defer s.mu.Unlock()
	for !done() && ctx.Err() == nil {
		s.changed.Wait()
	}
}

// Sleep blocks for d or until the Scheduler stops.
func (s *Scheduler) Sleep(d time.Duration) { _ = pacing.Sleep(s.ctx, d) }

// BeginWork adds the caller to s.Workers, unless the Scheduler has stopped.
func (s *Scheduler) BeginWork() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.ctx.Err() != nil { // checked under mu, so that no worker starts after Close waits
		return false
	}
	s.Workers.Add(1)
	return true
}

// Schedule starts a flush if one is due, and as many compactions as there are jobs and free
// workers. It does not wait for them.
func (s *Scheduler) Schedule() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.source == nil || s.ctx.Err() != nil {
		return
	}
	s.schedules.Add(1)
	if !s.state.Flushing && s.flushDue() {
		s.state.Flushing = true
		s.Workers.Go(s.flushLoop)
	}
	var jobs []*Job
	for s.hasFreeWorker() && s.state.Pauses == 0 && !time.Now().Before(s.state.retryAt) {
		job, due := s.source.NextCompaction(s.BeginPick())
		if !due && s.state.Compacting == 0 {
			s.state.CompactErr = nil // the failed compaction is no longer needed
		}
		if job == nil {
			break
		}
		s.state.Compacting++
		s.state.Picks++
		jobs = append(jobs, job)
	}
	for _, job := range jobs {
		workers := 1 + s.claimWorkers(job)
		s.Workers.Go(func() { s.compact(job, workers) })
	}
	s.changed.Broadcast()
}

// hasFreeWorker reports whether an automatic compaction has a worker. If manual jobs have taken
// them all, one more may run, so that L0 does not wait for a slice. The caller must hold the mutex.
func (s *Scheduler) hasFreeWorker() bool {
	onlyManual := s.state.manualWorkers > 0 && s.state.manualWorkers == s.state.Compacting
	return onlyManual || s.state.Compacting < s.source.CompactionThreads()
}

// BeginPick starts a search for a compaction. The caller must hold the mutex.
func (s *Scheduler) BeginPick() *Pick {
	s.state.LastPick = Pick{Round: s.state.Picks, LastErr: s.state.CompactErr, MayPostpone: s.state.FlushWaiters == 0 && s.state.CompactErr == nil}
	return &s.state.LastPick
}

// claimWorkers claims the idle workers that job can use besides its first one, and returns their
// number. The caller must hold the mutex.
func (s *Scheduler) claimWorkers(job *Job) int {
	n := max(0, min(s.source.CompactionThreads()-s.state.Compacting, job.MaxWorkers-1))
	s.state.Compacting += n
	return n
}

// compact runs an automatic compaction and then schedules more work.
func (s *Scheduler) compact(job *Job, workers int) {
	err := job.Run(workers)
	if err == nil || s.ctx.Err() == nil { // Close cancels compactions
		s.CompactionDone(err)
	}
	s.Update(func() { s.state.Compacting -= workers })
	if err != nil {
		s.Sleep(s.retryDelay)
	}
	s.Schedule()
}

// CompactionDone records the result of a compaction.
func (s *Scheduler) CompactionDone(err error) { s.recordResult(&s.state.CompactErr, err) }

func (s *Scheduler) recordResult(last *error, err error) {
	var first bool
	s.Update(func() {
		first = *last == nil
		*last = err
		if err != nil {
			s.state.retryAt = time.Now().Add(s.retryDelay)
		}
	})
	if err != nil {
		s.source.BackgroundError(err, first)
	}
}

// BeginManual counts a manual compaction until the caller calls end, which schedules the
// compactions that it has held up.
func (s *Scheduler) BeginManual() (end func()) {
	s.Update(func() { s.state.manual++ })
	return func() {
		s.Update(func() { s.state.manual-- })
		s.Schedule()
	}
}

// BeginMaintenance counts periodic work until the caller calls end. The database is not idle
// meanwhile, because that work may hold a version whose files are otherwise obsolete.
func (s *Scheduler) BeginMaintenance() (end func()) {
	s.Update(func() { s.state.maintaining++ })
	return func() { s.Update(func() { s.state.maintaining-- }) }
}

// NoteSchedules returns a function that calls Schedule only if Schedule was called in between. That
// starts the compactions that the caller has blocked, and avoids a needless visit of all families.
func (s *Scheduler) NoteSchedules() (reschedule func()) {
	before := s.schedules.Load()
	return func() {
		if s.schedules.Load() != before {
			s.Schedule()
		}
	}
}

// RunManual runs the job that next returns, if any, on the caller's goroutine. next is like
// Source.NextCompaction. While other work is in its way, no automatic compaction starts.
func (s *Scheduler) RunManual(ctx context.Context, next func() (job *Job, due bool)) error {
	job, extra, err := s.startManual(ctx, next)
	if job == nil {
		return err
	}
	defer s.Workers.Done()
	if err = job.Run(1 + extra); err == nil { // errors go to the caller only
		s.CompactionDone(nil)
	}
	s.Update(func() {
		s.state.Compacting -= extra
		s.state.manualWorkers -= extra
	})
	return err
}

func (s *Scheduler) startManual(ctx context.Context, next func() (*Job, bool)) (_ *Job, extraWorkers int, _ error) {
	defer context.AfterFunc(ctx, s.Wake)()
	s.mu.Lock()
	defer s.mu.Unlock()
	for s.ctx.Err() == nil && ctx.Err() == nil {
		job, due := next()
		if !due {
			return nil, 0, nil
		}
		if job != nil {
			s.Workers.Add(1)
			extraWorkers = s.claimWorkers(job)
			s.state.manualWorkers += extraWorkers
			return job, extraWorkers, nil
		}
		s.state.Pauses++
		s.changed.Wait()
		s.state.Pauses--
	}
	return nil, 0, cmp.Or(s.ctx.Err(), ctx.Err())
}

// PauseCompactions keeps automatic compactions from starting until the caller calls resume and
// then Schedule.
func (s *Scheduler) PauseCompactions() (resume func()) {
	s.Update(func() { s.state.Pauses++ })
	return func() { s.Update(func() { s.state.Pauses-- }) }
}

// DrainCompactions is like PauseCompactions, but also waits for the running ones.
func (s *Scheduler) DrainCompactions(ctx context.Context) (resume func()) {
	resume = s.PauseCompactions()
	s.WaitUntil(ctx, func() bool { return s.state.Compacting == 0 })
	return resume
}

// flushDue reports whether a flush should run. The caller must hold the mutex.
func (s *Scheduler) flushDue() bool {
	return s.ctx.Err() == nil && s.source.FlushDue(s.state.FlushWaiters > 0 || s.state.FlushErr != nil)
}

// flushLoop flushes for as long as a flush is due. At most one flushLoop runs at a time.
func (s *Scheduler) flushLoop() {
	defer s.Schedule()
	for {
		var due bool
		s.Update(func() {
			due = s.flushDue()
			s.state.Flushing = due
			if due {
				s.state.FlushAttempts++
			}
		})
		if !due {
			return
		}
		if err := s.source.FlushMemtables(); err == nil {
			s.FlushDone(nil)
			s.Schedule()
		} else if !errors.Is(err, ErrNotVisible) && s.ctx.Err() == nil {
			s.FlushDone(err)
			s.Sleep(s.retryDelay)
		}
	}
}

// FlushDone records the result of a flush.
func (s *Scheduler) FlushDone(err error) {
	s.recordResult(&s.state.FlushErr, err)
	s.Update(func() { s.state.LastAttempt = s.state.FlushAttempts })
}

// WaitForFlusher blocks until the running flush has ended, or ctx is done. A flush releases its WAL
// segments only after its tables have become visible.
func (s *Scheduler) WaitForFlusher(ctx context.Context) {
	attempt := s.State().FlushAttempts
	s.WaitUntil(ctx, func() bool {
		return !s.state.Flushing || s.state.LastAttempt >= attempt || s.state.FlushAttempts > attempt
	})
}

// ClaimFlusher waits for a running flush, and prevents new ones until the caller calls release.
func (s *Scheduler) ClaimFlusher() (release func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for s.state.Flushing {
		s.changed.Wait()
	}
	s.state.Flushing = true
	s.state.FlushAttempts++
	return func() { s.Update(func() { s.state.Flushing = false }) }
}

// RequestFlush makes the flusher write out all immutable memtables, without waiting for a full set
// of them, until the caller calls done.
func (s *Scheduler) RequestFlush() (done func()) {
	s.Update(func() { s.state.FlushWaiters++ })
	s.Schedule()
	return func() { s.Update(func() { s.state.FlushWaiters-- }) }
}

// purgeState schedules purges, which reclaim space when compactions do not fit on the disk. A purge
// reads the whole tree, so it is repeated only if there may be new garbage.
type purgeState struct {
	running    bool
	notBefore  time.Time // end of the pause after the last purge
	last       PurgeRequest
	incomplete bool // the last purge failed or skipped a file
}

// PurgeInputs is the part of a database's state that determines which entries are garbage.
type PurgeInputs struct {
	LastSeq, OldestSnapshot uint64
	Snapshots               int
}

// PurgeRequest describes the purge that a full disk calls for.
type PurgeRequest struct {
	PurgeInputs
	MinRatio float64 // the share of garbage that a table may keep
	Expiring bool    // time alone can create garbage
	Waiting  bool    // a write is waiting, so new garbage ends the pause
}

func (p purgeState) due(r PurgeRequest, now time.Time) bool {
	changed := r.PurgeInputs != p.last.PurgeInputs || r.MinRatio < p.last.MinRatio
	return (r.Waiting && changed) || ((changed || r.Expiring || p.incomplete) && !now.Before(p.notBefore))
}

// purgePauseFactor is the pause between two purges, as a multiple of the duration of the first.
const purgePauseFactor = 9

// StartPurge calls run in the background if a purge is due, and reports whether one is running.
func (s *Scheduler) StartPurge(r PurgeRequest, run func(isRetry bool) error) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	before := s.state.purges
	if before.running || !before.due(r, time.Now()) || s.ctx.Err() != nil {
		return before.running
	}
	s.state.purges.running = true
	s.Workers.Go(func() {
		start := time.Now()
		err := run(before.incomplete)
		pause := max(s.retryDelay, purgePauseFactor*time.Since(start))
		s.Update(func() { s.state.purges = purgeState{last: r, incomplete: err != nil, notBefore: time.Now().Add(pause)} })
		s.Schedule()
	})
	return true
}
