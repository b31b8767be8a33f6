package client

import (
	"sync"
	"time"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/flow/readcache"
)

// maxAhead is how far a timestamp may be ahead of the cluster's time. Nodes reject timestamps that
// are further ahead (see package hlc).
const maxAhead = time.Minute

// clusterClock estimates the cluster's current time, which the client sends as the Since timestamp
// of a linearizable write.
//
// It uses two sources: the time that a node reports with the ring and when a session opens, and the
// timestamps of values that the client has read. The second source matters because a node's hybrid
// clock can be ahead of every wall clock after a crash. A node reports only a time that it has
// checked against its peers, so the latest report overrides all earlier ones.
//
// Elapsed time is added only to the reported time. A node advances its hybrid clock to any
// timestamp that a client sends. If the client also advanced the timestamps of values, the nodes
// would stay ahead forever and would drift further with each crash, until they rejected each
// other's timestamps.
type clusterClock struct {
	mu      sync.Mutex        // guards the fields below
	origin  time.Time         // the cluster's time when Client.now was 0; zero if unknown
	maxSeen distrib.Timestamp // the greatest timestamp of any value read
	offset  time.Duration     // the cluster's time minus this machine's wall clock, at the last report
}

// since returns the Since of a write that starts at now, a result of Client.now. A register
// compares it with hybrid clocks, so it is a timestamp that, as far as the client knows, no node
// has assigned yet. Until a node has reported the time, since uses the local clock. A wrong
// Since can make the write fail, but cannot make it apply twice.
func (c *clusterClock) since(now time.Duration) distrib.Timestamp {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.origin.IsZero() {
		return distrib.TimestampOf(time.Now())
	}
	if c.maxSeen > distrib.TimestampOf(c.origin.Add(now+maxAhead)) {
		c.maxSeen = 0 // it comes from a wrong clock, and nodes would reject it
	}
	return max(distrib.TimestampOf(c.origin.Add(now)), c.maxSeen+1)
}

// estimate returns the cluster's time at now, a result of Client.now. Unlike since, it ignores the
// timestamps of values, which can be ahead.
func (c *clusterClock) estimate(now time.Duration) time.Time {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.origin.IsZero() {
		return time.Now()
	}
	return c.origin.Add(now)
}

// observeNodeTime records the time that a node has reported, in Unix milliseconds, unless it is 0.
// The arguments sent and now are the results of Client.now at the request and at the response.
//
// The estimate changes only as far as the report contradicts it. A slow response would otherwise
// set it back, and the client's next write would seem to be older than its previous one.
func (c *clusterClock) observeNodeTime(millis int64, sent, now time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	switch reported := time.UnixMilli(millis); {
	case millis == 0:
		return
	case c.origin.Add(now).Before(reported):
		c.origin = reported.Add(-now)
	case c.origin.Add(sent).After(reported):
		c.origin = reported.Add(-sent)
	}
	c.offset = time.Until(c.origin.Add(now))
}

// expiryMillis returns the cluster's time by which to judge the expiry of a cached value, or
// readcache.UnknownTime. now is a result of Client.now, which stands still while the machine is
// suspended, and wall is the same moment on the wall clock. expiryMillis estimates the time from
// both, and returns the later estimate.
func (c *clusterClock) expiryMillis(now time.Duration, wall time.Time) int64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.origin.IsZero() {
		return readcache.UnknownTime
	}
	return max(c.origin.Add(now).UnixMilli(), wall.Add(c.offset).UnixMilli())
}

// observeSiblings records the timestamps of values that the client has read.
func (c *clusterClock) observeSiblings(values []distrib.Sibling) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for i := range values {
		c.maxSeen = max(c.maxSeen, values[i].Value.Time)
	}
}
