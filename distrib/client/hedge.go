package client

import (
	"math/bits"
	"sync"
	"sync/atomic"
	"time"
)

// hedgeDelay tracks a node's recent latencies and derives how long to wait for the node before
// sending the request to another node as well. The delay is four times the 99th percentile, clamped
// to [minHedgeDelay, maxHedgeDelay]. It is safe for concurrent use.
type hedgeDelay struct {
	current atomic.Int64
	counts  [bucketsPerOctave * octaves]atomic.Uint32 // latency histogram, indexed by bucket
	samples atomic.Uint32
	mu      sync.Mutex // held during recompute
}

const (
	initialHedgeDelay, minHedgeDelay, maxHedgeDelay = 100 * time.Millisecond, 20 * time.Millisecond, time.Second

	// hedgeWindow is the number of samples after which the delay is recomputed and the histogram is
	// halved, so that old samples fade.
	hedgeWindow = 256
	// delayPerByte is the extra time allowed for each byte of a request or response.
	delayPerByte = 100 * time.Nanosecond

	// The histogram has four buckets per power of two of microseconds. The last bucket starts at 58
	// s.
	bucketsPerOctave, octaves = 4, 24
)

// bucket returns the index of the histogram bucket for the latency d.
func bucket(d time.Duration) int {
	us := uint64(max(d.Microseconds(), bucketsPerOctave))
	top := bits.Len64(us) - 1
	return min(bucketsPerOctave*(top-2)+int(us>>(top-2)&3), bucketsPerOctave*octaves-1)
}

// bucketEnd returns the exclusive upper bound of a bucket.
func bucketEnd(bucket int) time.Duration {
	return time.Duration(bucketsPerOctave+1+bucket%bucketsPerOctave) << (bucket / bucketsPerOctave) * time.Microsecond
}

// record adds a latency sample.
func (p *hedgeDelay) record(d time.Duration) {
	p.counts[bucket(d)].Add(1)
	if p.samples.Add(1)%hedgeWindow == 0 && p.mu.TryLock() {
		p.recompute()
		p.mu.Unlock()
	}
}

func (p *hedgeDelay) recompute() {
	total := uint32(0)
	for i := range p.counts {
		total += p.counts[i].Load()
	}
	slow, at := uint32(0), len(p.counts)-1
	for ; at > 0; at-- {
		slow += p.counts[at].Load()
		if slow > total/100 {
			break
		}
	}
	p.current.Store(int64(min(max(4*bucketEnd(at), minHedgeDelay), maxHedgeDelay)))
	for i := range p.counts {
		n := p.counts[i].Load()
		p.counts[i].Add(-(n - n/2)) // subtract rather than store, to keep concurrent samples
	}
}

// forSize returns the delay for a request of the given size.
func (p *hedgeDelay) forSize(bytes int) time.Duration {
	current := time.Duration(p.current.Load())
	if current == 0 {
		current = initialHedgeDelay
	}
	return current + time.Duration(bytes)*delayPerByte
}
