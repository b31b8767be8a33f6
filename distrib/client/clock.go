package client

import (
	"sync"
	"time"

	"github.com/cambiumdb/cambium/distrib"
)

// maxClockSkew is the largest tolerated difference between clocks in a cluster. Nodes reject
// timestamps that are further ahead (see package hlc).
const maxClockSkew = time.Minute

// clusterClock estimates the cluster's current time, which the client sends as the Since timestamp
// of a linearizable write.
//
// It uses two sources: the wall clock that each node reports when a session opens, and the
// timestamps of values that the client has read. The second source matters because a node's hybrid
// clock can be ahead of every wall clock, after a crash or after a clock was set wrongly.
//
// Elapsed time is added only to the wall clock readings. A node advances its hybrid clock to any
// timestamp that a client sends. If the client also advanced the timestamps of values, the nodes
// would stay ahead forever and would drift further with each crash, until they rejected each
// other's timestamps.
type clusterClock struct {
	mu       sync.Mutex           // guards the fields below
	nodes    map[string]time.Time // each node's wall clock at the moment when Client.now was 0
	earliest time.Time            // the minimum of nodes
	latest   time.Time            // the maximum of nodes, ignoring those over maxClockSkew past earliest
	maxSeen  distrib.Timestamp    // the greatest timestamp of any value read
}

// now returns a timestamp that, as far as the client knows, no node has assigned yet. The argument
// is the result of Client.now. It returns 0 if no node has reported its clock.
func (c *clusterClock) now(now time.Duration) distrib.Timestamp {
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.nodes) == 0 {
		return 0
	}
	at := distrib.TimestampOf(c.latest.Add(now))
	// Ignore maxSeen if it is too far ahead. It then comes from a faulty clock, and nodes would
	// reject it.
	if c.maxSeen >= at && c.maxSeen <= distrib.TimestampOf(c.earliest.Add(now+maxClockSkew)) {
		return c.maxSeen + 1
	}
	return at
}

// observeNodeTime records that the wall clock of node showed the time at. The argument now is the
// result of Client.now at that moment.
func (c *clusterClock) observeNodeTime(node string, at time.Time, now time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.nodes == nil {
		c.nodes = map[string]time.Time{}
	}
	c.nodes[node] = at.Add(-now)
	c.earliest = c.nodes[node]
	for _, at := range c.nodes {
		if at.Before(c.earliest) {
			c.earliest = at
		}
	}
	c.latest = c.earliest
	for _, at := range c.nodes {
		if at.After(c.latest) && at.Sub(c.earliest) <= maxClockSkew {
			c.latest = at
		}
	}
}

// observeSiblings records the timestamps of values that the client has read.
func (c *clusterClock) observeSiblings(values []distrib.Sibling) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for i := range values {
		c.maxSeen = max(c.maxSeen, values[i].Value.Time)
	}
}
