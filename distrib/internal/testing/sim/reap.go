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

// reapAfter is so short that only the proof keeps what was deleted from coming back.
const reapAfter = 100 * time.Millisecond

// reap has the mover begin rounds of reaping and drive them, as its Run does, until the load ends.
func (p *process) reap() {
	again := func() { p.after(p.w.between(10*time.Millisecond, 200*time.Millisecond), p.reap) }
	if p.w.healing && !topology.IsReaping(p.w.meta.topology) {
		p.after(time.Second, p.reap)
		return
	}
	p.begin(func(ctx context.Context) { _ = p.mover.DriveReaping(ctx) }, func() { // it is tried again
		p.work()
		again()
	})
}

// reaped takes that a node has removed a record: it must be dead, and no disk may hold what it has overwritten.
func (p *process) reaped(key []byte, record core.Record) {
	w, k := p.w, p.w.history.of(string(key))
	w.trace("reaped", p.n.id, 0, string(key), describe(record))
	w.stats.Reaped++
	for _, v := range record {
		if !v.Value.Deleted {
			w.history.violation(w, "%s: write %s was reaped, and is no delete", key, short(v.Op))
		}
	}
	k.reaped = append(k.reaped, record...)
	if !slices.ContainsFunc(w.owners(key), func(n *node) bool { return !n.accepted(key).Zero() }) {
		k.unpromoted.join(k.closure(opsOf(record)))
	}
	for _, n := range w.nodes {
		if p.gone(n.id) { // nobody takes anything from it
			continue
		}
		disk := n.store.Crash(0)
		w.history.zombies(n, key, must(n.replicaOn(disk).Read(key)))
		for _, target := range w.nodes {
			w.history.zombies(n, key, must(n.replicaAt(disk, core.HintPrefix(target.id)).Read(key)))
		}
	}
}

// zombies checks that of what a node holds or is given nothing was overwritten by what is reaped.
func (h *history) zombies(n *node, key []byte, record core.Record) {
	if n.w.uses[string(key)] != eventual {
		return
	}
	for _, gone := range h.of(string(key)).reaped {
		for _, v := range record {
			if gone.Past.Contains(v.Dot) {
				h.violation(n.w, "%s: zombie: %s has write %s, whose tombstone %s is reaped", key, n.name(), short(v.Op), short(gone.Op))
			}
		}
	}
}

// unreaped is a record without the tombstones that some node has reaped: others may hold them until a later round.
func (h *history) unreaped(key []byte, record core.Record) core.Record {
	reaped := opsOf(h.of(string(key)).reaped)
	return slices.DeleteFunc(slices.Clone(record), func(v distrib.Sibling) bool { return slices.Contains(reaped, v.Op) })
}

// excuse has the checker of linearizability not ask for writes that were reaped, or overwritten by such, before their key had a register.
func (h *history) excuse() {
	for i := range h.steps {
		s := &h.steps[i]
		k := h.of(s.Key)
		if at, ok := k.index[s.Op]; ok && k.unpromoted.has(at) && s.Outcome == check.OK {
			s.Outcome = check.Unknown
		}
	}
}

// shown is all that a reader of ops has seen, or need not.
func (k *keyHistory) shown(ops []distrib.OpID) bits {
	return k.closure(append(opsOf(k.reaped), ops...))
}
