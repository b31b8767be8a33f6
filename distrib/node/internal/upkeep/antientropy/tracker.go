package antientropy

import (
	"sync"
	"time"

	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
)

// InFlightWindow is how long a sender allows for its writes to arrive after it marks their slot
// dirty. The receiver is responsible for marking a write that arrives later.
const InFlightWindow = time.Second

// RepairTracker records when each peer last repaired each part of this node's data.
//
// A coordinator that does not learn the outcome of a write marks the key dirty and repairs it
// later. If this node applies the write only after that repair, the repair misses it, and no other
// node knows that the replicas differ. This node must then mark the key dirty itself.
//
// The zero value is ready to use. A RepairTracker is safe for concurrent use.
type RepairTracker struct {
	mu   sync.Mutex // guards last
	last map[uint64]*repairTimes
}

// repairTimes holds the time of one peer's latest repair, overall and for each bucket of the ring.
type repairTimes struct {
	latest  core.NodeTime
	buckets [1 << bucketBits]core.NodeTime
}

// bucketBits divides the ring into 2^bucketBits buckets. With a single time per peer, the repair of
// one slot would make an overloaded node mark all of its slow writes dirty, and repairing those
// would add to the load.
const bucketBits = 8

func bucketOf(token uint64) int { return int(token >> (64 - bucketBits)) }

// RecordRepair records that node from requested hashes for a token range, at time sent on its own
// clock. The bounds are inclusive and are the high 64 bits of tokens.
func (c *RepairTracker) RecordRepair(from uint64, sent core.NodeTime, first, last uint64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.last == nil {
		c.last = map[uint64]*repairTimes{}
	}
	times := c.last[from]
	if times == nil {
		times = &repairTimes{}
		c.last[from] = times
	}
	times.latest = later(times.latest, sent)
	for i := bucketOf(first); i <= bucketOf(last); i++ {
		times.buckets[i] = later(times.buckets[i], sent)
	}
}

func later(a, b core.NodeTime) core.NodeTime {
	if a.Before(b) {
		return b
	}
	return a
}

// MayHaveMissed reports whether node from may have finished repairing key without seeing a write
// that it sent at time sent. Call it after the write has been applied.
func (c *RepairTracker) MayHaveMissed(from uint64, sent core.NodeTime, key []byte) bool {
	sent.Uptime += InFlightWindow
	c.mu.Lock()
	defer c.mu.Unlock()
	times := c.last[from]
	return times != nil && !times.latest.Before(sent) && !times.buckets[bucketOf(ring.TokenOf(key).Hi)].Before(sent)
}

// RepairedSince reports whether MayHaveMissed could be true for any key.
func (c *RepairTracker) RepairedSince(from uint64, sent core.NodeTime) bool {
	sent.Uptime += InFlightWindow
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.last[from] != nil && !c.last[from].latest.Before(sent)
}
