// Package gather lets the consumer of a queue collect a larger batch before it sends or syncs.
//
//	mu.Lock()
//	for len(queue) == 0 {
//		wake.Wait()
//	}
//	gather.More(&mu, func() int { return len(queue) })
//	send(queue)
//
// The first request wakes the consumer, and the Go scheduler would run the consumer ahead of the
// goroutines that are about to enqueue more. Each request would then be sent alone, and would pay
// for its own system calls and goroutine switches at every hop.
package gather

import (
	"runtime"
	"sync"
	"time"
)

// maxYield is the time after which More stops yielding. The limit matters if a CPU-bound goroutine
// is runnable, because each yield can then take a whole 10 ms time slice.
const maxYield = time.Millisecond

// More yields to other runnable goroutines for as long as that makes the queue grow, for about 1 ms
// at most. queued returns the length of the queue. If the queue is empty, More returns immediately.
//
// The caller must hold l. More releases l while it yields, so the state that l guards may change.
func More(l sync.Locker, queued func() int) {
	n := queued()
	if n == 0 {
		return
	}
	for start := time.Now(); ; {
		l.Unlock()
		runtime.Gosched()
		l.Lock()
		before := n
		if n = queued(); n <= before || time.Since(start) > maxYield {
			return
		}
	}
}
