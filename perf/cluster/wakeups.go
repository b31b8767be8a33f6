package cluster

import (
	"runtime"
	"time"

	"golang.org/x/sys/unix"

	perfreport "github.com/cambiumdb/cambium/perf/internal/report"
)

// wakeInterval is the time between two wake-ups of measureWakeups.
const wakeInterval = 2 * time.Millisecond

// measureWakeups adds to h how late a thread wakes from short sleeps, until stop is called. The
// servers and the load generator run in other processes. The delays come from the hypervisor, and
// from the competition of all processes for the CPUs.
//
// The wake-ups follow a fixed schedule, as the operations of an open loop do. A long delay
// therefore counts for each wake-up that was due during it.
func measureWakeups(h perfreport.Histogram) (stop func()) {
	stopping, stopped := make(chan struct{}), make(chan struct{})
	go func() {
		defer close(stopped)
		runtime.LockOSThread()
		defer runtime.UnlockOSThread()
		for due := time.Now().Add(wakeInterval); ; due = due.Add(wakeInterval) {
			sleepUntil(due)
			h.Record(time.Since(due))
			select {
			case <-stopping:
				return
			default:
			}
		}
	}()
	return func() {
		close(stopping)
		<-stopped
	}
}

// sleepUntil sleeps in the kernel, because Go's timers may round up to a millisecond.
func sleepUntil(due time.Time) {
	for left := time.Until(due); left > 0; left = time.Until(due) {
		timeout := unix.NsecToTimeval(left.Nanoseconds())
		_, _ = unix.Select(0, nil, nil, nil, &timeout) // the loop handles an interruption
	}
}
