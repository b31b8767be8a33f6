package quorum

import (
	"sync/atomic"
)

// hedgeThrottler lets one in every hedgeEvery reads be hedged, and up to hedgeBurst in a row.
type hedgeThrottler struct{ tokens atomic.Int64 }

const hedgeEvery, hedgeBurst = 20, 10

// earn adds a read.
func (b *hedgeThrottler) earn() {
	if b.tokens.Load() < hedgeEvery*hedgeBurst {
		b.tokens.Add(1)
	}
}

// spend takes a hedge, if there is one.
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

// refund takes back a hedge that was not needed.
func (b *hedgeThrottler) refund() { b.tokens.Add(hedgeEvery) }
