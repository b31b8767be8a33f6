package sim

import (
	"fmt"
	"slices"
	"time"

	"github.com/cambiumdb/cambium/distrib/internal/base/version"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
	"github.com/cambiumdb/cambium/distrib/node/internal/upkeep/topology"
)

// weight is the weight of each node. It is low so that nodes have few tokens and rings are cheap to
// build.
const weight = ring.MinWeight

// bootstrap creates the initial topology with the given number of members.
func (w *world) bootstrap(members int) {
	t := topology.Bootstrap("c", nil, ring.DefaultReplicas, nil, w.add().member())
	for range members - 1 {
		t = topology.AddNode(t, w.add().member())
	}
	t.Members, t.Joining = append(t.Members, t.Joining...), nil
	t.Namespaces = core.Namespaces{*alwaysLinearizable, *lastWriteWins, *ordered}
	if w.upgrades {
		t.Version = version.Supported().Min
	}
	w.publish(t)
}

func (n *node) member() core.Member {
	m := core.Member{ID: n.id, Name: n.name(), Addr: n.addr, Weight: weight}
	if n.w.requestCost > 0 {
		m.Weight = 1
	}
	if n.w.large != nil {
		m.Weight, m.Zone = 1, fmt.Sprint("zone", n.id%largeZones)
	}
	return m
}

// operatorLoop simulates an operator that changes the membership until the load ends.
func (w *world) operatorLoop() {
	w.after(w.between(50*time.Millisecond, 2*time.Second), func() {
		if w.loadStopped() {
			return
		}
		if !w.meta.down && w.lostMachine() == nil {
			w.plan()
		}
		w.operatorLoop()
	})
}

// plan starts a new node and commits a change. If a change is in progress, plan occasionally aborts
// it instead.
func (w *world) plan() {
	t := w.meta.topology
	if t.Change != nil {
		if next, err := topology.Abort(t, t.Change.ID); err == nil && w.chance(20) {
			w.abort(next)
		}
		return
	}
	if len(t.Members)+len(t.Joining) < w.maxNodes && int(t.NextID) == len(w.nodes)+1 {
		w.add().start() // a later plan makes it a member
	}
	changes, dead := w.randomChanges(t), w.removableDeadNode()
	if dead != nil {
		changes = []topology.Change{{Kind: topology.Leave, Node: dead.name()}}
	}
	p, err := topology.NewPlan(t, changes, func(id uint64) bool { return dead != nil && dead.id == id })
	if err != nil {
		return
	}
	if dead != nil {
		w.giveUp(dead)
	}
	driver := t.Members[w.rng.IntN(len(t.Members))].ID
	next := p.Commit(driver)
	w.stats.Changes++
	if next.Change.Replicas != 0 && next.Change.Replicas != t.Replicas {
		w.stats.ReplicaChanges++
	}
	w.publish(next)
}

// giveUp is called just before the operator commits a change that removes n as dead.
func (w *world) giveUp(n *node) {
	n.removedEpoch, n.removedAt = w.meta.topology.Epoch+1, w.now
	w.stats.Dead++
	w.history.onRemoval(n)
}

// unnoticedRemovals returns the names of the nodes that the operator has removed as dead, if
// neither p nor that node has learned of it. Writes no longer reach such a node, but p still reads
// from it.
func (p *process) unnoticedRemovals() (names []string) {
	for _, n := range p.w.nodes {
		unaware := func(p *process) bool { return p == nil || p.View().Topology.Epoch < n.removedEpoch }
		if n.removedAt != 0 && unaware(p) && unaware(n.process) {
			names = append(names, n.name())
		}
	}
	return names
}

// abort replaces the topology with next, which lacks the change in progress. The nodes that the
// change was removing as dead are members again.
func (w *world) abort(next *core.Topology) {
	for _, id := range w.meta.topology.Change.Dead {
		n := w.nodes[id-1]
		n.removedEpoch, n.removedAt = 0, 0
		w.history.onRemovalAborted(n)
	}
	w.stats.Aborted++
	w.publish(next)
}

// removableDeadNode returns a member that appears to be down and can be removed as dead, or nil.
// Data stored only on that node is lost, so all other members must be healthy and must sync every
// write.
func (w *world) removableDeadNode() *node {
	if w.sync != core.SyncNow || len(w.meta.topology.Members) <= w.meta.topology.Replicas {
		return nil
	}
	var down *node
	for _, m := range w.meta.topology.Members {
		switch n := w.nodes[m.ID-1]; {
		case n.healthy() && !w.cut[n.id][metaID]:
		case down != nil:
			return nil
		default:
			down = n
		}
	}
	return down
}

// randomChanges returns up to three changes of the membership for one plan, and sometimes a change
// of the replication factor.
func (w *world) randomChanges(t *core.Topology) (list []topology.Change) {
	members, joining := slices.Clone(t.Members), slices.Clone(t.Joining)
	one := func(list *[]core.Member) string {
		i := w.rng.IntN(len(*list))
		name := (*list)[i].Name
		*list = slices.Delete(*list, i, i+1)
		return name
	}
	stay := len(members)
	for range 1 + w.rng.IntN(3) {
		switch n := w.rng.IntN(9); {
		case len(members) == 0:
		case len(joining) > 0 && n < 4:
			list = append(list, topology.Change{Kind: topology.Join, Node: one(&joining)})
			stay++
		case len(joining) > 0 && n < 6:
			list = append(list, topology.Change{Kind: topology.Replace, Node: one(&members), Replacement: one(&joining)})
		case stay > t.Replicas && n < 8:
			list = append(list, topology.Change{Kind: topology.Leave, Node: one(&members)})
			stay--
		default:
			list = append(list, topology.Change{Kind: topology.Weight, Node: one(&members), Weight: weight * float64(1+w.rng.IntN(2))})
		}
	}
	if w.chance(300) {
		replicas := numOwners
		if t.Replicas == numOwners && stay > numOwners {
			replicas++
		}
		list = append(list, topology.Change{Kind: topology.Replicas, Replicas: replicas})
	}
	return list
}
