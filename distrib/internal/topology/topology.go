// Package topology changes who owns what: nodes join, leave, take each other's place or get another weight, while reads
// and writes go on.
//
//	plan, err := topology.NewPlan(t, changes, down)        // pure: what moves
//	t, err = plan.Commit(t, owner)                         // pure: the first stage
//	next, waiting := topology.Step(t, reports)             // pure: the next one, or for what it waits
//
//	m, err := topology.New(topology.Options{Self: 1, Meta: meta}) // a node's part in it
//	err = m.Adopt(t)                                       // with every new topology
//	view, release := m.View()                              // for each operation
//	m.Run(ctx)                                             // until ctx ends
//
// # Stages
//
// Each stage is an epoch of the topology. The node that owns the change asks all others how far they are, and replaces
// the topology by the next stage's, by compare-and-set, when all are done. So whoever is killed, the change stands where
// it stood: a node goes on with its part when it is back, and another member takes over from an owner that is gone.
//
//	write-both  writes count where W of the old and W of the new owners have them; reads ask the old ones
//	stream      each new owner is given what the old ones hold
//	verify      and compares it with them, until nothing differs
//	switch      reads ask the new owners
//	clean-up    writes go to the new ones only; who has lost a range gives them what he still has of it, and removes it
//
// # Why nothing is lost
//
// An operation keeps to one view of the owners from its begin to its end. A stage ends when every node has its epoch and
// nothing goes on there under an older view. So no write that reached the old owners only is under way when the new ones
// are given what these hold, and no read asks an owner that has begun to remove. A node refuses requests of an epoch
// older than the stage before (Topology.Fence), of nodes that slept meanwhile: with each message a node tells the oldest epoch under which something
// goes on there. Dead members are waited for, unless the
// change takes them out: then nobody takes a request of theirs, and one that is back and hears of it serves no client.
//
// # Reaping
//
// A record of which all is deleted or has expired is a tombstone. It may go when what it has overwritten is nowhere any more: not with an
// owner, in a hint, in an operation or in a message, from where it would come back as a zombie. No time that has passed shows that; the
// same epochs and fences do. In each stage a node first waits until nothing goes on there under an older one.
//
//	mark     each node notes its tombstones
//	share    the owners of each range compare it: all have the tombstones, and none shows a zombie from now on
//	settle   what may have read one from them has ended
//	drain    and its requests are refused; each node is rid of its hints, and of what it does not own
//	confirm  nobody has read a hint since share, who could have put a zombie into another; what was handing them over has ended
//	fence    and its requests are refused; all of this is on the devices
//	remove   each node removes what it had noted, where that has not changed
//
// A round waits for nodes that are down, and is given up when one starts anew, a hint was read, or anything else takes an epoch. Then nothing is
// removed. Whatever carries a record from one node to another must hold a view meanwhile.
package topology

import (
	"fmt"
	"slices"

	"github.com/cambiumdb/cambium/distrib/internal/core"
	"github.com/cambiumdb/cambium/distrib/internal/ring"
)

// ringOf is the ring of members of t.
func ringOf(t *core.Topology, members []core.Member) (*ring.Ring, error) {
	nodes := make([]ring.Node, len(members))
	for i, m := range members {
		nodes[i] = ring.Node{ID: m.ID, Name: m.Name, Zone: m.Zone, Weight: m.Weight}
	}
	r, err := ring.New(ring.Options{Epoch: t.Epoch, Replicas: t.Replicas, VNodes: t.VNodes}, nodes)
	if err != nil {
		return nil, fmt.Errorf("topology of epoch %d: %w", t.Epoch, err)
	}
	return r, nil
}

// ViewOf is where keys lie by a topology.
func ViewOf(t *core.Topology) (*ring.View, error) {
	members := t.Members
	if t.Change != nil && t.Change.Stage == core.StageCleanUp {
		members = t.Change.Next
	}
	r, err := ringOf(t, members)
	if err != nil || t.Change == nil || t.Change.Stage == core.StageCleanUp {
		if err != nil {
			return nil, err
		}
		return ring.Steady(r), nil
	}
	next, err := ringOf(t, t.Change.Next)
	if err != nil {
		return nil, err
	}
	return ring.Joint(t.Epoch, r, next, t.Change.Stage == core.StageSwitch), nil
}

// everybody are all nodes that t knows, each once.
func everybody(t *core.Topology) (all []core.Member) {
	for _, m := range slices.Concat(t.Members, t.Joining) {
		if !slices.ContainsFunc(all, func(o core.Member) bool { return o.ID == m.ID }) {
			all = append(all, m)
		}
	}
	return all
}

// participants are the nodes that a change waits for: members before and after it, without the dead. Reaping waits for all.
func participants(t *core.Topology) (list []core.Member) {
	if t.Change == nil {
		return everybody(t)
	}
	for _, m := range everybody(t) {
		if in(t.Members, m.ID) || in(t.Change.Next, m.ID) {
			if !slices.Contains(t.Change.Dead, m.ID) {
				list = append(list, m)
			}
		}
	}
	return list
}

func in(list []core.Member, id uint64) bool {
	return slices.ContainsFunc(list, func(m core.Member) bool { return m.ID == id })
}

// nameOf is a node's for people.
func nameOf(t *core.Topology, id uint64) string {
	for _, m := range everybody(t) {
		if m.ID == id {
			return m.Name
		}
	}
	return fmt.Sprintf("node %d", id)
}
