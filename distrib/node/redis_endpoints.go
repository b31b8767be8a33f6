package node

import (
	"context"
	"slices"
	"time"

	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/node/internal/frontend/resp"
	"github.com/cambiumdb/cambium/distrib/node/internal/monitor/health"
)

const (
	// directoryInterval is the time between two updates of the Redis server's directory.
	directoryInterval = 250 * time.Millisecond
	// maxSilence is the time for which a peer's answer counts. The node probes once per second.
	maxSilence = 2 * time.Second
	// A node is isolated after isolationChecks consecutive updates without a majority. After a
	// pause, that leaves it the time to probe its peers.
	isolationChecks = 3
)

// maintainRedisDirectory keeps the Redis server's directory current until ctx is done.
func (n *Node) maintainRedisDirectory(ctx context.Context) {
	failedChecks := 0
	for ctx.Err() == nil {
		d, hasMajority := n.redisDirectory()
		wasIsolated := failedChecks >= isolationChecks
		failedChecks++
		if hasMajority {
			failedChecks = 0
		}
		d.Isolated = failedChecks >= isolationChecks
		switch {
		case d.Isolated && !wasIsolated:
			n.cfg.Logger.Warn("the node reaches no majority of the cluster; closing Redis connections so that their clients fail over")
		case !d.Isolated && wasIsolated:
			n.cfg.Logger.Info("the node reaches a majority again, and keeps its Redis connections")
		}
		n.redis.server.SetDirectory(d)
		select {
		case <-ctx.Done():
		case <-time.After(directoryInterval):
		}
	}
}

// redisDirectory returns the Redis ports that the node knows from gossip, and whether the node
// reaches a majority. Gossip covers all members, but needs longer for each further one that fails.
// The clock monitor probes a sample of them in parallel.
func (n *Node) redisDirectory() (d resp.Directory, hasMajority bool) {
	s := n.server
	self, t := s.Self().ID, s.View().Topology
	peers := map[uint64]core.Peer{}
	for _, p := range s.Gossip.Members() {
		peers[p.Node] = p
	}
	d.Self = resp.Endpoint{Name: n.cfg.Name, Addr: n.redis.addr, Up: true, Healthy: n.serves()}
	// Each node prefers its successors, which spreads the clients of several failed nodes.
	next := 1 + slices.IndexFunc(t.Members, func(m core.Member) bool { return m.ID == self })
	down := 0
	for _, m := range slices.Concat(t.Members[next:], t.Members[:next]) {
		p, known := peers[m.ID]
		up := m.ID == self || (known && p.Liveness != core.Down)
		if !up {
			down++
		}
		if p.State.RESP != "" {
			ready, _ := health.Readiness(health.Decode(m.Name, p.State.Problems), true)
			d.Others = append(d.Others, resp.Endpoint{Name: m.Name, Addr: p.State.RESP, Up: up, Healthy: up && ready})
		}
	}
	return d, 2*down < len(t.Members) && s.Time.ReachesMajority(maxSilence)
}
