package sim

import (
	"bytes"
	"slices"
	"time"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
	"github.com/cambiumdb/cambium/distrib/internal/model/storetest"
	"github.com/cambiumdb/cambium/distrib/internal/model/vclock"
)

// Overview of lost writes
//
// The simulator decides at the moment of a fault which writes that fault may cost. At any later
// time, a write that a bug has erased would look like one whose last copy the fault took. A
// survivor is a node that has neither left nor been removed as dead.
//
//  1. A loss is excused if a disk was destroyed, or if the operator gave the node up. A crash is
//     excused only under per-second sync, and only until a second after the acknowledgement.
//  2. A write is unprotected once an excused loss leaves no survivor with a durable copy.
//  3. An unprotected write is gone once a fault leaves no survivor with any copy. That may be the
//     same fault, or a later crash that takes an unsynced copy. Only a write that is gone may be
//     missing from the final reads.
//  4. A write is no longer gone once a survivor stores it again, for example from a retry or from a
//     message that was in flight.
//
// A node that is removed as dead may still be running, and its peers learn of the removal late. A
// write is therefore also given up if that node holds it when it is acknowledged, or receives it
// from a hint that is then deleted.

// lossKind is the reason why a node lost a copy.
type lossKind uint8

const (
	crashLoss   lossKind = iota // the copy was not synced
	diskLoss                    // the disk was wiped, restored or damaged
	removalLoss                 // the node was removed as dead
	// spareLoss is a crash that takes an unsynced copy of an unprotected write. It excuses nothing
	// by itself, but the copy can no longer make up for a diskLoss.
	spareLoss
)

// loss records that a node lost its copy of a write.
type loss struct {
	kind lossKind
	node *node
	at   time.Duration
	// lastOwner means that no other owner had a copy. During a topology change, that is so if
	// either the old or the new owners had none.
	lastOwner bool
	last      bool // no survivor had a copy, not even as a hint
}

// remains holds the versions of a key that the other nodes have at the moment of a loss.
type remains struct {
	anywhere, durable  core.Record // on the survivors, including hints
	outgoing, incoming core.Record // on the old and on the new owners
	joint              bool        // a topology change is moving the key
}

func (n *node) isSurvivor() bool { return n.removedAt == 0 && !n.left }

// remainsWithout returns the versions of a key on the nodes other than n.
func (w *world) remainsWithout(n *node, key []byte) *remains {
	r := &remains{}
	for _, o := range w.nodes {
		if o != n && o.isSurvivor() {
			r.anywhere = append(r.anywhere, o.everything(o.store, key)...)
			r.durable = append(r.durable, o.everything(o.store.Crash(0), key)...)
		}
	}
	for _, owner := range w.meta.view.Replicas(ring.TokenOf(key)) {
		r.joint = r.joint || owner.Configs&ring.Incoming != 0
		if owner.Node == n.id {
			continue
		}
		record := recordOn(w.nodes[owner.Node-1].store, core.DataPrefix(), key)
		if owner.Configs&ring.Outgoing != 0 {
			r.outgoing = append(r.outgoing, record...)
		}
		if owner.Configs&ring.Incoming != 0 {
			r.incoming = append(r.incoming, record...)
		}
	}
	return r
}

// onCrash records the writes that node n had on the disk before and has lost in a crash.
func (h *history) onCrash(n *node, before *storetest.Mem) {
	h.recordLosses(n, crashLoss, before, n.store)
}

// onDiskLoss records that node n is about to lose all writes on its disk.
func (h *history) onDiskLoss(n *node) { h.recordLosses(n, diskLoss, n.store, storetest.NewMem()) }

// onRemoval records that the operator gives up the acknowledged writes on the disk of node n.
func (h *history) onRemoval(n *node) { h.recordLosses(n, removalLoss, n.store, storetest.NewMem()) }

// onRemovalAborted withdraws the excuses for the writes that node n still has.
func (h *history) onRemovalAborted(n *node) {
	for _, key := range n.w.keys {
		k, has := h.of(string(key)), n.everything(n.store, key)
		k.onCopy(n, has)
		for _, x := range k.writes {
			if x.isIn(has) {
				x.losses = slices.DeleteFunc(x.losses, func(l loss) bool { return l.node == n && l.kind == removalLoss })
			}
		}
	}
}

// onAcknowledged gives up the copies of a newly acknowledged eventual write on removed nodes.
func (h *history) onAcknowledged(w *world, op *operation) {
	k, key := h.of(op.Key), []byte(op.Key)
	x := k.writes[op.Op]
	for _, n := range w.nodes {
		if n.removedAt != 0 && x.isIn(n.everything(n.store, key)) {
			k.lose(x, n, removalLoss, w.remainsWithout(n, key))
		}
	}
}

// onDelete is called when node n deletes an entry of its store. If that is a hint for a removed
// node, n may have delivered the last copy of a write before it learned of the removal.
func (h *history) onDelete(n *node, storeKey, old []byte) {
	w := n.w
	if storeKey[0] != byte(core.SpaceHint) || old == nil || isGarbled(storeKey, old) || !n.isSurvivor() {
		return
	}
	for _, target := range w.nodes {
		prefix := core.HintPrefix(target.id)
		if target.removedAt == 0 || !bytes.HasPrefix(storeKey, prefix) {
			continue
		}
		if _, key, isHead, err := core.ParseKey(prefix, bytes.Clone(storeKey)); err == nil && isHead {
			hint := must(core.DecodeHead(old)).Record
			w.after(0, func() { h.onHintDelivered(target, key, hint) }) // the store of n is locked until then
		}
	}
}

