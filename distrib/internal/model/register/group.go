package register

import (
	"slices"

	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
)

// Group is the set of owners of a key in one topology epoch, as returned by ring.View.Replicas.
type Group struct {
	Epoch    uint64
	Replicas []ring.Replica
	Floor    ring.Floor // of that epoch
}

// Clone returns a copy of g that shares no memory with it.
func (g *Group) Clone() Group {
	return Group{Epoch: g.Epoch, Replicas: slices.Clone(g.Replicas), Floor: g.Floor}
}

// Index returns the index of node in Replicas, or -1 if the node is not an owner.
func (g *Group) Index(node uint64) int {
	return slices.IndexFunc(g.Replicas, func(s ring.Replica) bool { return s.Node == node })
}

// Quorum reports whether the replicas whose index satisfies has form a majority in each of the
// key's configurations. During an owner change there are two, so a quorum intersects every quorum
// from before the change and every quorum from after it.
func (g *Group) Quorum(has func(index int) bool) bool {
	var all, got [2]int
	for i, s := range g.Replicas {
		for config, bit := range [2]ring.ConfigSet{ring.Outgoing, ring.Incoming} {
			if s.Configs&bit == 0 {
				continue
			}
			all[config]++
			if has(i) {
				got[config]++
			}
		}
	}
	for config := range all {
		if all[config] > 0 && got[config] <= all[config]/2 {
			return false
		}
	}
	return all[0]+all[1] > 0
}
