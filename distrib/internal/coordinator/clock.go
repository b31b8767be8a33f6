package coordinator

import "time"

// Clock is the time that puts and gets go by. Its methods may be called by many goroutines at once.
type Clock interface {
	Now() time.Time
	// AfterFunc has f called once d has passed, as time.AfterFunc does.
	AfterFunc(d time.Duration, f func()) Timer
}

// Timer is what AfterFunc sets: of a time.Timer what is needed.
type Timer interface {
	Stop() bool
	Reset(d time.Duration) bool
}

// realClock reads the monotonic clock alone, which is half the work, and does not leap.
type realClock struct{}

var clockBase = time.Now()

func (realClock) Now() time.Time { return clockBase.Add(time.Since(clockBase)) }

func (realClock) AfterFunc(d time.Duration, f func()) Timer { return time.AfterFunc(d, f) }
