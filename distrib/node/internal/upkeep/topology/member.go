package topology

import (
	"slices"

	"github.com/cambiumdb/cambium/distrib/internal/base/version"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
)

// Bootstrap returns the first topology of a new cluster. It numbers the members from 1.
func Bootstrap(cluster string, secret []byte, replicas int, metadata []string, members ...core.Member) *core.Topology {
	t := &core.Topology{
		ClusterID: cluster, Secret: secret, Epoch: 1, Replicas: replicas, VNodes: ring.DefaultVNodes, NextID: 1,
		MetadataEndpoints: metadata, Version: version.Supported().Max,
	}
	for _, m := range members {
		m.ID = t.NextID
		t.NextID++
		t.Members = append(t.Members, m)
	}
	return t
}

// AddNode returns a copy of t that includes the new node m, with a fresh ID. Normally, the node
// waits in Joining until a plan adds it.
//
// The caller sets m.AutoJoin if the cluster may have data. If it is not set, and the cluster has
// fewer than N members and no change in progress, m becomes a member immediately. Every member then
// owns every key, so no key changes owner, and m has nothing to copy. In any other cluster with
// fewer than N members, m commits its own join later; see Rebalancer.AutoJoin.
func AddNode(t *core.Topology, m core.Member) *core.Topology {
	next := *t
	m.ID = t.NextID
	next.NextID++
	next.Epoch++
	isShort := len(t.Members) < t.Replicas
	if isShort && t.Change == nil && !m.AutoJoin {
		next.Members = append(slices.Clone(t.Members), m)
	} else {
		m.AutoJoin = isShort
		next.Joining = append(slices.Clone(t.Joining), m)
	}
	return &next
}

// WillAutoJoin reports whether the node with the given ID is going to become a member without an
// operator's plan, or is doing so.
func WillAutoJoin(t *core.Topology, id uint64) bool {
	return len(t.Members) < t.Replicas && slices.ContainsFunc(t.Joining, func(m core.Member) bool { return m.ID == id && m.AutoJoin })
}

// RecordStart returns a copy of t with the addresses, the incarnation and the certificate that node
// m announces, and reports whether they differ from those in t. The node's ID, weight and zone stay
// the same. The epoch increases only if an address changed.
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
			member := &list[i]
			if member.ID != m.ID {
				continue
			}
			moved = moved || member.Addr != m.Addr || member.HTTP != m.HTTP
			changed = changed || moved || member.Incarnation < m.Incarnation || member.Serial != m.Serial
			member.Serial = m.Serial
			member.Addr, member.HTTP, member.Incarnation = m.Addr, m.HTTP, max(member.Incarnation, m.Incarnation)
		}
	}
	if moved {
		n.Epoch++
	}
	return &n, changed
}
