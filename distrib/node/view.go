package node

import (
	"fmt"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/cambiumdb/cambium/distrib/internal/core"
	"github.com/cambiumdb/cambium/distrib/internal/ring"
	"github.com/cambiumdb/cambium/distrib/internal/topology"
)

// view is an immutable snapshot of the cluster: one topology and the data derived from it.
type view struct {
	topology *core.Topology
	revision int64 // metadata store revision, or 0 if the topology did not come from the store
	keys     *ring.View
	members  map[uint64]core.Member // by ID, including joining nodes
}

func newView(t *core.Topology, revision int64) (*view, error) {
	v := &view{topology: t, revision: revision, members: map[uint64]core.Member{}}
	for _, m := range slices.Concat(t.Members, t.Joining) {
		v.members[m.ID] = m
	}
	if c := t.Change; c != nil {
		for _, m := range c.Next {
			v.members[m.ID] = m
		}
	}
	var err error
	if v.keys, err = topology.ViewOf(t); err != nil {
		return nil, fmt.Errorf("build the ring for epoch %d: %w", t.Epoch, err)
	}
	return v, nil
}

// viewHolder holds a node's latest view. Operations pin their key placement through the Rebalancer
// instead.
type viewHolder struct {
	current atomic.Pointer[view] // nil until the cluster is found
	mu      sync.Mutex           // serializes update
}

// update makes v the current view if it is newer.
func (s *viewHolder) update(v *view) {
	s.mu.Lock()
	defer s.mu.Unlock()
	last := s.current.Load()
	if last == nil || last.topology.Epoch < v.topology.Epoch || last.topology.Epoch == v.topology.Epoch && last.revision < v.revision {
		s.current.Store(v)
	}
}

// isRemoved reports whether the node with the given ID is absent from the cluster.
func (v *view) isRemoved(id uint64) bool {
	_, ok := v.members[id]
	return !ok
}

// byName returns the member with the given name.
func (v *view) byName(name string) (core.Member, bool) {
	for _, m := range v.members {
		if m.Name == name {
			return m, true
		}
	}
	return core.Member{}, false
}

// displayName returns a node's name, or "node ID" if the node is unknown.
func (v *view) displayName(id uint64) string {
	if m, ok := v.members[id]; ok {
		return m.Name
	}
	return fmt.Sprintf("node %d", id)
}

// others returns all members and joining nodes except the one with the given ID.
func (v *view) others(id uint64) (list []core.Member) {
	for _, m := range slices.Concat(v.topology.Members, v.topology.Joining) {
		if m.ID != id {
			list = append(list, m)
		}
	}
	return list
}
