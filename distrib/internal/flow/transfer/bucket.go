package transfer

import (
	"context"
	"math"
	"sync"
	"time"

	"golang.org/x/time/rate"

	"github.com/cambiumdb/cambium/distrib/internal/base/sched"
)

// A job takes tokens in quanta of 1/quantaPerSecond of the rate. A bucket holds burstQuanta.
const quantaPerSecond, burstQuanta = 64, 8

// Bucket is the token bucket of one background rate. The jobs that are running get equal parts of
// the rate, because each job waits for only one quantum at a time (deficit round robin). If the
// bucket served calls in order, a job with large pages would starve a job with single records.
type Bucket struct {
	clock   sched.Scheduler
	rate    int64
	quantum int
	tokens  *rate.Limiter
}

// NewBucket returns a full bucket.
func NewBucket(clock sched.Scheduler, bytesPerSecond int64) *Bucket {
	quantum := int(min(max(bytesPerSecond/quantaPerSecond, 1), math.MaxInt32/burstQuanta))
	return &Bucket{sched.OrSystem(clock), bytesPerSecond, quantum, rate.NewLimiter(rate.Limit(bytesPerSecond), burstQuanta*quantum)}
}

// NewPacer returns the Pacer of a new job. busy may be nil.
func (b *Bucket) NewPacer(busy func() bool) Pacer {
	return Pacer{Scheduler: b.clock, Busy: busy, Rate: b.rate, Throttle: (&job{bucket: b}).throttle}
}

// job is one user of a Bucket. It serves its own callers in order.
type job struct {
	bucket *Bucket

	mu                 sync.Mutex // guards the fields below
	requested, granted int64      // total bytes
	due                time.Time  // when the reserved quantum is granted; zero if there is none
}

func (j *job) throttle(ctx context.Context, bytes int) error {
	j.mu.Lock()
	j.requested += int64(bytes)
	target := j.requested
	j.mu.Unlock()
	for ctx.Err() == nil {
		delay := j.advance(target)
		if delay == 0 {
			return nil
		}
		_ = sched.Sleep(ctx, j.bucket.clock, delay) // the loop checks ctx
	}
	// Later callers must not wait for the bytes that this one has given up.
	j.mu.Lock()
	defer j.mu.Unlock()
	j.granted += min(max(target-j.granted, 0), int64(bytes))
	return ctx.Err()
}

// advance takes quanta until the job has been granted target bytes, and then returns 0. If a
// quantum is not due yet, advance returns the time to wait.
func (j *job) advance(target int64) time.Duration {
	j.mu.Lock()
	defer j.mu.Unlock()
	for b := j.bucket; j.granted < target; j.granted += int64(b.quantum) {
		now := b.clock.Now()
		if j.due.IsZero() {
			j.due = now.Add(b.tokens.ReserveN(now, b.quantum).DelayFrom(now))
		}
		if j.due.After(now) {
			return max(j.due.Sub(now), time.Millisecond)
		}
		j.due = time.Time{}
	}
	return 0
}
