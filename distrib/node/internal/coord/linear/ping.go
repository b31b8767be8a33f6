package linear

import (
	"time"

	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/register"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
	"github.com/cambiumdb/cambium/internal/testing/mutants"
)

// A slow operation does not show that a peer has failed, because it may be waiting for an fsync or
// behind other operations on its key. A coordinator that waits for a peer therefore pings it. A
// ping needs no disk and waits for no other operation. A peer that leaves several pings in a row
// unanswered is silent (peerstats.Peer.Silent) until it sends any reply. The failure detector needs
// seconds to reach the same conclusion.

// pingInterval returns the time between two pings of node. By default it is 62 ms, and up to four
// times that for a distant or overloaded node.
func (c *Coordinator) pingInterval(node uint64) time.Duration {
	return min(max(c.ReplicaTimeout/32, c.Peers.Get(node).ReadP99()), c.ReplicaTimeout/8)
}

// ping pings node, unless it has replied or has been pinged recently.
func (c *Coordinator) ping(node uint64) {
	if node == c.Self || mutants.Enabled(mutants.SkipPings) || !c.Peers.Get(node).BeginPing(c.Clock.Now(), c.pingInterval(node)) {
		return
	}
	c.Background(func() {
		began := c.Clock.Now()
		c.Work.Add(1)
		request := register.AppendRequest(nil, &register.Request{Kind: register.Ping})
		c.opts.Registers.StartStep(began.Add(c.ReplicaTimeout), node, nil, request, func(_ []byte, err error) {
			defer c.Work.Done()
			c.observeRegisterReply(node, began, err)
			if err == nil {
				c.Peers.Get(node).RecordRead(began, c.Clock.Now())
			}
		})
	})
}

// downMask returns a bitmask of the replicas to avoid. These are the replicas that are marked down,
// and also the silent ones if a quorum remains without them. Silence alone thus never fails an
// operation. downMask pings the silent replicas, so that their recovery is noticed.
func (c *Coordinator) downMask(replicas []ring.Replica) (down uint64) {
	var silent uint64
	for i, s := range replicas {
		switch {
		case c.Liveness(s.Node) == core.Down:
			down |= 1 << i
		case c.Peers.Get(s.Node).Silent():
			silent |= 1 << i
			c.ping(s.Node)
		}
	}
	group := register.Group{Replicas: replicas}
	if silent != 0 && group.Quorum(func(i int) bool { return (down|silent)&(1<<i) == 0 }) {
		return down | silent
	}
	return down
}

// avoidMask is like downMask, but adds the suspect replicas if a quorum remains without them. That
// includes this node if its store is slow. Such a replica should not propose, and a round should
// not depend on it. It still gets requests, because another replica may refuse them.
func (c *Coordinator) avoidMask(group *register.Group) uint64 {
	down := c.downMask(group.Replicas)
	avoid := down
	for i, s := range group.Replicas {
		if c.Liveness(s.Node) == core.Suspect || (s.Node == c.Self && c.opts.Slow != nil && c.opts.Slow()) {
			avoid |= 1 << i
		}
	}
	if avoid != down && group.Quorum(func(i int) bool { return avoid&(1<<i) == 0 }) {
		return avoid
	}
	return down
}

// avoids reports whether node is a replica in avoidMask.
func (c *Coordinator) avoids(group *register.Group, node uint64) bool {
	i := group.Index(node)
	return i >= 0 && c.avoidMask(group)&(1<<i) != 0
}

// shouldAbandon pings node, whose reply is overdue, and reports whether to continue without it.
func (c *Coordinator) shouldAbandon(group *register.Group, node uint64) bool {
	c.ping(node)
	i := group.Index(node)
	if !c.Peers.Get(node).Silent() {
		return false
	}
	down := c.downMask(group.Replicas)
	return i < 0 || (down&(1<<i) != 0 && group.Quorum(func(i int) bool { return down&(1<<i) == 0 }))
}
