package sim

import (
	"time"

	"github.com/cambiumdb/cambium/distrib/internal/model/core"
)

// startChurn keeps 1 % of the members down, and at least one, until churning is cleared.
func (l *largeRun) startChurn() {
	l.churning = true
	down := max(1, l.Nodes/100)
	for range down {
		l.failNext(nil)
	}
	l.w.after(shutdownTimeout, func() { l.checkChurn(down) })
}

// failNext stops a random member, and only then starts previous, which may be nil. It repeats that
// after a random time.
func (l *largeRun) failNext(previous *node) {
	if !l.churning {
		return
	}
	w, n := l.w, l.randomMember()
	stop := func(keep int) {
		n.kill(keep)
		if previous != nil {
			previous.start()
		}
		if !l.churning {
			n.start()
		}
		w.after(w.between(time.Second, l.MaxDowntime), func() { l.failNext(n) })
	}
	if w.chance(500) {
		l.result.Crashes++
		stop(w.rng.IntN(n.store.Unsynced() + 1))
		return
	}
	l.result.Restarts++
	n.process.shutDown(func() { stop(n.store.Unsynced()) })
}

// randomMember returns a healthy member that is not about to leave the cluster.
func (l *largeRun) randomMember() *node {
	for t := l.w.meta.topology; ; {
		n := l.w.nodes[t.Members[l.w.rng.IntN(len(t.Members))].ID-1]
		if n.healthy() && (n != l.leaving || t.Change == nil || t.Change.Stage != core.StageCleanUp) {
			return n
		}
	}
}

// checkChurn checks once per second that the run is as hard as it claims.
func (l *largeRun) checkChurn(want int) {
	if !l.churning {
		return
	}
	down := 0
	for _, m := range l.w.meta.topology.Members {
		if l.w.nodes[m.ID-1].running == nil {
			down++
		}
	}
	if down < want {
		l.violation("only %d members are down instead of %d", down, want)
	}
	l.w.after(time.Second, func() { l.checkChurn(want) })
}
