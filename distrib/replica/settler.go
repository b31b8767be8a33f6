package replica

import (
	"sync"
	"time"

	"github.com/cambiumdb/cambium/internal/gather"
)

// settler has many wait for one sync. The zero value is ready for use.
type settler struct {
	mu      sync.Mutex // guards what follows
	waiting []func(error)
	running int       // goroutines of settleAll
	began   time.Time // the last sync
	served  int       // how many have waited for it
}

// settlers is how many syncs are waited for at once: while one tells those that have waited for it, the next is under way.
const settlers = 2

// settleApart is how long after a sync that has served so many the next one begins at the earliest. A device, or the host of a virtual
// machine, has as much work with a sync for two as with one for ten; and the more one has served, the longer the node is busy with these.
func settleApart(served int) time.Duration {
	const least, each, most = time.Millisecond, time.Millisecond / 16, 3 * time.Millisecond
	if served < 2 {
		return 0
	}
	return min(max(least, time.Duration(served)*each), most)
}

// StartSettle is Settle without a goroutine that waits: done hears of its end. Others wait for done, so it must not wait.
func (r *Replica) StartSettle(done func(error)) {
	s := &r.settler
	s.mu.Lock()
	defer s.mu.Unlock()
	s.waiting = append(s.waiting, done)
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
	return settleApart(s.served) - time.Since(s.began)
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
		s.began, s.served = time.Now(), len(list)
		s.mu.Unlock()
		err := r.Settle()
		for _, done := range list {
			done(err)
		}
	}
}
