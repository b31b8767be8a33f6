package sim

import (
	"bytes"
	"errors"
	"slices"
	"time"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/core"
	"github.com/cambiumdb/cambium/distrib/internal/ring"
	"github.com/cambiumdb/cambium/distrib/internal/testing/check"
	"github.com/cambiumdb/cambium/distrib/internal/testing/storetest"
	"github.com/cambiumdb/cambium/distrib/internal/vclock"
)

// This file verifies the exceptions to the rules that package check enforces. It relies on the
// contents of the nodes' disks, and not on anything that a node reports about itself.

// version is a version of a key that some node has stored.
type version struct {
	distrib.Sibling               // without the bytes of its value
	storedAt        time.Duration // when the first node stored it
	// unaware means that no earlier copy of the same write was known where this one was created.
	unaware bool
}

// newStore returns an empty store for the node, whose changes the history observes.
func (n *node) newStore() *storetest.Mem {
	s := storetest.NewMem()
	if n.w.large == nil {
		s.OnChange = func(key, old, value []byte) { n.w.history.onStore(n, key, old, value) }
	}
	return s
}

// onStore is called when node n changes an entry of its store from old to value. It records each
// version when it is first stored, and checks that no dot identifies two writes.
func (h *history) onStore(n *node, storeKey, old, value []byte) {
	prefix := core.DataPrefix()
	if storeKey[0] == byte(core.SpaceHint) {
		prefix = storeKey[:min(len(storeKey), len(core.HintPrefix(0)))]
	}
	if value == nil || !bytes.HasPrefix(storeKey, prefix) {
		return
	}
	_, key, isHead, err := core.ParseKey(prefix, storeKey)
	if err != nil || !isHead {
		return
	}
	k, record := h.of(string(key)), must(core.DecodeHead(value)).Record
	h.checkNoZombies(n, key, record)
	for _, s := range record {
		if v := k.versions[s.Dot]; v != nil {
			if v.Op != s.Op {
				h.violation(n.w, "%q: dot %s identifies both write %s and write %s", key, s.Dot, shortOp(v.Op), shortOp(s.Op))
			}
			continue
		}
		v := &version{Sibling: s, storedAt: n.w.now, unaware: true}
		k.versions[s.Dot] = v
		n.w.trace("new version", n.id, 0, k.key, recordString{s}, s.Past.Clock, s.Retried)
		if x := k.writes[s.Op]; x != nil {
			place := core.Record{{Past: s.Past}}
			// A retry may follow a batched attempt. A register creates its versions elsewhere.
			if (len(x.copies) > 0 || s.Retried) && old != nil && s.Dot.Node != 0 {
				place = append(place, must(core.DecodeHead(old)).Record...)
			}
			_, state := vclock.FindOp(place, s.Op, 0, false)
			v.unaware = !x.isIn(place) && state != vclock.OpApplied
			x.copies = append(x.copies, v)
		}
	}
}

// isIn reports whether a record has or has overwritten a copy of x. An overwrite has no copy if
// another one replaced it as soon as its dot was reserved. That one then names it.
func (x *write) isIn(record core.Record) bool {
	if len(x.copies) == 0 {
		return slices.ContainsFunc(record, func(s distrib.Sibling) bool { return s.Past.HasOp(x.Op) })
	}
	return slices.ContainsFunc(x.copies, func(v *version) bool { return vclock.Covers(record, v.Dot) })
}

// isForgottenCopy reports whether a response shows the copy of x with the given dot under the one
// exception to the rule that no overwritten value comes back:
//
//  1. Two attempts of x were both stored, each where the other was not known.
//  2. A version that the response covers has overwritten the other copy but not this one. Its
//     history was full, and has evicted x.
//  3. No sibling in the response still remembers x.
func (k *keyHistory) isForgottenCopy(x *write, dot vclock.Dot, siblings []*api.Sibling, context vclock.CausalContext) bool {
	shown := k.versions[dot]
	if shown == nil || slices.ContainsFunc(siblings, func(s *api.Sibling) bool {
		v := k.versions[dotOf(s)]
		return v != nil && v.Past.HasOp(x.Op)
	}) {
		return false
	}
	for _, other := range slices.Concat(x.copies, k.unstoredCopies(x)) {
		if other == shown || !other.unaware || !shown.unaware {
			continue
		}
		for _, v := range k.versions {
			if context.Contains(v.Dot) && v.Past.Contains(other.Dot) && !v.Past.Contains(dot) && hasEvicted(v.Past, other) {
				return true
			}
		}
	}
	return false
}

// unstoredCopies finds evidence of an attempt of x that a register or a batch overwrote before any
// record had it. It returns the versions that remember x but cover none of its stored copies.
// Each has the operation of x, so that its successors can be checked for having evicted that.
func (k *keyHistory) unstoredCopies(x *write) (list []*version) {
	for _, v := range k.versions {
		if v.Past.HasOp(x.Op) && !x.isIn(core.Record{v.Sibling}) {
			list = append(list, &version{Sibling: distrib.Sibling{Dot: v.Dot, Op: x.Op, Since: uint64(x.since)}, unaware: true})
		}
	}
	return list
}

// hasEvicted reports whether a past has evicted the operation of v for lack of room.
func hasEvicted(past vclock.CausalContext, v *version) bool {
	remembered := 0
	for range past.Ops() {
		remembered++
	}
	// The second argument selects the watermark, and a retried operation must have raised both.
	return !past.HasOp(v.Op) && remembered >= vclock.MaxRecentOps && past.MayHaveEvicted(v.Since, !v.Retried)
}

