package perf

import (
	"fmt"
	"runtime"
	"sync"
	"time"

	"github.com/cambiumdb/cambium/internal/cli"
)

// notAPause is the longest time between two looks at the clock that a busy thread may itself need.
const notAPause = 500 * time.Microsecond

// Pauses are what threads that never wait do not get of the processors. Other programs take it, or the host of a virtual
// machine, which need not say so: no engine can answer within a pause.
type Pauses struct {
	Share   float64       `json:"share"`      // of the time of all processors
	Longest time.Duration `json:"longest_ns"` // of one processor
}

// String is such as: 0.7 % of the time, at most 4.14 ms at once.
func (p Pauses) String() string {
	return fmt.Sprintf("%.1f %% of the time, at most %s at once", 100*p.Share, cli.Seconds(p.Longest))
}

// MeasurePauses keeps every processor busy for so long.
func MeasurePauses(lasts time.Duration) Pauses {
	threads := make([]Pauses, runtime.GOMAXPROCS(0))
	var wg sync.WaitGroup
	for i := range threads {
		wg.Go(func() { threads[i] = pausesOfThread(lasts) })
	}
	wg.Wait()
	var all Pauses
	for _, p := range threads {
		all.Share += p.Share / float64(len(threads))
		all.Longest = max(all.Longest, p.Longest)
	}
	return all
}

func pausesOfThread(lasts time.Duration) Pauses {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	var lost, longest time.Duration
	begun := time.Now()
	last := time.Duration(0)
	for last < lasts {
		now := time.Since(begun)
		if gap := now - last; gap > notAPause {
			lost += gap
			longest = max(longest, gap)
		}
		last = now
	}
	return Pauses{Share: float64(lost) / float64(last), Longest: longest}
}
