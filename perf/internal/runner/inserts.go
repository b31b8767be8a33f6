package runner

import (
	"sync"
	"sync/atomic"
)

// insertTracker tracks which inserts of a workload have completed. All records below the frontier
// exist. A read of any other record may race with its insert, so either outcome is valid.
type insertTracker struct {
	frontier   atomic.Int64
	mu         sync.Mutex // guards early
	outOfOrder map[int64]bool
}

func newInsertTracker(records int64) *insertTracker {
	n := &insertTracker{outOfOrder: map[int64]bool{}}
	n.frontier.Store(records)
	return n
}

// add records that the insert of a record has completed.
func (n *insertTracker) add(record int64) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.outOfOrder[record] = true
	for at := n.frontier.Load(); n.outOfOrder[at]; at++ {
		delete(n.outOfOrder, at)
		n.frontier.Store(at + 1)
	}
}

// count returns the number of records that exist.
func (n *insertTracker) count() int64 {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.frontier.Load() + int64(len(n.outOfOrder))
}
