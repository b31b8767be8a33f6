package antientropy

import (
	"sync"
	"time"

	"github.com/cambiumdb/cambium/distrib/internal/core"
	"github.com/cambiumdb/cambium/distrib/internal/ring"
)

// settled is how long after a node has noted that replicas may differ what it had sent before is on its way at most. What
// comes later is noted by whom it comes to.
const settled = time.Second

// RepairTracker are the last ones that each node has made of what this one holds. A node that has not heard what became of a write notes that
// replicas may differ, and compares them: it does not see what is carried out here only after that. Then this node has to note it,
// since nobody else will. The zero value is ready for use, by many goroutines at once.
type RepairTracker struct {
	mu   sync.Mutex // guards last
	last map[uint64]*compared
}

// compared is when a node has compared last: anything, and each piece of the ring.
type compared struct {
	any    core.NodeTime
	pieces [1 << pieceBits]core.NodeTime
}

// pieceBits is how finely is known what was compared. One slot must not have all writes noted that take long since a node is overloaded: to
// compare them would be one more load.
const pieceBits = 8

func pieceOf(token uint64) int { return int(token >> (64 - pieceBits)) }

// RecordRepair takes that a node asks what this one holds of a range of tokens, by their top halves, to compare it.
func (c *RepairTracker) RecordRepair(by uint64, sent core.NodeTime, first, last uint64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.last == nil {
		c.last = map[uint64]*compared{}
	}
	of := c.last[by]
	if of == nil {
		of = &compared{}
		c.last[by] = of
	}
	of.any = later(of.any, sent)
	for i := pieceOf(first); i <= pieceOf(last); i++ {
		of.pieces[i] = later(of.pieces[i], sent)
	}
}

func later(a, b core.NodeTime) core.NodeTime {
	if a.Before(b) {
		return b
	}
	return a
}

// MayHaveMissed reports whether a node may have compared a key without a write that it had sent and that is done now.
func (c *RepairTracker) MayHaveMissed(by uint64, sent core.NodeTime, key []byte) bool {
	sent.Uptime += settled
	c.mu.Lock()
	defer c.mu.Unlock()
	of := c.last[by]
	return of != nil && !of.any.Before(sent) && !of.pieces[pieceOf(ring.TokenOf(key).Hi)].Before(sent)
}
