package txn

import "sync"

// runningSet counts this node's attempts in flight, by priority.
type runningSet struct {
	mu     sync.Mutex
	counts map[uint64]int
}

func (s *runningSet) add(priority uint64, delta int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.counts == nil {
		s.counts = map[uint64]int{}
	}
	s.counts[priority] += delta
	if s.counts[priority] == 0 {
		delete(s.counts, priority)
	}
}

// IsRunning reports whether this node is running an attempt with that register.Intent.Priority.
func (c *Coordinator) IsRunning(priority uint64) bool {
	c.running.mu.Lock()
	defer c.running.mu.Unlock()
	return c.running.counts[priority] > 0
}
