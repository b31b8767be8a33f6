package quorum

import (
	"sync/atomic"
)

// hedgeThrottler is a token bucket that allows one hedge per hedgeEvery reads, in bursts of at most
// hedgeBurst.
type hedgeThrottler struct{ tokens atomic.Int64 }

const hedgeEvery, hedgeBurst = 20, 10

// earn adds the token for one read.
func (b *hedgeThrottler) earn() {
	if b.tokens.Load() < hedgeEvery*hedgeBurst {
		b.tokens.Add(1)
	}
}

// spend reports whether a hedge is allowed, and if so removes its tokens.
func (b *hedgeThrottler) spend() bool {
	for {
		left := b.tokens.Load()
		if left < hedgeEvery {
			return false
		}
		if b.tokens.CompareAndSwap(left, left-hedgeEvery) {
			return true
		}
	}
}

// refund undoes spend for a hedge that was not sent.
func (b *hedgeThrottler) refund() { b.tokens.Add(hedgeEvery) }
