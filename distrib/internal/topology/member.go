package topology

import (
	"slices"

	"github.com/cambiumdb/cambium/distrib/internal/core"
	"github.com/cambiumdb/cambium/distrib/internal/ring"
)

// Bootstrap is the topology of a new cluster of one node.
func Bootstrap(cluster string, secret []byte, replicas int, metadata []string, m core.Member) *core.Topology {
	m.ID = 1
	return &core.Topology{
		ClusterID: cluster, Secret: secret, Epoch: 1, Replicas: replicas, VNodes: ring.DefaultVNodes, NextID: 2,
		Members: []core.Member{m}, MetadataEndpoints: metadata,
	}
}

// AddNode is t with a new node. As long as there are fewer than N members it becomes one at once: it holds what all
// others hold, and no key moves. Else it waits for a plan.
func AddNode(t *core.Topology, m core.Member) *core.Topology {
	next := *t
	m.ID = t.NextID
	next.NextID++
	next.Epoch++
	if len(t.Members) < t.Replicas && t.Change == nil {
		next.Members = append(slices.Clone(t.Members), m)
	} else {
		next.Joining = append(slices.Clone(t.Joining), m)
	}
	return &next
}

// RecordStart is t with what a node that is in it says of itself at its start. Its number, weight and zone stay.
func RecordStart(t *core.Topology, m core.Member) (next *core.Topology, changed bool) {
	n := *t
	n.Members, n.Joining = slices.Clone(t.Members), slices.Clone(t.Joining)
	lists := [][]core.Member{n.Members, n.Joining}
	if t.Change != nil {
		change := *t.Change
		change.Next = slices.Clone(change.Next)
		n.Change, lists = &change, append(lists, change.Next)
	}
	moved := false
	for _, list := range lists {
		for i := range list {
			is := &list[i]
			if is.ID != m.ID {
				continue
			}
			moved = moved || is.Addr != m.Addr || is.HTTP != m.HTTP
			changed = changed || moved || is.Incarnation < m.Incarnation
			is.Addr, is.HTTP, is.Incarnation = m.Addr, m.HTTP, max(is.Incarnation, m.Incarnation)
		}
	}
	if moved {
		n.Epoch++
	}
	return &n, changed
}
