package sim

import (
	"slices"
	"time"

	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/node/internal/local/recovery"
	"github.com/cambiumdb/cambium/distrib/node/internal/local/replica"
)

// This file tracks the faults that have left a node's replica incomplete, which it calls harms. The
// checks use this record to decide which further faults the cluster must tolerate, which keys it
// must serve, and which losses it may report. They do not trust a node's own state, except to learn
// that the node has recovered.

// harm is a set of reasons why a node's replica is incomplete.
type harm uint8

const (
	unbuilt   harm = 1 << iota // the node is new
	tornWrite                  // a power cut has torn a write, which loses nothing
	lostTail                   // the last fsync is gone
	corrupted
	lostStore // the directory was wiped, or replaced with an old copy
	lostNode  // the machine is gone for good

	dataLoss = lostTail | corrupted | lostStore | lostNode
)

// faultRecord holds the harms and the incarnations of one node, as the simulator has observed them.
type faultRecord struct {
	harms   harm
	addedAt time.Duration // before then, the node's name may have meant another node
	// onlyGarbled means that the harms consist of undecodable entries.
	onlyGarbled bool
	// lossAccepted means that a forced recovery has begun since the node lost its store.
	lossAccepted bool

	used      uint64 // the incarnation of the last start that finished
	allocated uint64 // the incarnation in the store, as of the last call of noteIncarnation
	highest   uint64 // the highest value of allocated
	// orderedAt is the time from which an incarnation that is derived from a correct clock exceeds
	// all earlier incarnations of the node.
	orderedAt time.Duration
	lostAt    time.Duration // when the node last lost its store
	isOldCopy bool          // the store is a copy from before a later start
}

// harm returns the harms from which the node has not recovered. It also clears n.harms if the node
// has recovered or has been removed.
func (n *node) harm() harm {
	switch p := n.process; {
	case n.left && !n.w.isListed(n):
		n.harms = 0
	case n.harms != 0 && p != nil && p.Rebuilt() && !n.isDamaged():
		n.harms = 0
	}
	return n.harms
}

// suffer records a harm. The caller must already have stopped the node or damaged its store.
func (n *node) suffer(h harm) {
	n.harms |= h
	n.onlyGarbled = false
	n.w.harmsDone++
	if d := n.w.disaster; d != nil && h&dataLoss != 0 {
		d.onLoss(n)
	}
	n.lossAccepted = n.lossAccepted && h&lostStore == 0
}

// isListed reports whether the latest topology has n as a member or as a joining node.
func (w *world) isListed(n *node) bool {
	return hasNode(w.meta.topology.Members, n) || hasNode(w.meta.topology.Joining, n)
}

func hasNode(list []core.Member, n *node) bool {
	return slices.ContainsFunc(list, func(m core.Member) bool { return m.ID == n.id })
}

// canHarm reports whether the cluster must tolerate h on n without losing a quorum write. The node
// may be in any state, and the others may be down. Only one node at a time loses data. Corruption
// never coincides with a torn write on another node, because the operator would have to accept a
// loss.
func (w *world) canHarm(n *node, h harm) bool {
	t := w.meta.topology
	if w.disaster != nil {
		return w.disaster.canHarm(n, h)
	}
	for _, o := range w.nodes {
		switch other := o.harm(); {
		case o == n:
		case h == tornWrite:
			if other&corrupted != 0 {
				return false
			}
		case other&dataLoss != 0, h == corrupted && other&tornWrite != 0,
			other&unbuilt != 0 && hasNode(t.Members, o),
			o.removedAt != 0 && !o.left && !o.healthy():
			return false
		}
	}
	return h == tornWrite || len(t.Members) >= numOwners
}

// tearWrite makes a node that has just lost power find a torn write at its next start.
func (n *node) tearWrite() {
	if n.w.canHarm(n, tornWrite) {
		n.store.DroppedTail = true
		n.suffer(tornWrite)
	}
}

// replaceDisk stops the node, and gives it another directory.
func (n *node) replaceDisk(d disk, downtime time.Duration) {
	n.w.history.onDiskLoss(n)
	n.w.crashNode(n, n.store.Unsynced(), downtime)
	n.setStore(d.store.Crash(0))
	n.cached = d.cached
	n.isOldCopy = must(replica.LastIncarnation(d.store)) > 0
	n.hasOldData = n.isOldCopy
	n.lostAt = n.w.now
	n.suffer(lostStore)
}

