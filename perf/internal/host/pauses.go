package host

import (
	"fmt"
	"runtime"
	"sync"
	"time"

	"github.com/cambiumdb/cambium/internal/tool/cli"
)

// pauseThreshold is the longest gap between two clock readings that does not count as a pause.
const pauseThreshold = 500 * time.Microsecond

// Pauses describes the CPU time that busy threads lose to other processes or to a hypervisor, which
// does not always report it as steal time. No engine can respond during a pause, so pauses put a
// floor under tail latency.
type Pauses struct {
	Share   float64       `json:"share"`      // fraction of the total time of all CPUs
	Longest time.Duration `json:"longest_ns"` // longest single pause on any CPU
}

// String returns a summary such as "0.7 % of the time, at most 4.14 ms at once".
func (p Pauses) String() string {
	return fmt.Sprintf("%.1f %% of the time, at most %s at once", 100*p.Share, cli.Seconds(p.Longest))
}

// MeasurePauses spins on every CPU for the given duration and reports the pauses that it sees.
func MeasurePauses(duration time.Duration) Pauses {
	threads := make([]Pauses, runtime.GOMAXPROCS(0))
	var wg sync.WaitGroup
	for i := range threads {
		wg.Go(func() { threads[i] = pausesOfThread(duration) })
	}
	wg.Wait()
	var all Pauses
	for _, p := range threads {
		all.Share += p.Share / float64(len(threads))
		all.Longest = max(all.Longest, p.Longest)
	}
	return all
}

func pausesOfThread(duration time.Duration) Pauses {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	var lost, longest time.Duration
	startTime := time.Now()
	last := time.Duration(0)
	for last < duration {
		now := time.Since(startTime)
		if gap := now - last; gap > pauseThreshold {
			lost += gap
			longest = max(longest, gap)
		}
		last = now
	}
	return Pauses{Share: float64(lost) / float64(last), Longest: longest}
}
