package sim

import (
	"context"
	"slices"
	"time"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/core"
	"github.com/cambiumdb/cambium/distrib/internal/testing/check"
	"github.com/cambiumdb/cambium/distrib/internal/topology"
)

// reapAfter is very short, so that the reaping protocol alone, and no grace period, prevents
// zombies.
const reapAfter = 100 * time.Millisecond

// reapLoop starts and drives reaping rounds, as Rebalancer.Run does. It starts no new round after
// the load ends.
func (p *process) reapLoop() {
	again := func() { p.after(p.w.between(10*time.Millisecond, 200*time.Millisecond), p.reapLoop) }
	if p.w.healing && !topology.IsReaping(p.w.meta.topology) {
		p.after(time.Second, p.reapLoop)
		return
	}
	// The next call retries on failure.
	p.spawn(func(ctx context.Context) { _ = p.rebalancer.DriveReaping(ctx) }, func() {
		p.refreshStageTask()
		again()
	})
}

// onReap checks a record that a node has reaped. The record must contain only deletes, and no disk
// may have a version that it overwrote.
func (p *process) onReap(key []byte, record core.Record) {
	w, k := p.w, p.w.history.of(string(key))
	w.trace("reaped", p.n.id, 0, string(key), recordString(record))
	w.stats.Reaped++
	for _, v := range record {
		if !v.Value.Deleted {
			w.history.violation(w, "%s: write %s was reaped but is not a delete", key, shortOp(v.Op))
		}
	}
	k.reaped = append(k.reaped, record...)
	if !slices.ContainsFunc(w.owners(key), func(n *node) bool { return !n.accepted(key).Zero() }) {
		k.unpromoted.union(k.closure(opsOf(record)))
	}
	for _, n := range w.nodes {
		if p.isRemoved(n.id) { // the cluster refuses requests from a removed node
			continue
		}
		disk := n.store.Crash(0)
		w.history.checkNoZombies(n, key, must(n.replicaOn(disk).Read(key)))
		for _, target := range w.nodes {
			w.history.checkNoZombies(n, key, must(n.replicaAt(disk, core.HintPrefix(target.id)).Read(key)))
		}
	}
}

// checkNoZombies checks that no version in a record that node n stores or receives was overwritten
// by a reaped tombstone.
func (h *history) checkNoZombies(n *node, key []byte, record core.Record) {
	if n.w.modes[string(key)] != eventual {
		return
	}
	for _, gone := range h.of(string(key)).reaped {
		for _, v := range record {
			if gone.Past.Contains(v.Dot) {
				h.violation(n.w, "%s: zombie: %s has write %s, whose tombstone %s was reaped", key, n.name(), shortOp(v.Op), shortOp(gone.Op))
			}
		}
	}
}

// unreaped returns record without the tombstones that any node has reaped. Other nodes may keep
// those until a later round.
func (h *history) unreaped(key []byte, record core.Record) core.Record {
	reaped := opsOf(h.of(string(key)).reaped)
	return slices.DeleteFunc(slices.Clone(record), func(v distrib.Sibling) bool { return slices.Contains(reaped, v.Op) })
}

// excuseReaped makes some writes optional for the linearizability check: those that were reaped, or
// overwritten by a reaped tombstone, before their key had a register.
func (h *history) excuseReaped() {
	for i := range h.steps {
		s := &h.steps[i]
		k := h.of(s.Key)
		if at, ok := k.index[s.Op]; ok && k.unpromoted.has(at) && s.Outcome == check.OK {
			s.Outcome = check.Unknown
		}
	}
}

// covered returns the writes that a read returning ops accounts for: ops, the reaped tombstones,
// and all writes that either had seen.
func (k *keyHistory) covered(ops []distrib.OpID) bitset {
	return k.closure(append(opsOf(k.reaped), ops...))
}
