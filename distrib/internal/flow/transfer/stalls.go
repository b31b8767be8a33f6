package transfer

import (
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/cambiumdb/cambium/distrib/internal/base/sched"
)

// stalledAfter is how long a backlog's retries must keep failing before it counts as stalled.
const stalledAfter = 20 * time.Second

// Stalls reports the backlogs that make no progress, such as undelivered hints or dirty ranges.
// Scheduler and Logger are required. It is safe for concurrent use.
type Stalls struct {
	Scheduler sched.Scheduler
	Logger    *slog.Logger

	mu      sync.Mutex         // guards failing
	failing map[string]failure // by the backlog's name
}

// failure is a series of failed attempts.
type failure struct {
	since time.Time
	cause error // the latest one; nil until the backlog is stalled
}

// Observe records the result of an attempt to process the named backlog. A nil error means that the
// backlog has made progress, or is gone. Observe logs the beginning of a stall. s may be nil.
func (s *Stalls) Observe(backlog string, err error) {
	if s == nil {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.failing == nil {
		s.failing = map[string]failure{}
	}
	now := s.Scheduler.Now()
	switch f, known := s.failing[backlog]; {
	case err == nil:
		delete(s.failing, backlog)
	case !known:
		s.failing[backlog] = failure{since: now}
	case now.Sub(f.since) >= stalledAfter:
		if f.cause == nil {
			s.Logger.Warn("a backlog makes no progress; retrying", "backlog", backlog, "error", err)
		}
		s.failing[backlog] = failure{f.since, err}
	}
}

// List describes each stalled backlog, with the cause.
func (s *Stalls) List() (list []string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, backlog := range slices.Sorted(maps.Keys(s.failing)) {
		if cause := s.failing[backlog].cause; cause != nil {
			list = append(list, fmt.Sprintf("%s makes no progress: %v", backlog, cause))
		}
	}
	return list
}
