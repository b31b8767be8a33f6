package sim

import (
	"bytes"
	"errors"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/register"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
	"github.com/cambiumdb/cambium/distrib/internal/model/storetest"
	"github.com/cambiumdb/cambium/distrib/internal/model/vclock"
	"github.com/cambiumdb/cambium/distrib/node/internal/frontend/service"
)

// This file links the dots in the cluster to the clients' writes, and checks that the link is one
// to one. The cluster does not know the ID of an eventual write, so the simulator learns its dot
// from its ticket, or from its value; see values.go. The dot of a linearizable write comes from a
// record, or from the acceptors once a response shows that the write was decided.

// versionOf returns the version in a ticket.
func versionOf(ticket []byte) distrib.Sibling { return must(service.ParseTicket(ticket)).Version }

// newStore returns an empty store for the node, whose changes the history observes.
func (n *node) newStore() *storetest.Mem {
	s := storetest.NewMem()
	if n.w.large == nil {
		s.OnChange = func(key, old, value []byte) {
			switch {
			case n.w.unobserved:
			case value == nil:
				n.w.history.onDelete(n, key, old)
			default:
				n.w.history.onStore(n, key, value)
			}
		}
	}
	return s
}

// onReserved is called when a node issues a ticket for x, which the client may never use.
func (k *keyHistory) onReserved(w *world, x *operation, v distrib.Sibling) {
	w.trace("reserved", 0, 0, k.key, shortOp(x.Op), v.Dot, v.Past)
	if other := k.byDot[v.Dot]; other != nil {
		w.history.violation(w, "%q: dot %s was issued to write %s and again to write %s", k.key, v.Dot, shortOp(other.Op), shortOp(x.Op))
	}
	k.byDot[v.Dot] = k.writes[x.Op]
}

// onMerge is called when a node sends a record to a replica. The replica does not store a version
// that it has already overwritten, but it still acknowledges it.
func (h *history) onMerge(w *world, key []byte, record core.Record) {
	if w.large == nil && !w.unobserved && !isReusedKey(key) && !core.IsSlot(key) {
		for _, v := range record {
			h.of(string(key)).identify(w, v)
		}
	}
}

// onStore is called when node n stores an entry.
func (h *history) onStore(n *node, storeKey, value []byte) {
	prefix := core.DataPrefix()
	isRegister := bytes.HasPrefix(storeKey, core.RegisterPrefix())
	switch {
	case isRegister:
		prefix = core.RegisterPrefix()
	case storeKey[0] == byte(core.SpaceHint):
		prefix = storeKey[:min(len(storeKey), len(core.HintPrefix(0)))]
	}
	if !bytes.HasPrefix(storeKey, prefix) {
		return
	}
	_, key, isHead, err := core.ParseKey(prefix, storeKey)
	if err != nil || !isHead {
		return
	}
	if core.IsSlot(key) {
		n.w.onSlotStored(key)
		return
	}
	if isReusedKey(key) {
		n.w.reuse.onStore(n, key)
		return
	}
	k := h.of(string(key))
	head := core.Head{Register: value}
	if !isRegister {
		head = must(core.DecodeHead(value))
	}
	record := head.Record
	if len(head.Register) > 0 {
		s := must(register.DecodeState(head.Register))
		s.Value.Record = append(s.Value.Record, record...) // an inline register omits its record
		n.w.trace("register", n.id, s.Value.Version, k.key, s.Promised, s.Accepted, recordString(s.Value.Record))
		if intent := s.Value.Intent; intent != nil {
			n.w.trace("intent", n.id, intent.SlotVersion, k.key, shortOp(intent.Attempt))
			n.w.checkFinalized()
		}
		k.onAccepted(s)
	}
	if isRegister {
		return
	}
	h.checkNoZombies(n, key, record)
	k.checkTypes(n.w, record)
	stored := storedRecord{record: record}
	for _, v := range record {
		x := k.identify(n.w, v)
		k.markApplied(n.w, x, v.Dot)
		if x != nil {
			x.past = v.Past
			stored.written++
		}
	}
	k.stored = append(k.stored, stored)
	k.onCopy(n, record)
}

