package peers

import (
	"sync"
	"time"

	"github.com/cockroachdb/pebble/v2"

	"github.com/cambiumdb/cambium/perf/internal/report"
)

// stallTimer measures the write stalls that Pebble reports. Pebble stalls all writers at once, so
// at most one stall is in progress.
type stallTimer struct {
	mu     sync.Mutex // guards everything below
	since  time.Time  // start of the current stall; zero if there is none
	reason string
	totals report.StallStats
}

func (c *stallTimer) listener() *pebble.EventListener {
	l := &pebble.EventListener{
		WriteStallBegin: func(info pebble.WriteStallBeginInfo) {
			c.mu.Lock()
			defer c.mu.Unlock()
			c.since, c.reason = time.Now(), info.Reason
		},
		WriteStallEnd: func() {
			c.mu.Lock()
			defer c.mu.Unlock()
			c.end(time.Since(c.since))
			c.since = time.Time{}
		},
		BackgroundError: func(error) {}, // the next write returns it
	}
	l.EnsureDefaults(quietLogger{})
	return l
}

func (c *stallTimer) end(took time.Duration) {
	c.totals.Count++
	c.totals.Total += took
	c.totals.Longest = max(c.totals.Longest, took)
	if c.totals.ByCause == nil {
		c.totals.ByCause = map[string]time.Duration{}
	}
	c.totals.ByCause[c.reason] += took
}

// stats returns a deep copy of the statistics.
func (c *stallTimer) stats() report.StallStats {
	c.mu.Lock()
	defer c.mu.Unlock()
	s := c.totals
	s.ByCause = map[string]time.Duration{}
	for why, took := range c.totals.ByCause {
		s.ByCause[why] = took
	}
	return s
}
