package linear

import (
	"sync"

	"github.com/cambiumdb/cambium/distrib"
)

// ackedTimes records, for each node, the latest ballot timestamp to which that node has replied.
// It is input to the safety checks of register.Proposer, not a statistic: it may lag, but must
// never report a timestamp that the node has not seen. The zero value is ready for concurrent use.
type ackedTimes struct {
	mu     sync.Mutex
	latest map[uint64]distrib.Timestamp
}

// record notes that node has replied to a request whose ballot had timestamp t.
func (a *ackedTimes) record(node uint64, t distrib.Timestamp) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.latest == nil {
		a.latest = map[uint64]distrib.Timestamp{}
	}
	a.latest[node] = max(a.latest[node], t)
}

// get returns the latest timestamp recorded for node, or zero.
func (a *ackedTimes) get(node uint64) distrib.Timestamp {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.latest[node]
}