// loss records that a node lost its copy of a write.
type loss struct {
	node *node
	at   time.Duration
	disk bool // with its whole disk, and not in a crash
	// lastOwner means that no other owner had a copy. During a topology change, that is so if
	// either the old or the new owners had none.
	lastOwner bool
	last      bool // no other node had a copy, not even as a hint
}

// onCrash records the writes that node n had on the disk before and has lost in a crash. With a
// sync for each write, that is no excuse.
func (h *history) onCrash(n *node, before *storetest.Mem) {
	if n.w.sync != core.SyncNow {
		h.recordLosses(n, before, n.store, loss{at: n.w.now})
	}
}

// onDiskLoss records that node n lost all writes on its disk at the given time.
func (h *history) onDiskLoss(n *node, at time.Duration) {
	h.recordLosses(n, n.store, storetest.NewMem(), loss{at: at, disk: true})
}

func (h *history) recordLosses(n *node, before, after core.Store, l loss) {
	w := n.w
	l.node = n
	for _, key := range w.keys {
		had, has := n.everything(before, key), n.everything(after, key)
		if slices.Equal(vclock.Dots(had), vclock.Dots(has)) {
			continue
		}
		var anywhere, outgoing, incoming core.Record
		joint := false
		for _, o := range w.nodes {
			if o != n && o.removedAt == 0 && !o.left {
				anywhere = append(anywhere, o.everything(o.store, key)...)
			}
		}
		for _, r := range w.meta.view.Replicas(ring.TokenOf(key)) {
			joint = joint || r.Configs&ring.Incoming != 0
			if r.Node == n.id {
				continue
			}
			record := recordOn(w.nodes[r.Node-1].store, core.DataPrefix(), key)
			if r.Configs&ring.Outgoing != 0 {
				outgoing = append(outgoing, record...)
			}
			if r.Configs&ring.Incoming != 0 {
				incoming = append(incoming, record...)
			}
		}
		for _, x := range h.of(string(key)).writes {
			if x.isIn(had) && !x.isIn(has) {
				l.last, l.lastOwner = !x.isIn(anywhere), !x.isIn(outgoing) || (joint && !x.isIn(incoming))
				x.losses = append(x.losses, l)
			}
		}
	}
}

// everything returns the versions of a key on one of the node's disks, including hints.
func (n *node) everything(disk core.Store, key []byte) core.Record {
	all := recordOn(disk, core.DataPrefix(), key)
	for _, target := range n.w.nodes {
		all = append(all, recordOn(disk, core.HintPrefix(target.id), key)...)
	}
	return all
}

// recordOn returns the record of a key under a prefix of a store, without its large values.
func recordOn(disk core.Store, prefix, key []byte) core.Record {
	b, err := disk.Get(core.HeadKey(prefix, ring.TokenOf(key).Hi, key))
	if errors.Is(err, core.ErrNotFound) {
		return nil
	}
	return must(core.DecodeHead(must(b, err))).Record
}

// heldByRemovedNode reports whether only nodes that are being removed as dead acknowledged x as
// owners.
func (x *write) heldByRemovedNode(w *world) bool {
	return !slices.ContainsFunc(w.nodes, func(n *node) bool { return n.removedAt == 0 && x.acknowledgedBy(n) })
}

// acknowledgedBy reports whether n acknowledged x as an owner.
func (x *write) acknowledgedBy(n *node) bool {
	return slices.ContainsFunc(x.acks, func(a *api.Ack) bool { return a.Node == n.name() && a.FallbackFor == "" })
}

// addExceptions records in the step of an acknowledged eventual write how it was affected by
// losses and by late attempts.
//
// A crash counts only within a second of the acknowledgement. A node that has lost its disk copies
// its data from all other owners before it serves reads, so that loss counts only once they have
// no copy. A node that is removed as dead never gets its copy back.
func (x *write) addExceptions(w *world) {
	disks := 0 // losses that another owner could still make up for
	for _, l := range x.losses {
		if !l.disk && l.at > x.acknowledgedAt()+time.Second {
			continue
		}
		x.AllLost = x.AllLost || l.last
		switch {
		case !x.acknowledgedBy(l.node) && !l.last:
		case l.disk && l.lastOwner:
			x.Lost = append(x.Lost, slices.Repeat([]int64{int64(l.at)}, numOwners)...)
		case !l.disk || l.at == l.node.removedAt:
			x.Lost = append(x.Lost, int64(l.at))
		default:
			disks++
		}
		for ; l.lastOwner && disks > 0; disks-- {
			x.Lost = append(x.Lost, int64(l.at))
		}
	}
	if x.AllLost || len(x.Lost) > 0 {
		w.stats.Lost++
	}
	if x.If == check.Overwrite && x.Retried {
		x.findReplacedLate(w.history.of(x.Key))
		w.stats.ReplacedLate += len(x.ReplacedLate)
	}
}

// findReplacedLate finds the writes that began after the retried overwrite x was acknowledged, and
// that a delayed attempt of x was nevertheless allowed to replace. That attempt must have been
// stored where x was not known. The since of such a write is at most that of x, or at most a second
// later if no majority of the owners had x.
func (x *write) findReplacedLate(k *keyHistory) {
	limit := x.since
	if x.Owners-len(x.Lost) <= numOwners/2 {
		limit = distrib.TimestampOf(time.UnixMilli(x.since.Millis()).Add(time.Second))
	}
	for _, late := range x.copies {
		if late.storedAt <= x.acknowledgedAt() || !late.unaware {
			continue
		}
		for _, z := range k.writes {
			if z.Call > x.Return && z.since <= limit && z.Outcome != check.Failed && z.isIn(core.Record{{Past: late.Past}}) {
				x.ReplacedLate = append(x.ReplacedLate, z.Op)
			}
		}
	}
}
