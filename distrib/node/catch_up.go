package node

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"sync/atomic"
	"time"

	"google.golang.org/grpc/status"

	"github.com/cambiumdb/cambium/distrib/internal/base/sched"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/node/internal/monitor/health"
)

// freshClusterState is like clusterState, but asks the metadata store and every node now. A node
// counts as down if and only if it does not answer. unconfirmed reports a failure that may be
// transient: a silent node that is not marked down, or a failed link to a node that has answered.
func (n *Node) freshClusterState(ctx context.Context) (c health.Cluster, unconfirmed bool) {
	load, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	if n.metadataError() == nil { // an update that changes nothing reloads the topology
		_ = n.server.UpdateTopology(load, func(*core.Topology) *core.Topology { return nil }) // the next probe reports a failure
	}
	reports := n.server.SurveyHealth(ctx)
	c = n.clusterState()
	for i := range c.Nodes {
		node := &c.Nodes[i]
		r := reports[node.ID]
		if r.NodeHealth == nil {
			node.SetSilent(cmp.Or(status.Convert(r.Err).Message(), "it has sent no report"))
			unconfirmed = unconfirmed || node.Disputed
			continue
		}
		node.SetAnswered()
		node.Unreachable = r.Unreachable
		node.HintTargets = r.HintTargets
		unconfirmed = unconfirmed || slices.ContainsFunc(r.Unreachable, func(id uint64) bool { return reports[id].NodeHealth != nil })
		if node.ID != n.server.Self().ID { // the node's own details are not shortened
			node.Problems = health.Decode(node.Name, r.Problems)
		}
	}
	return c, unconfirmed
}

// catchUp tracks whether the node has received the writes that it missed before its start.
type catchUp struct {
	asked    atomic.Bool           // a readiness probe has arrived since the last check
	result   atomic.Pointer[error] // nil until a check has been conclusive
	lastWake atomic.Int64          // in Unix nanoseconds
	wake     chan struct{}         // starts a check ahead of its interval
	checked  chan struct{}         // unbuffered; passes the end of a check to a waiting probe
}

// A probe waits up to probeWait for a new check, which is less than Kubernetes' default timeout. At
// most one probe in wakeSpacing does so, because confirmingChecks relies on their interval.
const probeWait, wakeSpacing = 700 * time.Millisecond, 3 * time.Second

// err requests a check, and returns the latest result. It blocks for at most probeWait.
func (c *catchUp) err() error {
	c.asked.Store(true)
	now, last := time.Now().UnixNano(), c.lastWake.Load()
	result := c.result.Load()
	if (result == nil || *result != nil) && time.Duration(now-last).Abs() > wakeSpacing && c.lastWake.CompareAndSwap(last, now) {
		sched.Notify(c.wake)
		select {
		case <-c.checked:
		case <-time.After(probeWait):
		}
	}
	if result = c.result.Load(); result != nil {
		return *result
	}
	return errors.New("the node is starting, is rebuilding or is waiting for other nodes to answer")
}

// confirmingChecks is the number of checks in a row after which an unconfirmed failure counts.
const confirmingChecks = 3

// catchUpMonitor returns the background duty that updates Node.catchUp until the result is final. A
// check calls all nodes, so it runs only on demand.
func (n *Node) catchUpMonitor() func(context.Context) {
	final, failures := false, 0
	return func(ctx context.Context) {
		defer sched.Notify(n.catchUp.checked)
		if final || !n.server.Rebuilt() || !n.catchUp.asked.Swap(false) {
			return
		}
		c, unconfirmed := n.freshClusterState(ctx)
		failures++
		if !unconfirmed {
			failures = 0
		} else if failures < confirmingChecks {
			return
		}
		var err error
		final, err = c.CheckCaughtUp(n.server.Self().ID)
		if !errors.Is(err, health.ErrNoMajority) {
			n.catchUp.result.Store(&err)
		}
	}
}
