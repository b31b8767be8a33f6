package topology

import (
	"cmp"
	"fmt"
	"slices"
	"sync"

	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
	"github.com/cambiumdb/cambium/distrib/node/internal/upkeep/antientropy"
)

// Placements caches the rings of recent topologies. A ring of 1,000 nodes takes a fraction of a
// second to build, and most epochs do not change it. The zero value is ready to use. A Placements
// is safe for concurrent use, and several nodes in one process may share it.
type Placements struct {
	mu     sync.Mutex   // guards recent
	recent []*placement // newest first
}

// maxPlacements is the number of topologies that a Placements remembers.
const maxPlacements = 4

// placement is a topology with the values that are derived from it. It is immutable.
type placement struct {
	topology *core.Topology
	view     *ring.View
	accepts  map[uint64]bool // for each node in the topology, whether its requests are accepted
	serves   map[uint64]bool // nodes that may coordinate operations
	// old is the ring of the members, and next the ring after the change. Without a change, they
	// are the same.
	old, next builtRing
	roles     func() (*roles, error) // computed on first use; nil without a change
}

// builtRing is a ring with the arguments from which it was built.
type builtRing struct {
	*ring.Ring
	options ring.Options
	nodes   []ring.Node
}

// View returns the mapping from keys to owners under t. From the write-both stage through the
// switch stage, the view is joint: it includes both the old and the new owners.
func (c *Placements) View(t *core.Topology) (*ring.View, error) {
	p, err := c.get(t)
	if err != nil {
		return nil, err
	}
	return p.view, nil
}

// ViewOf is like Placements.View without a cache.
func ViewOf(t *core.Topology) (*ring.View, error) { return new(Placements).View(t) }

func (c *Placements) get(t *core.Topology) (p *placement, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if i := slices.IndexFunc(c.recent, func(p *placement) bool { return p.topology == t }); i >= 0 {
		return c.recent[i], nil
	}
	p = &placement{topology: t}
	if p.old, err = c.ring(t, t.Members, t.Replicas); err != nil {
		return nil, err
	}
	p.next = p.old
	if t.Change != nil {
		if p.next, err = c.ring(t, t.Change.Next, cmp.Or(t.Change.Replicas, t.Replicas)); err != nil {
			return nil, err
		}
	}
	c.setViewAndRoles(p)
	p.setMembership()
	c.recent = slices.Insert(c.recent[:min(len(c.recent), maxPlacements-1)], 0, p)
	return p, nil
}

// ring returns the ring of some members of t. The caller must hold c.mu.
func (c *Placements) ring(t *core.Topology, members []core.Member, replicas int) (r builtRing, err error) {
	r = builtRing{options: ring.Options{Replicas: replicas, VNodes: t.VNodes}, nodes: make([]ring.Node, len(members))}
	for i, m := range members {
		r.nodes[i] = ring.Node{ID: m.ID, Name: m.Name, Zone: m.Zone, Weight: m.Weight}
	}
	for _, p := range c.recent {
		for _, built := range []builtRing{p.next, p.old} {
			if built.options == r.options && slices.Equal(built.nodes, r.nodes) {
				return built, nil
			}
		}
	}
	if r.Ring, err = ring.New(r.options, r.nodes); err != nil {
		return r, fmt.Errorf("build ring for epoch %d: %w", t.Epoch, err)
	}
	return r, nil
}

// setViewAndRoles sets p.view and p.roles. It reuses the values from an earlier epoch of the same
// change if they still apply. The caller must hold c.mu.
func (c *Placements) setViewAndRoles(p *placement) {
	t, old, next := p.topology, p.old.Ring, p.next.Ring
	p.view = ring.Steady(next)
	if change := t.Change; change != nil {
		joint := change.Stage != core.StageCleanUp
		if joint {
			p.view = ring.Joint(t.Epoch, old, next, readsSwitched(change))
		}
		p.roles = sync.OnceValues(func() (*roles, error) { return computeRoles(old, next, change) })
		for _, o := range c.recent {
			earlier := o.topology.Change
			if earlier == nil || earlier.ID != change.ID || o.old.Ring != old || o.next.Ring != next {
				continue
			}
			p.roles = o.roles
			if joint && earlier.Stage != core.StageCleanUp && readsSwitched(earlier) == readsSwitched(change) {
				p.view = o.view
			}
		}
	}
	p.view = p.view.WithEpoch(t.Epoch).WithFloor(t.Reaping.Floor)
}

func (p *placement) setMembership() {
	t := p.topology
	p.accepts, p.serves = map[uint64]bool{}, map[uint64]bool{}
	for _, m := range allNodes(t) {
		p.accepts[m.ID] = t.Change == nil || !slices.Contains(t.Change.Dead, m.ID)
	}
	for _, m := range participants(t) {
		p.serves[m.ID] = true
	}
}

// roles describes how a change involves each node. The maps are keyed by node ID.
type roles struct {
	incoming  map[uint64][]antientropy.SharedRange // the ranges that the node gains, with their old owners
	sources   map[uint64]bool                      // the node is an old owner of a range that moves
	displaced map[uint64]bool                      // the node stops being an owner or a fallback of some range
}

func computeRoles(old, next *ring.Ring, c *core.Change) (*roles, error) {
	moves := ring.Moves(old, next)
	gains, err := computeGains(moves, c)
	if err != nil {
		return nil, err
	}
	r := &roles{incoming: map[uint64][]antientropy.SharedRange{}, sources: map[uint64]bool{}, displaced: map[uint64]bool{}}
	for _, g := range gains {
		for chunk := range g.Chunks() { // a cluster of one node has a single range
			r.incoming[g.To] = append(r.incoming[g.To], antientropy.SharedRange{Span: chunk, Nodes: g.From})
		}
	}
	for _, m := range moves {
		for _, id := range m.From {
			r.sources[id] = true
		}
		for _, id := range m.Lose {
			r.displaced[id] = true
		}
	}
	for _, id := range ring.Displaced(old, next) {
		r.displaced[id] = true
	}
	return r, nil
}

// required reports whether the current stage of c must wait for a node even while it is down.
func (r *roles) required(c *core.Change, node uint64) bool {
	switch {
	case c.Forced:
		return true
	case c.Stage == core.StageStream, c.Stage == core.StageVerify:
		return len(r.incoming[node]) > 0
	case c.Stage == core.StageSwitch:
		return c.Fenced && r.sources[node]
	}
	return c.Fenced && r.displaced[node]
}

// canReap reports whether reaping can remove keys with the given token without the skipped nodes.
func (p *placement) canReap(token ring.Token, skipped []uint64) bool {
	return len(skipped) == 0 || !containsAny(p.old.Holders(token), skipped)
}

// canReapAny reports whether canReap is true for any token.
func (p *placement) canReapAny(skipped []uint64) bool {
	for r := range p.old.Ranges() {
		if p.canReap(r.Last, skipped) {
			return true
		}
	}
	return false
}

func containsAny(list, ids []uint64) bool {
	return slices.ContainsFunc(list, func(id uint64) bool { return slices.Contains(ids, id) })
}
