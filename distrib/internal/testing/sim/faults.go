package sim

import (
	"slices"
	"time"

	"github.com/cambiumdb/cambium/distrib/internal/core"
	"github.com/cambiumdb/cambium/distrib/internal/recovery"
	"github.com/cambiumdb/cambium/distrib/internal/testing/storetest"
	"github.com/cambiumdb/cambium/distrib/internal/topology"
)

// fault is a kind of trouble.
type fault uint8

const (
	crash   fault = iota // what was not synced is lost, all or in part
	restart              // nothing is lost
	pause
	isolate // nothing goes from a node to others, nor from them to it
	deaf    // nothing comes to it from others
	mute    // nothing goes from it to others
	link    // nothing goes from it to one other
	wrong   // it is wrong about another
	skew    // its clock jumps
	wipe    // it starts again without its directory
	restore // it starts again with its directory as of before an earlier start
	outage  // the metadata does not answer
	faults
)

var faultNames = [faults]string{"crash", "restart", "pause", "isolate", "deaf", "mute", "link", "wrong", "skew", "wipe", "restore", "outage"}

// maxAhead is how far a node's clock is ahead or behind at most.
const maxAhead = 20 * time.Second

// trouble brings a fault about, again and again until the load ends.
func (w *world) trouble() {
	w.after(w.between(50*time.Millisecond, w.calm), func() {
		if w.healing {
			return
		}
		w.bring(w.kinds[w.rng.IntN(len(w.kinds))], w.victim())
		w.trouble()
	})
}

// leap has all clocks leap by more than a minute, again and again until the load ends: promises grow old, and registers forget. One follows the
// other within a second, and so long the ballots of the first are refused.
func (w *world) leap() {
	w.after(w.between(time.Second, 5*time.Second), func() {
		if w.healing {
			return
		}
		by := w.between(time.Minute, 3*time.Minute)
		w.leapt += by
		w.trace("leap", 0, 0, by)
		for _, n := range w.nodes {
			w.after(w.between(0, time.Second), func() { n.leapt += by })
		}
		w.leap()
	})
}

// victim is a node that is to have trouble: while the topology changes often one to which something moves.
func (w *world) victim() *node {
	here := w.here()
	if c := w.meta.topology.Change; c != nil && w.chance(500) {
		here = slices.DeleteFunc(here, func(n *node) bool {
			return !slices.ContainsFunc(c.Next, func(m core.Member) bool { return m.ID == n.id }) ||
				slices.ContainsFunc(w.meta.topology.Members, func(m core.Member) bool { return m.ID == n.id })
		})
	}
	if len(here) == 0 {
		here = w.here()
	}
	return here[w.rng.IntN(len(here))]
}

func (w *world) bring(f fault, n *node) {
	lasts := w.between(50*time.Millisecond, w.lasts)
	peer := w.nodes[w.rng.IntN(len(w.nodes))]
	if f <= restart || f == wipe || f == restore {
		// One that loses its disk must be the only one that is not whole, until it is again.
		if n.process == nil || w.now < w.mayCrash || f >= wipe && !w.allWhole() || f == restore && len(n.copies) < 2 {
			return
		}
		if w.sync != core.SyncNow {
			if n.process.paused {
				return // what it has not synced may be older than a second: docs/cluster.md promises no more
			}
			w.mayCrash = w.now + 1500*time.Millisecond
		}
	}
	w.trace(faultNames[f], n.id, peer.id, lasts)
	w.stats.Faults[f]++
	switch f {
	case crash:
		w.die(n, w.rng.IntN(n.store.Unsynced()+1)*w.rng.IntN(2), lasts)
	case restart:
		w.end(n, lasts)
	case pause:
		w.halt(n, lasts)
	case isolate, deaf, mute:
		for _, o := range w.nodes {
			w.sever(o, n, f != mute, lasts)
			w.sever(n, o, f != deaf, lasts)
		}
		w.cut[n.id][store] = f != deaf
		w.after(lasts, func() { w.cut[n.id][store] = false })
	case link:
		w.sever(n, peer, true, lasts)
	case wrong:
		if n != peer {
			n.think(peer.id, core.Liveness(w.rng.IntN(3)))
			w.opine(n, peer)
		}
	case skew:
		n.ahead = w.between(-maxAhead, maxAhead)
	case wipe:
		w.die(n, 0, lasts)
		n.store, n.cached, n.copies = storetest.NewMem(), nil, nil
		n.wiped = w.now
	case restore:
		w.die(n, 0, lasts)
		old := n.copies[w.rng.IntN(len(n.copies)-1)]
		n.store, n.cached = old.store.Crash(0), old.cached
		n.wiped = w.now
	case outage:
		w.setAway(true)
		w.after(lasts, func() { w.setAway(false) })
	}
}

