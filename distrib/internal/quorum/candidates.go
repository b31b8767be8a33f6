package quorum

import (
	"github.com/cambiumdb/cambium/distrib/internal/core"
	"github.com/cambiumdb/cambium/distrib/internal/ring"
)

// candidates are the nodes of a key in the order in which they are asked.
type candidates struct {
	// owners are this node, those that are up, suspects, and those that are down, which are not asked: reachable is how
	// many are not.
	owners    []ring.Replica
	reachable int
	fallbacks fallbackList
}

// jointCount are numbers of owners at the old and at the new end of a key.
type jointCount [2]int

func (n *jointCount) add(e ring.ConfigSet) {
	if e&ring.Outgoing != 0 {
		n[0]++
	}
	if e&ring.Incoming != 0 {
		n[1]++
	}
}

// reaches reports whether there are as many as need says, at both ends.
func (n jointCount) reaches(need jointCount) bool { return n[0] >= need[0] && n[1] >= need[1] }

// shortfall is how many are missing at either end.
func (n jointCount) shortfall(need jointCount) (outgoing, incoming int) {
	return max(0, need[0]-n[0]), max(0, need[1]-n[1])
}

// ownerCount is how many owners there are at each end.
func (k candidates) ownerCount() (n jointCount) {
	for _, s := range k.owners {
		n.add(s.Configs)
	}
	return n
}

// fallbackList are the nodes that may stand in for the owners of a token. They are looked for when the first is needed.
type fallbackList struct {
	c     *Coordinator // who looks for them; nil: they were looked for, or there are none
	view  *ring.View
	token ring.Token
	limit int
	list  []uint64
}

// fallbacksPerOwner is how many there are at most for each owner: more hardly help.
const fallbacksPerOwner = 2

// remaining are those that were not taken yet, the best first.
func (s *fallbackList) remaining() []uint64 {
	if s.c != nil {
		s.list = s.c.findFallbacks(s.view, s.token, s.limit)
		s.c, s.view = nil, nil
	}
	return s.list
}

// take removes the best.
func (s *fallbackList) take() (node uint64, ok bool) {
	list := s.remaining()
	if len(list) == 0 {
		return 0, false
	}
	s.list = list[1:]
	return list[0], true
}

// writeCandidates finds the nodes that a write to a token goes to. Without strict others may stand in.
func (c *Coordinator) writeCandidates(v *ring.View, token ring.Token, strict bool) candidates {
	k := candidates{owners: v.Replicas(token)}
	k.reachable = c.sortByLiveness(k.owners)
	if !strict {
		k.fallbacks = fallbackList{c: c, view: v, token: token, limit: fallbacksPerOwner * len(k.owners)}
	}
	return k
}

// readCandidates finds the nodes that a read of a token asks: one end of it.
func (c *Coordinator) readCandidates(v *ring.View, token ring.Token, strict bool) candidates {
	r := v.ReadRing()
	list := r.Replicas(token)
	k := candidates{owners: make([]ring.Replica, 0, len(list))}
	for _, i := range list {
		k.owners = append(k.owners, ring.Replica{Node: r.Node(i).ID, Configs: ring.Outgoing})
	}
	c.Peers.SortForReads(c.Self, k.owners)
	k.reachable = c.sortByLiveness(k.owners)
	if !strict {
		k.fallbacks = fallbackList{c: c, view: v, token: token, limit: fallbacksPerOwner * len(k.owners)}
	}
	return k
}

// sortByLiveness puts this node first, then those that are up, suspects, and those that are down. It returns how many
// are not.
func (c *Coordinator) sortByLiveness(nodes []ring.Replica) (reachable int) {
	var ranks [2 * ring.MaxReplicas]int // asked once: an opinion may change meanwhile
	for i, s := range nodes {
		rank, pos := int(c.Liveness(s.Node)), i
		if s.Node == c.Self {
			rank = -1
		}
		if rank < int(core.Down) {
			reachable++
		}
		for ; pos > 0 && ranks[pos-1] > rank; pos-- {
			nodes[pos], ranks[pos] = nodes[pos-1], ranks[pos-1]
		}
		nodes[pos], ranks[pos] = s, rank
	}
	return reachable
}

// findFallbacks are the first nodes that stand in for owners of a token and are not down, suspects last.
func (c *Coordinator) findFallbacks(v *ring.View, token ring.Token, enough int) []uint64 {
	var up, suspects []uint64
	for id := range v.Fallbacks(token) {
		switch c.Liveness(id) {
		case core.Up:
			up = append(up, id)
		case core.Suspect:
			suspects = append(suspects, id)
		}
		if len(up) == enough {
			break
		}
	}
	return append(up, suspects...)[:min(enough, len(up)+len(suspects))]
}
