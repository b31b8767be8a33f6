package hotkey

import (
	"bytes"
	"cmp"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cambiumdb/cambium/internal/base/splitmix"
)

// Kind distinguishes reads from writes.
type Kind uint8

// The kinds of operation.
const (
	Read Kind = iota
	Write
	kinds
)

const (
	// windowSeconds is the number of one-second buckets in the window, including the current one.
	windowSeconds = 4
	// The detector samples one operation in every interval, and adapts the interval to take about
	// samplesPerSecond samples. Record adapts it only when it takes a sample, so maxInterval limits
	// the number of operations that it misses after the load drops.
	samplesPerSecond, maxInterval = 1024, 128
	// largeBytes is the size from which every operation is counted. A few such operations can
	// dominate the bytes, and sampling would miss them.
	largeBytes = 64 << 10
)

// Detector estimates the busiest keys of the last three to four seconds. It holds at most 2048
// keys, whatever the load. A nil *Detector records and reports nothing.
type Detector struct {
	now   func() time.Time
	start time.Time

	calls    atomic.Uint64 // numbers the calls of Record, and so selects the samples
	interval atomic.Int64  // one operation in this many is sampled

	mu      sync.Mutex // guards the fields below
	second  int64      // of the current bucket, counted from start
	buckets [windowSeconds]bucket
}

// bucket summarizes one second.
type bucket struct {
	operations            int64
	byOperations, byBytes [kinds]sketch
}

// Entry is the traffic of one key.
type Entry struct {
	Key []byte
	// Operations and Bytes are averages per second. Apart from the sampling error they are lower
	// bounds, which are tight for a key with more than about 1% of the traffic.
	Operations, Bytes float64
}

// NewDetector returns a detector that reads the monotonic clock now.
func NewDetector(now func() time.Time) *Detector {
	d := &Detector{now: now, start: now()}
	d.interval.Store(1)
	return d
}

// Record counts an operation that transferred size bytes. It does not retain key. Unless it samples
// the operation, it takes no lock and does not read the clock or the key.
func (d *Detector) Record(kind Kind, key []byte, size int) {
	if d == nil {
		return
	}
	interval := d.interval.Load()
	if size >= largeBytes {
		interval = 1
	}
	// Sampling every nth call instead would be blind to some keys of a periodic workload.
	if splitmix.Below(splitmix.Mix(d.calls.Add(1)), interval) != 0 {
		return
	}
	id, t := IDOf("", key), tally{interval, interval * int64(size), 1}
	d.mu.Lock()
	defer d.mu.Unlock()
	d.advance()
	b := &d.buckets[d.second%windowSeconds]
	b.operations += t.operations
	b.byOperations[kind].add(id, key, t.operations, t)
	b.byBytes[kind].add(id, key, t.bytes, t)
}

// advance empties the buckets that have left the window, and adapts the sampling interval. It
// returns the length of the window in seconds. The caller must hold d.mu.
func (d *Detector) advance() (seconds float64) {
	elapsed := d.now().Sub(d.start)
	second := max(d.second, int64(elapsed/time.Second))
	for s := max(d.second, second-windowSeconds) + 1; s <= second; s++ {
		d.buckets[s%windowSeconds] = bucket{}
	}
	d.second = second
	current, previous := &d.buckets[second%windowSeconds], &d.buckets[(second+windowSeconds-1)%windowSeconds]
	d.interval.Store(min(1+max(current.operations, previous.operations)/samplesPerSecond, maxInterval))
	return windowSeconds - 1 + (elapsed % time.Second).Seconds()
}

// Rate returns the operations per second of a key, as in Entry, or 0. It is cheap enough to be
// called for each request.
func (d *Detector) Rate(kind Kind, key []byte) float64 {
	if d == nil {
		return 0
	}
	id, total := IDOf("", key), tally{}
	d.mu.Lock()
	defer d.mu.Unlock()
	seconds := d.advance()
	for i := range d.buckets {
		if c := d.buckets[i].byOperations[kind].find(id); c != nil {
			total.add(c.tally)
		}
	}
	if !total.reliable() {
		return 0
	}
	return float64(total.operations) / seconds
}

// Top returns the keys with the most operations and those with the most bytes, in descending order
// of operations. The caller owns the result.
func (d *Detector) Top(kind Kind) []Entry {
	list := d.entries(kind)
	slices.SortFunc(list, func(a, b Entry) int {
		return cmp.Or(cmp.Compare(b.Operations, a.Operations), bytes.Compare(a.Key, b.Key))
	})
	return list
}

// entries adds up the buckets for each key. It omits the keys without a reliable estimate.
func (d *Detector) entries(kind Kind) (list []Entry) {
	if d == nil {
		return nil
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	seconds, totals := d.advance(), map[ID]counter{}
	for i := range d.buckets {
		best := map[ID]*counter{} // the higher of the two sketches' lower bounds
		for _, s := range [...]sketch{d.buckets[i].byOperations[kind], d.buckets[i].byBytes[kind]} {
			for j := range s {
				if c := &s[j]; best[c.id] == nil || c.samples > best[c.id].samples {
					best[c.id] = c
				}
			}
		}
		for id, c := range best {
			total := *c
			total.add(totals[id].tally)
			totals[id] = total
		}
	}
	for _, t := range totals {
		if t.reliable() {
			list = append(list, Entry{bytes.Clone(t.key), float64(t.operations) / seconds, float64(t.bytes) / seconds})
		}
	}
	return list
}
