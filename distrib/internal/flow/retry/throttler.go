package retry

import "sync/atomic"

// Throttler is a token bucket that limits retries and hedged requests. Without it, a slow cluster
// would get more requests than a fast one. It starts full, and is safe for concurrent use. Its
// fields must not change after the first call.
type Throttler struct {
	Every int64 // the number of operations that earn one token
	Burst int64 // the capacity in tokens

	deficit atomic.Int64 // the number of operations that would fill the bucket
}

// NewThrottler returns a Throttler that allows retries for a tenth of the operations.
func NewThrottler() *Throttler { return &Throttler{Every: 10, Burst: 256} }

// Earn credits the bucket for one operation.
func (b *Throttler) Earn() {
	if b.deficit.Load() > 0 {
		b.deficit.Add(-1)
	}
}

// Take removes a token, and reports whether there was one.
func (b *Throttler) Take() bool {
	if b.deficit.Add(b.Every) <= b.Every*b.Burst {
		return true
	}
	b.Refund()
	return false
}

// Refund returns a token that was not used.
func (b *Throttler) Refund() { b.deficit.Add(-b.Every) }
