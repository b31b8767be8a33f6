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

// healthMasks returns bitmasks of the replicas that are marked down, silent and suspect. This node
// is suspect if its store is slow. healthMasks pings the silent replicas, so that their recovery is
// noticed.
func (c *Coordinator) healthMasks(group *register.Group) (down, silent, suspect uint64) {
	for i, s := range group.Replicas {
		liveness := c.Liveness(s.Node)
		switch {
		case liveness == core.Down:
			down |= 1 << i
		case c.Peers.Get(s.Node).Silent():
			silent |= 1 << i
			c.ping(s.Node)
		}
		if liveness == core.Suspect || (s.Node == c.Self && c.opts.Slow != nil && c.opts.Slow()) {
			suspect |= 1 << i
		}
	}
	return down, silent, suspect
}

func hasQuorumWithout(group *register.Group, mask uint64) bool {
	return group.Quorum(func(i int) bool { return mask&(1<<i) == 0 })
}

// widen returns mask|extra if a quorum remains without those replicas, and otherwise mask.
func widen(group *register.Group, mask, extra uint64) uint64 {
	if extra != 0 && hasQuorumWithout(group, mask|extra) {
		return mask | extra
	}
	return mask
}

// downMask returns a bitmask of the replicas that are presumed down. These are the replicas that
// are marked down, and also the silent ones if a quorum remains without them.
func (c *Coordinator) downMask(group *register.Group) uint64 {
	down, silent, _ := c.healthMasks(group)
	return widen(group, down, silent)
}

// skipMask returns a bitmask of the replicas that the current phase does not wait for. It is like
// downMask, but a quorum must remain. That quorum must not need a suspect replica that has yet to
// answer, because its disk may hang. If a failed call makes a silent replica necessary, the phase
// waits for that replica. A failed call never makes the phase wait for a replica that is marked
// down, so that operations fail quickly during an outage.
func (kp *keyProposer) skipMask() uint64 {
	down, silent, suspect := kp.c.healthMasks(&kp.group)
	if down|silent == 0 {
		return 0
	}
	answered, failed := kp.callMasks()
	suspect &^= answered
	switch {
	case hasQuorumWithout(&kp.group, down|silent|suspect|failed):
		return down | silent
	case hasQuorumWithout(&kp.group, down|suspect):
		return down
	}
	return 0
}

// avoidMask is like downMask, but adds the suspect replicas if a quorum remains without them. Such
// a replica should not propose, and a round should not depend on it. It still gets requests,
// because another replica may refuse them.
func (c *Coordinator) avoidMask(group *register.Group) uint64 {
	down, silent, suspect := c.healthMasks(group)
	return widen(group, widen(group, down, silent), suspect)
}

// needsIncompleteAcceptor reports whether a quorum without the replicas in avoid needs this node,
// although its acceptor may refuse requests for token.
func (c *Coordinator) needsIncompleteAcceptor(group *register.Group, token ring.Token, avoid uint64) bool {
	if avoid == 0 || c.opts.Incomplete == nil {
		return false
	}
	own := group.Index(c.Self)
	return own >= 0 && !hasQuorumWithout(group, avoid|1<<own) && c.opts.Incomplete(token)
}

// avoids reports whether node is a replica in avoidMask.
func (c *Coordinator) avoids(group *register.Group, node uint64) bool {
	i := group.Index(node)
	return i >= 0 && c.avoidMask(group)&(1<<i) != 0
}

// pingAndCheckSilent pings node, whose reply is overdue, and reports whether it is silent.
func (c *Coordinator) pingAndCheckSilent(node uint64) (silent bool) {
	c.ping(node)
	return c.Peers.Get(node).Silent()
}

// canAbandon reports whether an operation can continue without node. That is so if node is not
// a replica, or if it is in mask and a quorum remains without the replicas in mask.
func canAbandon(group *register.Group, node, mask uint64) bool {
	i := group.Index(node)
	return i < 0 || (mask&(1<<i) != 0 && hasQuorumWithout(group, mask))
}
