package sim

import (
	"context"
	"slices"
	"time"

	"github.com/cambiumdb/cambium/distrib/internal/model/core"
)

// space is the state of a node's disk. Each value refuses more writes than the one before.
type space uint8

const (
	ampleSpace  space = iota
	lowSpace          // only the headroom for clients is left, so copies and hints are refused
	reserveOnly       // new values are refused too
	noSpace           // another program has taken the reserve, so the store refuses every put
)

// fillDisk takes the free space of a node for some time. The node keeps running.
func (w *world) fillDisk(n *node, duration time.Duration) {
	n.space = max(n.space, space(1+w.rng.IntN(int(noSpace))))
	w.count("full disk", []string{lowSpace: "low space", reserveOnly: "only the reserve", noSpace: "no space"}[n.space])
	w.afterHold(2*duration, func() { n.space = ampleSpace })
}

// keepDiskFull leaves one disk full after all other faults have ended, and may inject a fault into
// one more node. The other nodes must recover and receive their hints meanwhile.
func (w *world) keepDiskFull() {
	full := w.victim()
	// A rebuild may have to wait for another rebuild, and so for space.
	applies := func() bool { return full.healthy() && w.pendingRemedy() == "" }
	if !slices.Contains(w.storageFaults, fullDisk) || !applies() {
		return
	}
	full.space = []space{lowSpace, reserveOnly}[w.rng.IntN(2)]
	w.trace("disk stays full", full.id, uint64(full.space))
	if n := w.victim(); n != full {
		w.inject([]fault{crash, wipe, corrupt}[w.rng.IntN(3)], n)
	}
	for end := w.now + time.Minute; applies() && w.pendingWorkDespite(full) != ""; w.run(w.now + 500*time.Millisecond) {
		if w.now > end {
			w.history.violation(w, "while only the disk of %s is full, %s", full.name(), w.pendingWorkDespite(full))
			break
		}
	}
	full.space = ampleSpace
}

// pendingWorkDespite describes unfinished work that needs no space on the full node, or returns "".
func (w *world) pendingWorkDespite(full *node) string {
	for _, n := range w.presentNodes() {
		if !n.healthy() && n.removedAt == 0 { // the others refuse a node that is being removed as dead
			return n.name() + " does not recover"
		}
		for _, key := range w.keys {
			for _, owner := range w.owners(key) {
				if owner != full && w.meta.topology.Change == nil && len(recordOn(n.store, core.HintPrefix(owner.id), key)) > 0 {
					return n.name() + " does not deliver its hints to " + owner.name()
				}
			}
		}
	}
	return ""
}

// nodeDisk implements server.Disk.
type nodeDisk struct{ n *node }

func (d nodeDisk) Full() bool { return d.n.space >= reserveOnly }

func (nodeDisk) OnDelete() {}

func (nodeDisk) Compact(context.Context) error { return nil }

// admitBulk implements core.BulkGate.
func (n *node) admitBulk(_ int, write func() error) error {
	if n.space >= lowSpace {
		return core.ErrDiskFull
	}
	return write()
}
