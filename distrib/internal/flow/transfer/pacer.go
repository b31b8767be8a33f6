package transfer

import (
	"context"
	"time"

	"github.com/cambiumdb/cambium/distrib/internal/base/sched"
)

const (
	// yieldFactor is the pause after some work on a busy node, relative to the work's duration. The
	// concurrent ranges of a copy then have at most one request in flight on average.
	yieldFactor = Concurrency - 1
	// maxYield limits that pause, because work may also be slow for other reasons.
	maxYield = 250 * time.Millisecond
	// workSlice is how long a local task runs between two pauses.
	workSlice = time.Millisecond
)

// Pacer makes background work yield to clients. It pauses the work only if a client is being served
// at that moment. The pauses therefore grow with the load, and a few clients hardly slow the work
// down. Bucket.NewPacer returns a Pacer that also limits the rate.
type Pacer struct {
	Scheduler sched.Scheduler
	Busy      func() bool // as in core.Page, for the local node; if nil, Yield never pauses
	// Throttle waits until the job may process more bytes. It fails only if ctx is done.
	Throttle func(ctx context.Context, bytes int) error
	Rate     int64 // the bytes per second that Throttle allows if no other job is running
}

// Yield pauses after work that started at began, if the local node or the peer is busy.
func (p Pacer) Yield(ctx context.Context, began time.Time, peerBusy bool) {
	if p.Busy != nil && (peerBusy || p.Busy()) {
		_ = sched.Sleep(ctx, p.Scheduler, min(yieldFactor*p.Scheduler.Now().Sub(began), maxYield)) // the caller checks ctx
	}
}

// Pace returns the function that one local task calls after each step, with the bytes of the step.
// That function yields, and passes the bytes to Throttle. It is not safe for concurrent use.
func (p Pacer) Pace(ctx context.Context) func(bytes int) error {
	clock := sched.OrSystem(p.Scheduler)
	var worked time.Duration
	resumed := clock.Now()
	return func(bytes int) error {
		now := clock.Now()
		worked += now.Sub(resumed)
		if worked >= workSlice {
			p.Yield(ctx, now.Add(-worked), false)
			worked = 0
		}
		err := p.Throttle(ctx, bytes)
		resumed = clock.Now()
		return err
	}
}
