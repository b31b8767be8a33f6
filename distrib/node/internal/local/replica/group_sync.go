package replica

import (
	"cmp"
	"sync"
	"time"

	"github.com/cambiumdb/cambium/distrib/internal/base/gather"
	"github.com/cambiumdb/cambium/internal/testing/mutants"
)

// groupSyncer implements group commit: many waiters share one fsync. The zero value is ready to
// use.
type groupSyncer struct {
	mu      sync.Mutex // guards the fields below
	waiting []func(error)
	steps   int       // how many of the waiters are Paxos requests
	running int       // number of goroutines in syncLoop
	next    time.Time // the earliest start of the next fsync
}

// maxSyncers is the number of syncs in progress at once. With two, the next fsync can run while the
// previous one calls its waiters.
const maxSyncers = 2

// DefaultSyncIntervalLimit is the default for Options.SyncIntervalLimit.
const DefaultSyncIntervalLimit = 3 * time.Millisecond

// minSyncInterval returns the least time between the start of one fsync and the start of the next,
// so that more writers share each. An fsync costs the disk about as much for two writers as for
// ten.
//
// The interval is 0 if the last fsync had a single waiter. Otherwise it is 1 ms, and grows with the
// number of Paxos requests among the waiters: each of those causes follow-up work that keeps the
// node busy, whereas an eventual write only needs a reply. limit is Options.SyncIntervalLimit.
func minSyncInterval(waiters, steps int, limit time.Duration) time.Duration {
	const base, perStep = time.Millisecond, time.Millisecond / 16
	if waiters < 2 || limit < 0 {
		return 0
	}
	return min(max(base, time.Duration(steps)*perStep), cmp.Or(limit, DefaultSyncIntervalLimit))
}

// SyncAsync is like Sync, but returns immediately and calls done with the result. Concurrent
// callers share an fsync. done must not block, because that would delay the other waiters.
func (r *Replica) SyncAsync(done func(error)) { r.enqueueSync(0, done) }

// SyncStepAsync is like SyncAsync, for the reply of a Step that is not yet durable.
func (r *Replica) SyncStepAsync(done func(error)) { r.enqueueSync(1, done) }

func (r *Replica) enqueueSync(steps int, done func(error)) {
	switch {
	case mutants.Enabled(mutants.AckWithoutSync):
		done(nil)
		return
	case r.opts.ScheduleSync != nil:
		r.opts.ScheduleSync(func() { done(r.Sync()) })
		return
	}
	s := &r.syncer
	s.mu.Lock()
	defer s.mu.Unlock()
	s.waiting = append(s.waiting, done)
	s.steps += steps
	if s.running < maxSyncers && len(s.waiting) == 1 {
		s.running++
		go r.syncLoop()
	}
}

// delay returns the time until the next fsync may start. s.mu must be held.
func (s *groupSyncer) delay() time.Duration {
	if len(s.waiting) == 0 {
		return 0
	}
	return time.Until(s.next)
}

// syncLoop syncs until no waiters remain.
func (r *Replica) syncLoop() {
	s := &r.syncer
	for {
		s.mu.Lock()
		for delay := s.delay(); delay > 0; delay = s.delay() {
			s.mu.Unlock()
			time.Sleep(delay)
			s.mu.Lock()
		}
		// Let the other requests from the same network message join this sync.
		gather.More(&s.mu, func() int { return len(s.waiting) })
		list := s.waiting
		s.waiting = nil
		if len(list) == 0 {
			s.running--
			s.mu.Unlock()
			return
		}
		s.next, s.steps = time.Now().Add(minSyncInterval(len(list), s.steps, r.opts.SyncIntervalLimit)), 0
		s.mu.Unlock()
		err := r.Sync()
		for _, done := range list {
			done(err)
		}
	}
}
