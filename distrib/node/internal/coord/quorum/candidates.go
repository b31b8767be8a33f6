package quorum

import (
	"slices"

	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
)

// candidates lists the nodes that can serve a key, in the order in which to try them.
type candidates struct {
	// owners is sorted by sortByLiveness. The first reachable entries are not marked down. The
	// others are skipped unless they answer a probe.
	owners    []ring.Replica
	reachable int
	fallbacks fallbackList
}

// jointCount counts owners in the outgoing (index 0) and incoming (index 1) configurations of a
// key. An owner that belongs to both counts in both.
type jointCount [2]int

func (n *jointCount) add(e ring.ConfigSet) {
	if e&ring.Outgoing != 0 {
		n[0]++
	}
	if e&ring.Incoming != 0 {
		n[1]++
	}
}

// reaches reports whether n is at least need in both configurations.
func (n jointCount) reaches(need jointCount) bool { return n[0] >= need[0] && n[1] >= need[1] }

// shortfall returns by how much n falls short of need in each configuration.
func (n jointCount) shortfall(need jointCount) (outgoing, incoming int) {
	return max(0, need[0]-n[0]), max(0, need[1]-n[1])
}

// ownerCount returns the number of owners in each configuration.
func (k candidates) ownerCount() (n jointCount) {
	for _, s := range k.owners {
		n.add(s.Configs)
	}
	return n
}

// without returns k without the given owners. It reuses k's memory.
func (k candidates) without(nodes []uint64) candidates {
	all, reachable := k.owners, k.reachable
	k.owners, k.reachable = all[:0], 0
	for i, o := range all {
		if slices.Contains(nodes, o.Node) {
			continue
		}
		k.owners = append(k.owners, o)
		if i < reachable {
			k.reachable++
		}
	}
	return k
}

// fallbackList holds the nodes that may substitute for the owners of a token. Most operations need
// none, so the list is computed on first use.
type fallbackList struct {
	c     *Coordinator // nil if list is already computed, or if fallbacks are not allowed
	view  *ring.View
	token ring.Token
	limit int
	list  []uint64
}

// fallbacksPerOwner limits the length of a fallbackList. Trying more nodes rarely helps.
const fallbacksPerOwner = 2

// remaining returns the unused fallbacks, best first.
func (s *fallbackList) remaining() []uint64 {
	if s.c != nil {
		s.list = s.c.findFallbacks(s.view, s.token, s.limit)
		s.c, s.view = nil, nil
	}
	return s.list
}

// take removes and returns the best unused fallback.
func (s *fallbackList) take() (node uint64, ok bool) {
	list := s.remaining()
	if len(list) == 0 {
		return 0, false
	}
	s.list = list[1:]
	return list[0], true
}

// writeCandidates returns the owners of token in both configurations, and fallbacks unless strict
// is set.
func (c *Coordinator) writeCandidates(v *ring.View, token ring.Token, strict bool) candidates {
	k := candidates{owners: v.Replicas(token)}
	k.reachable = c.sortByLiveness(k.owners)
	if !strict {
		k.fallbacks = fallbackList{c: c, view: v, token: token, limit: fallbacksPerOwner * len(k.owners)}
	}
	return k
}

// readCandidates returns the owners of token in the configuration that serves reads, and fallbacks
// unless strict is set.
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

// preferFirstReplica moves the first replica of token to the front of k, unless it is unhealthy or
// slow. It then supplies the value, so each node caches only its share of the values.
//
// An owner keeps reading its own copy if preferLocal is set, or if the value would cross zones.
func (c *Coordinator) preferFirstReplica(k candidates, r *ring.Ring, token ring.Token, preferLocal bool) {
	replicas := r.Replicas(token)
	first := r.Node(replicas[0])
	for _, i := range replicas {
		if n := r.Node(i); n.ID == c.Self && (preferLocal || n.Zone != first.Zone) {
			return
		}
	}
	at := slices.IndexFunc(k.owners[:k.reachable], func(o ring.Replica) bool { return o.Node == first.ID })
	if at <= 0 || c.Liveness(first.ID) != core.Up || c.Congested(first.ID) || c.Peers.IsSlowReader(c.Self, first.ID, k.owners) {
		return
	}
	owner := k.owners[at]
	copy(k.owners[1:], k.owners[:at])
	k.owners[0] = owner
}

// sortByLiveness stably sorts nodes into this order: the local node, up, suspect, down. It returns
// the number of nodes that are not down.
func (c *Coordinator) sortByLiveness(nodes []ring.Replica) (reachable int) {
	var ranks [2 * ring.MaxReplicas]int // cached, because liveness may change during the sort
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

// findFallbacks returns at most enough fallbacks for token, in ring order. It omits nodes that are
// down and puts suspect nodes last.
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
