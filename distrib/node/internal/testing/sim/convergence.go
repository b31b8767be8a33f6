package sim

import (
	"errors"
	"slices"
	"time"

	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/vclock"
	"github.com/cambiumdb/cambium/distrib/node/internal/testing/check"
)

// injectLastFault ends the load with the fault that is hardest to converge from: a node crashes or
// loses its directory while it is responsible for a key that it does not own. After an earlier
// fault, the next write of the key would hide a missing repair.
func (w *world) injectLastFault() {
	kinds := slices.DeleteFunc(slices.Clone(w.faultKinds), func(f fault) bool { return f != crash && f != wipe })
	if len(kinds) == 0 {
		return
	}
	f, injected := kinds[w.rng.IntN(len(kinds))], false
	injectOn := func(n *node, key []byte) {
		damaged := func(owner *node) bool {
			_, err := owner.data(key)
			return errors.Is(err, core.ErrDamaged)
		}
		owners := w.owners(key)
		if !injected && !slices.Contains(owners, n) && w.canInject(f, n) && !slices.ContainsFunc(owners, damaged) && w.divergentOwner(key) != nil {
			injected = true
			w.inject(f, n)
		}
	}
	w.onMerge = func(from *node, key []byte) { w.after(0, func() { injectOn(from, key) }) }
	for end := w.now + time.Second; !injected && w.now < end; w.run(w.now + 10*time.Millisecond) {
		for _, n := range w.nodes {
			if p := n.process; f == wipe && p != nil && len(p.Hints.Backlogs())+p.Dirty.Count() > 0 {
				injectOn(n, w.keys[w.rng.IntN(len(w.keys))])
			}
		}
	}
	w.onMerge = nil
}

// divergentOwner returns an owner of key whose versions differ from those of the first, or nil.
func (w *world) divergentOwner(key []byte) *node {
	owners := w.owners(key)
	first := vclock.Dots(owners[0].unreaped(key))
	for _, n := range owners[1:] {
		if !slices.Equal(first, vclock.Dots(n.unreaped(key))) {
			return n
		}
	}
	return nil
}

// unreaped returns the node's record of key, without the tombstones that any node has reaped.
func (n *node) unreaped(key []byte) core.Record { return n.w.history.unreaped(key, must(n.data(key))) }

// checkConvergence checks that the owners of each key agree, and that a read at ONE would see each
// acknowledged linearizable write. Neither a manual repair nor the final reads have run.
func (w *world) checkConvergence() {
	for _, key := range w.keys {
		first, other := w.owners(key)[0], w.divergentOwner(key)
		if other != nil {
			w.history.violation(w, "replicas differ although no hint or dirty slot remains: %s: %s has %s, but %s has %s",
				key, first.name(), recordString(first.unreaped(key)), other.name(), recordString(other.unreaped(key)))
		}
		k := w.history.of(string(key))
		for _, x := range k.applied {
			if x.Outcome == check.OK && !x.Eventual && !x.isIn(must(first.data(key))) && !x.isIn(k.reaped) {
				w.history.violation(w, "%q: %s has not learned the acknowledged write %s", key, first.name(), shortOp(x.Op))
			}
		}
	}
}