// onAccepted is called when an acceptor stores its state. A round can replace a write at once, so
// that only the history shows it. Within that round, each version takes one dot.
func (k *keyHistory) onAccepted(s register.State) {
	v := &s.Value
	for _, e := range v.History {
		if _, known := k.proposed[e]; !known && e.Version != 0 {
			k.proposed[e] = vclock.Dot{ActorEpoch: v.ActorEpoch, Counter: v.LastCounter - (v.Version - e.Version)}
			k.inheritExpiredPast(e, v.Record)
		}
	}
	for _, version := range v.Record {
		if x := k.writes[version.Op]; x != nil {
			x.proposedPast = x.proposedPast.Union(version.Past)
		}
	}
	if s.Accepted.Compare(k.highest.Accepted) > 0 {
		k.highest = s
	}
}

// inheritExpiredPast finds the past of a write that has expired in the round that proposed it. Only
// the tombstone of the expiry, which has the next dot, shows that past.
func (k *keyHistory) inheritExpiredPast(e register.HistoryEntry, proposal core.Record) {
	x, next := k.writes[e.Op], k.proposed[e]
	next.Counter++
	for _, v := range proposal {
		if x != nil && x.TTL > 0 && v.Value.Deleted && v.Op == (distrib.OpID{}) && v.Dot == next {
			x.proposedPast = x.proposedPast.Union(v.Past)
		}
	}
}

// onDecided identifies the linearizable writes that a response has shown to be decided: those in
// its context, and the write op. The value with the highest ballot descends from all of them.
func (k *keyHistory) onDecided(w *world, context vclock.Clock, op distrib.OpID) {
	for _, e := range k.highest.Value.History {
		if dot := k.proposed[e]; e.Version != 0 && (e.Op == op || context.Contains(dot)) {
			k.markApplied(w, k.identify(w, distrib.Sibling{Dot: dot, Op: e.Op}), dot)
		}
	}
}

// identify returns the write that created v, and checks that its dot identifies no other. It
// returns nil for the tombstone with which a register replaced an expired value.
func (k *keyHistory) identify(w *world, v distrib.Sibling) *write {
	op, x := writerOf(v), k.byDot[v.Dot]
	switch {
	case x == nil && op == distrib.OpID{} && v.Dot.Node == 0:
	case x == nil && k.writes[op] == nil:
		w.history.violation(w, "%q: no client has written the version %s", k.key, recordString{v})
	case x == nil:
		x = k.writes[op]
		k.byDot[v.Dot] = x
		if x.oneCall {
			x.dot = v.Dot
		}
	case op != distrib.OpID{} && op != x.Op:
		w.history.violation(w, "%q: dot %s identifies both write %s and write %s", k.key, v.Dot, shortOp(x.Op), shortOp(op))
	}
	return x
}

// writerOf returns the ID of the write that created v, or zero if v does not show it.
func writerOf(v distrib.Sibling) distrib.OpID {
	if v.Dot.Node != 0 && len(v.Value.Data) >= opBytes {
		return opOf(v.Value.Data)
	}
	return v.Op
}

// markApplied records that x has taken effect with the given dot. x may be nil.
func (k *keyHistory) markApplied(w *world, x *write, dot vclock.Dot) {
	switch {
	case x == nil:
	case !x.applied:
		w.trace("new version", 0, 0, k.key, shortOp(x.Op), dot)
		x.dot, x.applied, k.applied = dot, true, append(k.applied, x)
	case x.dot != dot && !x.duplicated:
		x.duplicated = true
		w.history.violation(w, "%q: write %s was applied twice, as %s and as %s", k.key, shortOp(x.Op), x.dot, dot)
	}
}

// coveredBy returns the applied writes that a context includes. It may also include reservations
// that were never stored.
func (k *keyHistory) coveredBy(context vclock.Clock) (ops []distrib.OpID) {
	for _, x := range k.applied {
		if context.Contains(x.dot) {
			ops = append(ops, x.Op)
		}
	}
	return ops
}

// isIn reports whether a record has or has overwritten the version of x.
func (x *write) isIn(record core.Record) bool {
	return x.dot.Counter != 0 && vclock.Covers(record, x.dot)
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
	b, err := decodableStore{disk}.Get(core.HeadKey(prefix, ring.TokenOf(key).Hi, key))
	if errors.Is(err, core.ErrNotFound) {
		return nil
	}
	return must(core.DecodeHead(must(b, err))).Record
}
