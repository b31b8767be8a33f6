package admission

import "time"

// usualRatePeriod is the time constant of the moving average in slowdown.
const usualRatePeriod = 2 * time.Second

// slowdown estimates how many operations are in flight only because the cluster has served fewer
// than usual, as during a flush or a slow fsync. If the lower rate lasts, it becomes the usual one,
// and the estimate stops growing.
type slowdown struct {
	backlog   int
	usualRate float64 // operations per second
	updated   time.Time
}

// update records the number of operations that have finished since the last call.
func (s *slowdown) update(now time.Time, finished, inFlight int) {
	elapsed := now.Sub(s.updated)
	missing := s.usualRate*elapsed.Seconds() - float64(finished)
	s.backlog = int(min(max(float64(s.backlog)+missing, 0), float64(inFlight)))
	s.usualRate -= missing / max(elapsed, usualRatePeriod).Seconds()
	s.updated = now
}
