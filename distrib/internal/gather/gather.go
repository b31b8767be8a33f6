// Package gather makes messages, and syncs, of more than one request.
//
//	mu.Lock()
//	for len(queue) == 0 {
//		wake.Wait()
//	}
//	gather.More(&mu, func() int { return len(queue) })
//	send(queue)
//
// The one who writes to a connection is woken by the first request and would run at once, before those who are about
// to add others: each would travel alone, and cost system calls and a switch of goroutines at every station of its way.
package gather

import (
	"runtime"
	"sync"
	"time"
)

// longest is for how long others are let run again. It is much where nothing but requests is served, and bounds the delay
// where a goroutine that computes has the processor, which may keep it for 10 ms.
const longest = time.Millisecond

// More lets goroutines that can run now do so, as long as that lengthens the queue. Where nobody is about to add
// anything it costs less than a microsecond. The caller holds l, which is released meanwhile: what it guards may have changed.
func More(l sync.Locker, queued func() int) {
	n := queued()
	if n == 0 {
		return
	}
	for begun := time.Now(); ; {
		l.Unlock()
		runtime.Gosched()
		l.Lock()
		before := n
		if n = queued(); n <= before || time.Since(begun) > longest {
			return
		}
	}
}
