package sim

import (
	"slices"
	"strconv"
	"time"
)

// setAddr makes the node listen at addr, and frees its old address.
func (n *node) setAddr(addr string) {
	if n.w.hosts == nil {
		n.w.hosts = map[string]*node{}
	}
	delete(n.w.hosts, n.addr)
	n.addr, n.w.hosts[addr] = addr, n
}

// takeAddr usually returns the address that was freed last, if there is one. Otherwise it returns a
// new address.
func (w *world) takeAddr() string {
	last := len(w.freeAddrs) - 1
	if last < 0 || w.chance(200) {
		return "host" + strconv.FormatUint(w.scheduled, 10)
	}
	w.count("operator", "a node takes a used address")
	addr := w.freeAddrs[last]
	w.freeAddrs = slices.Delete(w.freeAddrs, last, last+1)
	return addr
}

// moveNode restarts a node at another address.
func (w *world) moveNode(n *node, downtime time.Duration) {
	w.crashNode(n, n.store.Unsynced(), downtime)
	old := n.addr
	n.setAddr(w.takeAddr())
	w.freeAddrs = append(w.freeAddrs, old)
}

// knowsAddr reports whether p would dial the current address of a node.
func (p *process) knowsAddr(id uint64) bool {
	if p.w.freeAddrs == nil { // no node has moved
		return true
	}
	addr, _ := p.Peers.AddrOf(id)
	return addr == p.w.nodes[id-1].addr
}

// hasLost reports whether p and q cannot find each other. Both have moved, the metadata store is
// down, and no node that either can reach knows the other's address.
func (p *process) hasLost(q *process) bool {
	knows := func(a, b *process) bool {
		return slices.ContainsFunc(p.w.nodes, func(n *node) bool {
			return (n == a.n || (n.process != nil && a.n.reaches(n) && a.knowsAddr(n.id))) && n.running.knowsAddr(b.n.id)
		})
	}
	return !p.w.meta.available() && p.View() != nil && q.View() != nil && !knows(p, q) && !knows(q, p)
}

// needsNewJoin reports whether p is looking for its cluster, although all nodes in its join list
// have moved. The runbook tells the operator to update that list.
func (p *process) needsNewJoin() bool {
	isPeer := func(addr string) bool {
		return p.w.hosts[addr] != nil && p.w.hosts[addr] != p.n && !p.w.hosts[addr].left
	}
	return p.View() == nil && len(p.join) > 0 && !slices.ContainsFunc(p.join, isPeer)
}
