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
	// endpointsInterval is the time between two updates of the Redis server's endpoints.
	endpointsInterval = 250 * time.Millisecond
	// maxSilence is the time for which a peer's answer counts. The node probes once per second.
	maxSilence = 2 * time.Second
	// A node is in a minority after minorityChecks consecutive updates without a majority. After a
	// pause of the process, this gives the node time to probe its peers.
	minorityChecks = 3
)

// maintainRedisEndpoints keeps the Redis server's endpoints current until ctx is done.
func (n *Node) maintainRedisEndpoints(ctx context.Context) {
	failedChecks, lastReady := 0, map[uint64]time.Time{}
	for ctx.Err() == nil {
		d, hasMajority := n.redisEndpoints(lastReady)
		wasInMinority := failedChecks >= minorityChecks
		failedChecks++
		if hasMajority {
			failedChecks = 0
		}
		d.InMinority = failedChecks >= minorityChecks
		switch {
		case d.InMinority && !wasInMinority:
			n.cfg.Logger.Warn("node reaches no majority of the cluster; closing Redis connections so that their clients fail over")
		case !d.InMinority && wasInMinority:
			n.cfg.Logger.Info("node reaches a majority again; no longer closing Redis connections")
		}
		n.redis.server.SetEndpoints(d)
		select {
		case <-ctx.Done():
		case <-time.After(endpointsInterval):
		}
	}
}

// redisEndpoints returns the Redis ports that the node knows from gossip, and whether the node
// reaches a majority. Gossip covers all members, but detects simultaneous failures one after
// another. The clock monitor probes a sample of them in parallel.
//
// It records in lastReady when each peer was last without a critical problem. A peer counts as
// healthy until it has had the time to hand over its clients.
func (n *Node) redisEndpoints(lastReady map[uint64]time.Time) (d resp.Endpoints, hasMajority bool) {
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
			if ready, _ := health.Readiness(health.Decode(m.Name, p.State.Problems), true); ready && up {
				lastReady[m.ID] = time.Now()
			}
			healthy := up && time.Since(lastReady[m.ID]) < resp.MaxHandover
			// Unless a majority has answered since, the fault may be this node's.
			failed := !up && s.Time.ReachesMajority(time.Since(p.Since))
			d.Others = append(d.Others, resp.Endpoint{Name: m.Name, Addr: p.State.RESP, Up: !failed, Healthy: healthy})
		}
	}
	return d, 2*down < len(t.Members) && s.Time.ReachesMajority(maxSilence)
}
