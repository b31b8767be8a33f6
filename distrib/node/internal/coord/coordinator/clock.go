package coordinator

import "time"

// Clock is the source of time and timers for coordinated operations. The simulator replaces it with
// virtual time. Implementations must be safe for concurrent use.
type Clock interface {
	Now() time.Time
	// AfterFunc calls f after d has elapsed, like time.AfterFunc.
	AfterFunc(d time.Duration, f func()) Timer
}

// Timer is the subset of time.Timer that the coordinators use.
type Timer interface {
	Stop() bool
	Reset(d time.Duration) bool
}

// realClock reads only the monotonic clock. That is cheaper than time.Now, and the result does not
// jump when the wall clock is adjusted.
type realClock struct{}

var clockBase = time.Now()

func (realClock) Now() time.Time { return clockBase.Add(time.Since(clockBase)) }

func (realClock) AfterFunc(d time.Duration, f func()) Timer { return time.AfterFunc(d, f) }
