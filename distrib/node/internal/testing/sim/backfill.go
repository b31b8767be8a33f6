package sim

import (
	"slices"
	"time"
)

// maybeCrashInBackfill is called just before and just after the store commits a backfill. If the
// node crashes, the call does not return. The later repairs could hide an inconsistent disk, so it
// is checked at once.
func (n *node) maybeCrashInBackfill() {
	w, p := n.w, n.process
	// Only a task can stop in the middle of a call.
	if p == nil || p.current == nil || w.healing || !slices.Contains(w.faultKinds, crash) {
		return
	}
	damaged := p.Repairer.StorageHealth().Damaged
	if !damaged && n.corruption == nil {
		n.checkVersions() // readers see this state even without a crash
	}
	if !w.chance(100) {
		return
	}
	w.trace("crash in a backfill", n.id, 0)
	w.stats.Faults[crash]++
	p.dead = true
	w.after(0, func() {
		if n.running != p {
			return
		}
		w.crashNode(n, w.rng.IntN(n.store.Unsynced()+1), w.between(50*time.Millisecond, w.maxFaultTime))
		if !damaged && n.corruption == nil {
			n.checkDisk()
		}
	})
	panic(errKilled)
}
