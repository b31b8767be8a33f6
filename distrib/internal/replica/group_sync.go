package replica

import (
	"cmp"
	"sync"
	"time"

	"github.com/cambiumdb/cambium/distrib/internal/gather"
)

// settler has many wait for one sync. The zero value is ready for use.
type settler struct {
	mu      sync.Mutex // guards what follows
	waiting []func(error)
	steps   int       // how many of these are steps of registers
	running int       // goroutines of settleAll
	next    time.Time // no sync begins earlier
}

// settlers is how many syncs are waited for at once: while one tells those that have waited for it, the next is under way.
const settlers = 2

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

// SyncAsync is Settle without a goroutine that waits: done hears of its end. Others wait for done, so it must not wait.
func (r *Replica) SyncAsync(done func(error)) { r.startSettle(0, done) }

// SyncStepAsync is StartSettle for a Step that is not durable yet.
func (r *Replica) SyncStepAsync(done func(error)) { r.startSettle(1, done) }

func (r *Replica) startSettle(steps int, done func(error)) {
	s := &r.settler
	s.mu.Lock()
	defer s.mu.Unlock()
	s.waiting = append(s.waiting, done)
	s.steps += steps
	if s.running < settlers && len(s.waiting) == 1 {
		s.running++
		go r.settleAll()
	}
}

// early is how long the next sync waits yet. s.mu is held.
func (s *settler) early() time.Duration {
	if len(s.waiting) == 0 {
		return 0
	}
	return time.Until(s.next)
}

// settleAll makes syncs until nobody waits for one.
func (r *Replica) settleAll() {
	s := &r.settler
	for {
		s.mu.Lock()
		for early := s.early(); early > 0; early = s.early() {
			s.mu.Unlock()
			time.Sleep(early)
			s.mu.Lock()
		}
		gather.More(&s.mu, func() int { return len(s.waiting) }) // the rest of the message whose first request has woken this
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
