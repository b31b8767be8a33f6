package replica

import (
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

// settleApart is how long after a sync that has served so many, steps of registers among them, the next one begins at the earliest. A device, or the
// host of a virtual machine, has as much work with a sync for two as with one for ten. The more steps it has served, the longer the node is busy with
// what follows from these; of an eventual write only the answer is left.
func settleApart(served, steps int) time.Duration {
	const least, each, most = time.Millisecond, time.Millisecond / 16, 3 * time.Millisecond
	if served < 2 {
		return 0
	}
	return min(max(least, time.Duration(steps)*each), most)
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
		s.next, s.steps = time.Now().Add(settleApart(len(list), s.steps)), 0
		s.mu.Unlock()
		err := r.Sync()
		for _, done := range list {
			done(err)
		}
	}
}
