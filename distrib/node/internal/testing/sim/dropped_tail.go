package sim

import (
	"slices"
	"time"

	"github.com/cambiumdb/cambium/distrib/internal/model/core"
)

// hasDamagedTails reports whether a seed's faults include damagedTail.
func hasDamagedTails(seed uint64) bool { return seed%7 < 2 }

// damageTail crashes n and destroys the writes of its last fsync. Some other nodes lose power too.
// Their last writes may be torn, which loses nothing but looks the same.
func (w *world) damageTail(n *node, duration time.Duration) {
	w.dropTail(n, w.between(time.Millisecond, duration))
	share := []int{0, 500, 1000}[w.rng.IntN(3)]
	for _, o := range w.presentNodes() {
		if w.canInject(crash, o) && w.chance(share) {
			w.crashNode(o, 0, duration)
			if w.chance(500) {
				o.tearWrite()
			}
		}
	}
}

// dropTail crashes n, and destroys the writes of its last fsync.
func (w *world) dropTail(n *node, duration time.Duration) {
	p, before := n.running, n.store
	n.kill(0)
	damaged := before.DropLastSync()
	w.history.recordLosses(n, diskLoss, n.store, damaged)
	n.store = damaged
	n.checkCrash(p, before)
	n.suffer(lostTail)
	if n.hasGarbledData() { // the tail may have overwritten an undecodable entry
		n.suffer(corrupted)
	}
	w.afterHold(duration, n.start)
}

// canDropTail reports whether the cluster must recover if n drops a tail.
func (w *world) canDropTail(n *node) bool { return !w.loadEnded && w.toleratesLostTail(n) }

func (w *world) toleratesLostTail(n *node) bool {
	mayUncoverGarbage := slices.ContainsFunc(n.garbled, func(storeKey []byte) bool { return !isDerived(storeKey) })
	return w.canHarm(n, lostTail) && (!mayUncoverGarbage || w.canHarm(n, corrupted))
}

// maybeDamageTail is called after an fsync of replicated writes. It sometimes damages them just
// after the node has acknowledged them, when they matter most.
func (p *process) maybeDamageTail() {
	w := p.w
	if w.sync == core.SyncNow && slices.Contains(w.faultKinds, damagedTail) && w.chance(20) {
		p.after(w.between(0, 2*w.maxDelay), func() { w.injectUnlessHealing(damagedTail, p.n) })
	}
}

func (s store) HasDroppedTail() (bool, error) { return s.DroppedTail, nil }

func (s store) ClearDroppedTail() error {
	return s.write(true, func() error {
		s.DroppedTail = false
		return nil
	})
}
