package server

import (
	"maps"
	"slices"
	"sync"

	"github.com/cambiumdb/cambium/distrib/internal/model/core"
)

// addressBook holds the addresses that the other nodes of the cluster have reported for themselves
// in Hello calls and replies. The topology has addresses too, but it cannot change without an etcd
// quorum, and that quorum cannot form while the members look for each other at old addresses.
type addressBook struct {
	mu         sync.Mutex         // guards the fields below
	contacts   map[string]contact // by node name
	secondhand []string           // new addresses of third nodes, from the latest replies
	// movedAddrs is the result of moved for movedIn, which is nil after a change of any address.
	movedAddrs []string
	movedIn    *core.Topology
}

// contact is the latest information from one node.
type contact struct {
	addr    string          // may come from a node whose start later fails
	etcd    core.EtcdMember // zero if the node has reported no etcd member
	started core.Member     // the report with the highest incarnation
}

func (b *addressBook) record(m core.Member, etcd core.EtcdMember) {
	b.mu.Lock()
	defer b.mu.Unlock()
	c := b.contacts[m.Name]
	if c.addr != m.Addr {
		c.addr, b.movedIn = m.Addr, nil
	}
	if etcd.PeerURL != "" {
		c.etcd = etcd
	}
	if m.Incarnation > c.started.Incarnation || m.ID > c.started.ID {
		c.started = m
	}
	if b.contacts == nil {
		b.contacts = map[string]contact{}
	}
	b.contacts[m.Name] = c
}

// prune forgets the nodes that are not in v.
func (b *addressBook) prune(v *View) {
	b.mu.Lock()
	defer b.mu.Unlock()
	maps.DeleteFunc(b.contacts, func(name string, _ contact) bool {
		_, ok := v.ByName(name)
		return !ok
	})
}

// moved returns the reported addresses that differ from those in t, sorted.
func (b *addressBook) moved(t *core.Topology) []string {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.movedIn != t {
		b.movedIn, b.movedAddrs = t, nil
		for m := range nodesOf(t) {
			if c, ok := b.contacts[m.Name]; ok && c.addr != m.Addr {
				b.movedAddrs = append(b.movedAddrs, c.addr)
			}
		}
		slices.Sort(b.movedAddrs)
	}
	return slices.Clone(b.movedAddrs)
}

// setSecondhand stores the new addresses that the senders of replies have learned of other nodes.
func (b *addressBook) setSecondhand(replies []*helloReply) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.secondhand = nil
	for _, h := range replies {
		b.secondhand = append(b.secondhand, h.Moved...)
	}
	slices.Sort(b.secondhand)
	b.secondhand = slices.Compact(b.secondhand)
}

// candidates returns the addresses to which nodes of t may have moved.
func (b *addressBook) candidates(t *core.Topology) []string {
	moved := b.moved(t)
	b.mu.Lock()
	defer b.mu.Unlock()
	return append(moved, b.secondhand...)
}

// lastStart returns m as of its latest report, or m itself if it has made none.
func (b *addressBook) lastStart(m core.Member) core.Member {
	b.mu.Lock()
	defer b.mu.Unlock()
	if c := b.contacts[m.Name]; c.started.ID == m.ID {
		return c.started
	}
	return m
}

// LastIncarnation returns the incarnation of the latest start of m that this node knows of. Gossip
// may still carry the state of an earlier one.
func (p *PeerClient) LastIncarnation(m core.Member) uint64 {
	return max(m.Incarnation, p.book.lastStart(m).Incarnation)
}

// AddrOf returns the current gRPC address of a node, which the topology may not have yet.
func (p *PeerClient) AddrOf(id uint64) (addr string, ok bool) {
	m, ok := p.node.View().Members[id]
	if id == p.node.Self().ID {
		return p.node.Self().Addr, ok
	}
	if last := p.book.lastStart(m); last.Incarnation > m.Incarnation {
		return last.Addr, ok
	}
	return m.Addr, ok
}

// EtcdMembers returns the etcd members that the other nodes have reported. It may be called at any
// time.
func (p *PeerClient) EtcdMembers() (list []core.EtcdMember) {
	p.book.mu.Lock()
	defer p.book.mu.Unlock()
	for _, c := range p.book.contacts {
		if c.etcd.PeerURL != "" {
			list = append(list, c.etcd)
		}
	}
	return list
}