// onHintDelivered gives up the writes of a deleted hint that only its removed target has.
func (h *history) onHintDelivered(target *node, key []byte, hint core.Record) {
	k, others := h.of(string(key)), target.w.remainsWithout(target, key)
	delivered := recordOn(target.store, core.DataPrefix(), key)
	for _, x := range k.writes {
		if x.isIn(hint) && x.isIn(delivered) && !x.isIn(others.anywhere) {
			x.unprotected = true
			k.updateGone(x, others)
		}
	}
}

// onCopy is called when node n stores a record, as an owner or as a hint.
func (k *keyHistory) onCopy(n *node, record core.Record) {
	if n.isSurvivor() {
		k.gone = slices.DeleteFunc(k.gone, func(x *write) bool { return x.isIn(record) })
	}
}

// recordLosses records the loss of each write that is on the disk before, but not on after.
func (h *history) recordLosses(n *node, kind lossKind, before, after core.Store) {
	h.recordLossesOf(n.w.keys, n, kind, before, after)
}

// recordLossesOf is like recordLosses, for some of the keys.
func (h *history) recordLossesOf(keys [][]byte, n *node, kind lossKind, before, after core.Store) {
	for _, key := range keys {
		had, has := n.everything(before, key), n.everything(after, key)
		if slices.Equal(vclock.Dots(had), vclock.Dots(has)) {
			continue
		}
		k, others := h.of(string(key)), n.w.remainsWithout(n, key)
		for _, x := range k.writes {
			// A removed node gives up a write exactly once, as soon as the write is acknowledged.
			// Until then, the node can lose the write like any other node.
			counts := n.removedAt == 0 || x.isComplete() == (kind == removalLoss)
			if counts && x.isIn(had) && !x.isIn(has) {
				k.lose(x, n, kind, others)
			}
		}
	}
}

// lose carries out steps 1 to 3 of the overview for the copy of x on node n.
func (k *keyHistory) lose(x *write, n *node, kind lossKind, others *remains) {
	w := n.w
	inSyncWindow := w.sync != core.SyncNow && (!x.isComplete() || w.now <= x.acknowledgedAt()+time.Second)
	l := loss{
		kind: kind, node: n, at: w.now, last: !x.isIn(others.anywhere),
		lastOwner: !x.isIn(others.outgoing) || (others.joint && !x.isIn(others.incoming)),
	}
	switch {
	case kind != crashLoss || inSyncWindow:
		x.losses = append(x.losses, l)
		x.unprotected = x.unprotected || !x.isIn(others.durable)
	case x.unprotected:
		l.kind = spareLoss
		x.losses = append(x.losses, l)
	}
	k.updateGone(x, others)
}

func (k *keyHistory) updateGone(x *write, others *remains) {
	if x.unprotected && !x.isIn(others.anywhere) && !slices.Contains(k.gone, x) {
		k.gone = append(k.gone, x)
	}
}

// isComplete reports whether the client has learned the outcome of x, or has given up.
func (x *write) isComplete() bool { return x.Return != 0 }

// acknowledgedBy reports whether n acknowledged x as an owner.
func (x *write) acknowledgedBy(n *node) bool {
	return n.addedAt < x.acknowledgedAt() && slices.ContainsFunc(x.acks, func(a *api.Ack) bool { return a.Node == n.name() && a.FallbackFor == "" })
}

// mayMissTransfer reports whether a new owner may lack x when reads switch to it. That is so if a
// fault has destroyed a copy, or if only removed nodes acknowledged x as owners.
func (x *write) mayMissTransfer(w *world) bool {
	return slices.ContainsFunc(x.losses, func(l loss) bool { return l.kind == crashLoss || l.kind == diskLoss }) ||
		!slices.ContainsFunc(w.nodes, func(n *node) bool { return n.removedAt == 0 && x.acknowledgedBy(n) })
}

// addLosses sets Lost and AllLost in the step of an acknowledged eventual write.
//
// A node that has lost its disk copies its data from all other owners before it serves reads, so
// that loss counts only once they have no copy. A node that is removed as dead never gets its copy
// back.
func (x *write) addLosses(k *keyHistory) {
	x.AllLost = slices.Contains(k.gone, x)
	disks := 0 // losses that another owner could still make up for
	for _, l := range x.losses {
		switch {
		case l.kind == spareLoss, !x.acknowledgedBy(l.node) && !l.last:
		case l.kind != crashLoss && l.lastOwner:
			x.Lost = append(x.Lost, slices.Repeat([]int64{int64(l.at)}, numOwners)...)
		case l.kind != diskLoss:
			x.Lost = append(x.Lost, int64(l.at))
		default:
			disks++
		}
		for ; l.lastOwner && disks > 0; disks-- {
			x.Lost = append(x.Lost, int64(l.at))
		}
	}
}
