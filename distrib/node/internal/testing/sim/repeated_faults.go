package sim

import (
	"slices"
	"time"

	"github.com/cambiumdb/cambium/distrib/node/internal/local/recovery"
)

// hasRepeatedFaults reports whether a seed aims its faults at nodes that are recovering.
func hasRepeatedFaults(seed uint64) bool { return seed%8 == 1 || seed%16 == 6 || seed%16 == 15 }

// configureRepeatedFaults adapts a scenario to repeatFaults.
func (w *world) configureRepeatedFaults() {
	w.loadDuration, w.operationRate, w.maxFaultGap = 20*time.Second, 15, 8*time.Second
	w.remedies.forcesNeedlessly = w.chance(400)
	for f := range numFaults {
		if f >= hungDisk && !slices.Contains(w.faultKinds, f) && (f == hungDisk || w.chance(400)) { // the nodes must monitor their disks
			w.faultKinds = append(w.faultKinds, f)
		}
	}
}

// repeatFaults hits one node again and again, while etcd and some of the node's peers are down.
// Each round takes down different peers, so that they know different incarnations of the node.
func (w *world) repeatFaults() {
	target := w.wrongNode
	favored := slices.DeleteFunc([]fault{wipe, wipe, restore, corrupt, tornTail, lose}, func(fault) bool { return w.chance(600) })
	favored = append(favored, restart)
	if w.chance(400) {
		w.injectFor(outage, w.victim(), w.between(0, 2*w.loadDuration))
	}
	if w.chance(400) { // a spare node, which waits to be added and may be lost before that
		spare := w.add()
		spare.start()
		w.after(w.between(0, 2*w.loadDuration), func() {
			if !w.loadStopped() {
				w.inject(lose, spare)
			}
		})
	}
	var round func()
	round = func() {
		if w.loadStopped() {
			return
		}
		if target == nil || target.left {
			target = w.victim()
		}
		duration := w.upTo(time.Second, 3*time.Second, 8*time.Second)
		peers := slices.DeleteFunc(w.presentNodes(), func(n *node) bool { return n == target })
		w.rng.Shuffle(len(peers), func(i, j int) { peers[i], peers[j] = peers[j], peers[i] })
		for _, n := range peers[:min(len(peers), []int{0, 1, 1, len(peers) - 1, len(peers) - 1, len(peers)}[w.rng.IntN(6)])] {
			w.injectFor([]fault{crash, restart, pause, isolate}[w.rng.IntN(4)], n, duration)
		}
		if w.chance(300) {
			w.injectFor(outage, target, duration)
		}
		for at, n := time.Duration(0), target; at < duration; at += w.upTo(0, time.Second, 5*time.Second) {
			w.afterHold(at, func() { w.injectBriefly(n, favored) })
		}
		w.afterHold(duration, round)
	}
	round()
	w.hitRecoveries(map[*node]string{})
	w.hitSources(map[*node]recovery.ReplicaState{})
}

// injectBriefly injects a short fault, mostly of the given kinds.
func (w *world) injectBriefly(n *node, kinds []fault) {
	if w.chance(300) {
		kinds = w.faultKinds
	}
	if !w.loadStopped() {
		w.injectFor(kinds[w.rng.IntN(len(kinds))], n, w.upTo(time.Millisecond, 100*time.Millisecond, time.Second))
	}
}

// hitRecoveries often injects a fault into a node that has just entered a phase of a recovery.
func (w *world) hitRecoveries(last map[*node]string) {
	w.after(w.between(time.Millisecond, 40*time.Millisecond), func() {
		if w.healing {
			return
		}
		for _, n := range w.presentNodes() {
			if phase := n.phase(); phase != last[n] {
				last[n] = phase
				if phase != "" && w.chance(phaseHitRates[phase]) {
					w.injectAny(n)
				}
			}
		}
		w.hitRecoveries(last)
	})
}

// hitSources often injects a fault into a peer of a node that has just reached another step of a
// rebuild. Each step depends on the peers in a different way.
func (w *world) hitSources(last map[*node]recovery.ReplicaState) {
	w.after(w.between(time.Millisecond, 40*time.Millisecond), func() {
		if w.loadStopped() {
			return
		}
		for _, n := range w.presentNodes() {
			if n.process == nil || n.process.Recovery.State() == last[n] {
				continue
			}
			last[n] = n.process.Recovery.State()
			if peer := w.victim(); peer != n && !last[n].Complete() && w.chance(400) {
				w.injectAny(peer)
			}
		}
		w.hitSources(last)
	})
}

// injectAny injects a fault of any kind, not only of the scenario's. It favors the loss of data,
// because canHarm often forbids that.
func (w *world) injectAny(n *node) {
	f := fault(w.rng.IntN(int(numFaults)))
	if loss := []fault{wipe, restore, corrupt, damagedTail, lose}[w.rng.IntN(5)]; w.chance(300) && w.canInject(loss, n) {
		f = loss
	}
	w.inject(f, n)
}

// The phases of a recovery.
const (
	startingPhase   = "the node is starting"
	rebuildingPhase = "the node is rebuilding"
	healingPhase    = "the node is healing"
	forcedPhase     = "a forced recovery is running"
)

// phaseHitRates has the faults per 1000 entries into each phase. Rare phases get more.
var phaseHitRates = map[string]int{startingPhase: 100, rebuildingPhase: 250, healingPhase: 600, forcedPhase: 300}

// phase returns the phase of a recovery that the node is in, or "".
func (n *node) phase() string {
	switch p, c := n.process, n.w.meta.topology.Change; {
	case n.running == nil:
		return ""
	case p == nil:
		return startingPhase
	case p.Repairer.StorageHealth().Damaged:
		return healingPhase
	case n.w.remedies.forcing, c != nil && c.Forced, p.Recovery.State().Holding() == recovery.Accepted:
		return forcedPhase
	case !p.Rebuilt():
		return rebuildingPhase
	}
	return ""
}

// countFault counts a fault that is about to hit n.
func (w *world) countFault(f fault, n *node) {
	w.stats.Faults[f]++
	if phase := n.phase(); phase != "" {
		w.count("fault while "+phase, faultNames[f])
	}
}

// expectFaults requires a large campaign to inject each fault in each phase of a recovery, and to
// reach the operator's rare actions.
func (w *world) expectFaults() {
	for _, name := range []string{"a node takes a used name", "a node takes a used address", "a removal is refused", "a lost node is removed"} {
		w.expect("operator", name)
	}
	for phase := range phaseHitRates {
		for _, name := range faultNames {
			w.expect("fault while "+phase, name)
		}
	}
}
