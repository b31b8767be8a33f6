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

// view is the cluster as a node sees it: one topology and what follows from it. It does not change.
type view struct {
	topology *core.Topology
	revision int64 // of the metadata store; 0: another node told it
	keys     *ring.View
	members  map[uint64]core.Member // joining ones too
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
		return nil, fmt.Errorf("ring of epoch %d: %w", t.Epoch, err)
	}
	return v, nil
}

// viewHolder is the last view of a node. What operations hold is the mover's.
type viewHolder struct {
	current atomic.Pointer[view] // nil until the cluster is found
	mu      sync.Mutex           // guards the change of last
}

// update makes v the last view, unless a newer one is.
func (s *viewHolder) update(v *view) {
	s.mu.Lock()
	defer s.mu.Unlock()
	last := s.current.Load()
	if last == nil || last.topology.Epoch < v.topology.Epoch || last.topology.Epoch == v.topology.Epoch && last.revision < v.revision {
		s.current.Store(v)
	}
}

// isRemoved reports whether a node is not of the cluster.
func (v *view) isRemoved(id uint64) bool {
	_, ok := v.members[id]
	return !ok
}

// byName is the node of a name.
func (v *view) byName(name string) (core.Member, bool) {
	for _, m := range v.members {
		if m.Name == name {
			return m, true
		}
	}
	return core.Member{}, false
}

// displayName is a node's for people.
func (v *view) displayName(id uint64) string {
	if m, ok := v.members[id]; ok {
		return m.Name
	}
	return fmt.Sprintf("node %d", id)
}

// others are all nodes but one.
func (v *view) others(id uint64) (list []core.Member) {
	for _, m := range slices.Concat(v.topology.Members, v.topology.Joining) {
		if m.ID != id {
			list = append(list, m)
		}
	}
	return list
}
