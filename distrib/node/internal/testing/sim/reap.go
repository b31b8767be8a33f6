package sim

import (
	"fmt"
	"slices"
	"time"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/register"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
	"github.com/cambiumdb/cambium/distrib/internal/model/vclock"
	"github.com/cambiumdb/cambium/distrib/node/internal/local/replica"
)

// reapAfter is very short, so that the reaping protocol alone, and no grace period, prevents
// zombies.
const reapAfter = 100 * time.Millisecond

// onReap checks a record that a node has reaped. No disk may have a version that it overwrote, not
// even in a register, unless that register was dead by the round's floor. The owners remove such a
// register together with the record, one after another. Package check verifies that the record had
// no live value.
func (p *process) onReap(key []byte, record core.Record) {
	w := p.w
	w.trace("reaped", p.n.id, 0, string(key), recordString(record))
	if core.IsSlot(key) {
		w.count("transactions", "slot reaped")
		return
	}
	w.stats.Reaped++
	if w.modes[string(key)] != eventual && !w.healing {
		w.stats.ReapedLinear++
	}
	if len(record) == 0 { // only a register
		return
	}
	w.history.recordReaping(w, string(key), record)
	for _, n := range w.nodes {
		n.checkOldData()
		if !p.View().IsRemoved(n.id) && !n.hasOldData { // the cluster refuses a removed node's requests
			n.checkDiskForZombies(key, p.View().Topology.Reaping.Floor)
		}
	}
}

// checkOldData checks that a node has discarded the old entries that a restored disk or a salvage
// brought back. It does nothing until the node has started and healed, because the node serves none
// of them before.
func (n *node) checkOldData() {
	if p := n.process; n.hasOldData && p != nil && n.corruption == nil && !p.Repairer.StorageHealth().Damaged {
		n.hasOldData = false
		for _, key := range n.w.keys {
			n.checkDiskForZombies(key, p.View().Topology.Reaping.Floor)
		}
	}
}

// checkDiskForZombies checks the durable versions of a key, except in a register that was dead by
// the floor.
func (n *node) checkDiskForZombies(key []byte, floor ring.Floor) {
	disk := n.store.Crash(0)
	versions, value := n.everything(disk, key), registerOn(disk, key).Value
	if since, dead := value.DeadSince(); !dead || since > floor.Time {
		versions = append(versions, value.Record...)
	}
	n.w.history.checkNoZombies(n, key, versions)
}

// registerOn returns the state of a key's register in a store.
func registerOn(disk core.Store, key []byte) register.State {
	return must(replica.New(replica.Options{Store: decodableStore{disk}, Prefix: core.DataPrefix()}).Register(key))
}

// reapEverything lets reaping resume on the healed cluster. The keys that are dead must then
// disappear from every node. The final reads run again afterwards, so that package check sees
// whether a value has come back or a version has decreased.
func (w *world) reapEverything() {
	dead := slices.DeleteFunc(slices.Clone(w.keys), func(key []byte) bool { return !w.isDead(key) })
	if len(dead) == 0 {
		return
	}
	w.reapsAgain, w.settling = true, true
	for end := w.now + 2*time.Minute; w.leftover(dead) != "" && w.now < end; {
		w.run(w.now + 500*time.Millisecond)
	}
	if left := w.leftover(dead); left != "" {
		w.history.violation(w, "a dead key was not reaped: %s", left)
	}
	w.reapsAgain = false
	for _, key := range dead {
		w.repeatReapedWrite(w.history.of(string(key)))
	}
	w.run(w.now + time.Second)
	w.awaitQuiescence()
	w.finalReads()
}

// repeatReapedWrite sends a ticket again whose version a reaped tombstone had overwritten, as a
// very late retry would. It must not bring the version back.
func (w *world) repeatReapedWrite(k *keyHistory) {
	for _, x := range k.applied {
		overwrote := func(gone distrib.Sibling) bool { return gone.Past.Contains(x.dot) }
		if x.ticket == nil || !slices.ContainsFunc(k.reaped, overwrote) {
			continue
		}
		nodes := w.presentNodes()
		if p := nodes[w.rng.IntN(len(nodes))].process; p != nil {
			retry := &attempts{c: w.clients[0], x: x.operation, kind: applyRequest, ended: true}
			retry.execute(p, x.request(applyRequest, true), w.delay(), time.Second, nil)
		}
		return
	}
}

// isDead reports whether the record and the registers of a key are dead by now.
func (w *world) isDead(key []byte) bool {
	since, dead := register.DeadSince(w.mergedRecord(key))
	for _, n := range w.owners(key) {
		s := registerOn(n.store, key)
		t, ok := s.Value.DeadSince()
		since, dead = max(since, t), dead && ok
	}
	return dead && since <= distrib.TimestampOf(startTime.Add(w.now))
}

// leftover describes a record or a register of one of the keys on an owner, or returns "". It
// skips a key that a delayed write with an unknown outcome has brought to life.
func (w *world) leftover(keys [][]byte) string {
	for _, key := range keys {
		if !w.isDead(key) {
			continue
		}
		for _, n := range w.owners(key) {
			h, s := must(n.replica().Get(key)), registerOn(n.store, key)
			if len(h.Record) > 0 || h.HasRegister || !s.Promised.Zero() {
				return fmt.Sprintf("%s: %s has the record %s and has promised %v", key, n.name(), recordString(h.Record), s.Promised)
			}
		}
	}
	return ""
}

// checkNoZombies checks that no version in a record that node n stores was overwritten
// by a reaped tombstone.
func (h *history) checkNoZombies(n *node, key []byte, record core.Record) {
	if n.removedAt != 0 { // the cluster refuses its requests
		return
	}
	for _, gone := range h.of(string(key)).reaped {
		for _, v := range record {
			if gone.Past.Contains(v.Dot) {
				h.violation(n.w, "%s: zombie: %s has %s, whose tombstone %s was reaped", key, n.name(), recordString{v}, gone.Dot)
			}
		}
	}
}

// unreaped returns record without the tombstones that any node has reaped. Other nodes may keep
// those until a later round.
func (h *history) unreaped(key []byte, record core.Record) core.Record {
	reaped := vclock.Dots(h.of(string(key)).reaped)
	return slices.DeleteFunc(slices.Clone(record), func(v distrib.Sibling) bool { return slices.Contains(reaped, v.Dot) })
}