// oldCopies returns the backups that etcd and each other node know to be old. A node could not
// recognize any other backup as old while the peers that know a later incarnation are down.
func (n *node) oldCopies() []disk {
	known := n.knownIncarnation()
	return slices.DeleteFunc(slices.Clone(n.backups), func(d disk) bool { return must(replica.LastIncarnation(d.store)) >= known })
}

// knownIncarnation returns the highest incarnation of n that etcd and all other nodes know of.
func (n *node) knownIncarnation() uint64 { return slices.Min(n.recordedIncarnations()) }

// recordedIncarnations returns the last incarnation of n according to etcd and each other node.
func (n *node) recordedIncarnations() []uint64 {
	recordedIn := func(t *core.Topology) uint64 {
		if t != nil {
			for _, m := range slices.Concat(t.Members, t.Joining) {
				if m.ID == n.id {
					return m.Incarnation
				}
			}
		}
		return 0
	}
	list := []uint64{recordedIn(n.w.meta.topology)}
	for _, o := range n.w.presentNodes() {
		if o != n {
			list = append(list, max(recordedIn(o.cached), must(recovery.PeerIncarnation(o.store, n.id))))
		}
	}
	return list
}

// noteIncarnation records the incarnation in the node's store, and advances orderedAt. A node that
// has lost its store uses the time in seconds as its incarnation, and clocks may differ by two
// seconds. Each later start adds one to the incarnation.
func (n *node) noteIncarnation() {
	stored := must(replica.LastIncarnation(n.store))
	if stored != n.allocated && stored != 0 {
		if n.harms&(unbuilt|corrupted|lostStore) != 0 {
			n.orderedAt = max(n.orderedAt, n.w.now+3*time.Second)
		}
		n.orderedAt += time.Second
	}
	n.allocated, n.highest = stored, max(n.highest, stored)
}

// canOrderLoss reports whether a new store of n must get a higher incarnation than all earlier
// ones. That is so if etcd and all peers know the last incarnation, or if most clocks are correct
// and have passed it.
func (n *node) canOrderLoss() bool {
	n.noteIncarnation()
	return n.highest <= n.knownIncarnation() || (n.w.clocks != arbitraryClocks && n.w.now >= n.orderedAt)
}

// checkStart checks the incarnation and the store of a process that has finished its startup.
func (p *process) checkStart() {
	n, self := p.n, p.Self()
	if self.Incarnation <= n.used {
		p.w.history.violation(p.w, "%s has started incarnation %d after incarnation %d", n.name(), self.Incarnation, n.used)
	}
	// Corruption may have erased the copy. An interrupted start may have recorded that loss.
	isLost := p.Decision.Lost || (p.Decision.Rebuild == recovery.RebuildFromAll && !p.Recovery.State().HasRegisters())
	if n.isOldCopy && (n.harms&corrupted == 0 || !isLost) {
		p.w.history.violation(p.w, "%s has started from an old copy of its store", n.name())
	}
	if self.Name != n.name() || self.ID != n.id {
		p.w.history.violation(p.w, "%s has started as node %d with the name %s", n.name(), self.ID, self.Name)
	}
	// The node's clock may be right, but the node cannot know that. A disaster may leave no peer.
	if p.Decision.Lost && !p.hasMetPeer && p.w.disaster == nil {
		p.w.history.violation(p.w, "%s has started without its store, and without reading another clock", n.name())
	}
	n.used, n.isOldCopy = self.Incarnation, false
	n.noteIncarnation()
	switch seconds := int64(self.Incarnation) - startTime.Unix(); {
	case p.w.clocks == arbitraryClocks:
	case seconds > int64(n.orderedAt/time.Second):
		p.w.history.violation(p.w, "%s has started incarnation %d, which a later store cannot exceed by its time", n.name(), self.Incarnation)
	case (p.Decision.Lost || p.wasEmpty) && !p.hasLoaded && p.w.disaster == nil && seconds < int64(n.lostAt/time.Second)-1:
		p.w.history.violation(p.w, "%s has started incarnation %d without its store, without etcd and without the time", n.name(), self.Incarnation)
	}
}

// moveStoreAside replaces a store that the node has found to be stale.
func (n *node) moveStoreAside() {
	if !n.isOldCopy {
		n.w.history.violation(n.w, "%s has moved its current store aside", n.name())
	}
	n.aside, n.isOldCopy = n.store, false
	n.setStore(n.newStore())
}