func (w *world) die(n *node, keep int, lasts time.Duration) {
	n.kill(keep)
	w.after(lasts, n.start)
}

// end ends a process in order, where nothing is under way; else it is killed, and all is synced.
func (w *world) end(n *node, lasts time.Duration) {
	load := n.process.coordinator.Load()
	idle := load.Operations+load.Background+load.Repairs == 0
	w.die(n, n.store.Unsynced(), lasts)
	if idle {
		mustNot(recovery.MarkClean(n.store, "now"))
	}
}

func (w *world) halt(n *node, lasts time.Duration) {
	p := n.process
	if p == nil || p.paused {
		return
	}
	p.paused = true
	w.changed(n)
	w.after(lasts, func() {
		if p.paused && !p.dead {
			w.trace("goes on", n.id, uint64(len(p.queue)))
			p.resume()
			w.changed(n)
		}
	})
}

// sever cuts what goes from one node to another.
func (w *world) sever(from, to *node, really bool, lasts time.Duration) {
	if !really || from == to || w.cut[from.id][to.id] {
		return
	}
	w.cut[from.id][to.id] = true
	w.opine(from, to)
	w.opine(to, from)
	w.after(lasts, func() {
		w.cut[from.id][to.id] = false
		w.opine(from, to)
		w.opine(to, from)
	})
}

// changed has others learn of a node's state.
func (w *world) changed(n *node) {
	for _, o := range w.nodes {
		w.opine(o, n)
	}
}

// heal ends all faults, and the load.
func (w *world) heal() {
	w.healing = true
	for _, n := range w.nodes {
		for i := range w.cut[n.id] {
			w.cut[n.id][i] = false
		}
		if n.process != nil && n.process.paused {
			n.process.resume()
		}
		if n.process == nil && !n.gone {
			n.start()
		}
	}
	w.setAway(false)
	for _, n := range w.nodes {
		w.changed(n)
	}
}

// owed is what nodes still owe each other.
func (w *world) owed() string {
	for _, c := range w.clients {
		if c.busy {
			return "a client waits"
		}
	}
	if t := w.meta.topology; t.Change != nil || topology.IsReaping(t) {
		return "the topology changes"
	}
	here := w.here()
	for _, n := range here {
		if !n.whole() {
			return n.name() + " is not whole"
		}
		p := n.process
		load := p.coordinator.Load()
		switch {
		case load.Operations+load.Background+load.Repairs > 0:
			return n.name() + " has not ended all operations"
		case len(p.hints.Backlogs()) > 0:
			return n.name() + " keeps hints"
		case p.dirty.Count() > 0:
			return n.name() + " has dirty slots"
		case p.left || p.topology.Epoch < w.meta.topology.Epoch:
			return n.name() + " does not know the last topology"
		case !p.idle:
			return n.name() + " has not done its part in a change"
		case slices.ContainsFunc(here, func(o *node) bool { return n.opinion[o.id] != core.Up && o != n }):
			return n.name() + " thinks that others are down"
		}
	}
	return ""
}
