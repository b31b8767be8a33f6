package sim

import (
	"math"
	"slices"
	"time"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/register"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
	"github.com/cambiumdb/cambium/distrib/node/internal/local/damage"
	"github.com/cambiumdb/cambium/distrib/node/internal/local/recovery"
	"github.com/cambiumdb/cambium/distrib/node/internal/testing/check"
)

// Overview of the availability check
//
// A key must be served while faults last, if a majority of its owners is sound and connected. A
// node is sound if it runs and has no fault that concerns the key; see isSound.
//
//  1. From time to time, a trial picks a key and a sound coordinator. Its participants are the
//     sound nodes that are connected to the coordinator and to each other.
//  2. A client reads and writes the key through that coordinator, at QUORUM and linearizably. It
//     repeats each operation until it succeeds.
//  3. If that takes longer than holdAfter, the faults are held: none begins, and none ends. Every
//     fault therefore lasts long enough for the check.
//  4. The trial is abandoned once its participants are no longer a majority, or a documented
//     limitation applies. Otherwise it must finish within availabilityBound.

const (
	holdAfter         = time.Second
	availabilityBound = 30 * time.Second
)

// trial is one check of the availability of a key.
type trial struct {
	*client
	key          []byte
	began        time.Duration
	participants []*process // the first is the coordinator
	strict       bool       // the quorums exclude fallbacks
}

// checkAvailability runs trials until the load ends.
func (w *world) checkAvailability(c *client) {
	for _, name := range []string{"served despite a faulty owner", "served without etcd", "served by an owner that was starting"} {
		w.expect("availability", name)
	}
	var next func()
	next = func() {
		w.after(w.between(200*time.Millisecond, 2*time.Second), func() {
			if w.loadStopped() {
				return
			}
			nodes := slices.DeleteFunc(w.presentNodes(), func(n *node) bool { return n.running == nil || !n.running.isSound(nil) })
			if len(nodes) == 0 {
				next()
				return
			}
			w.startTrial(c, w.keys[w.rng.IntN(len(w.keys)-w.coldKeys)], nodes[w.rng.IntN(len(nodes))], next)
		})
	}
	next()
}

// startTrial carries out step 1 for a running node, and calls then once the trial has ended.
func (w *world) startTrial(c *client, key []byte, via *node, then func()) {
	t := &trial{client: c, key: key, began: w.now, strict: w.chance(500)}
	for _, n := range slices.Concat([]*node{via}, w.owners(key)) {
		if n.running != nil && !slices.Contains(t.participants, n.running) {
			t.participants = append(t.participants, n.running)
		}
	}
	if !t.applies() {
		then()
		return
	}
	wasStarting := slices.ContainsFunc(t.participants, func(p *process) bool { return p.n.process == nil })
	w.trial = t
	t.run(t.operations(), func(served bool) {
		w.trial = nil
		for name, met := range map[string]bool{
			"served":                               true,
			"served after the faults were held":    w.now > t.began+holdAfter,
			"served despite a faulty owner":        slices.ContainsFunc(w.owners(key), func(n *node) bool { return !t.isParticipant(n.id) }),
			"served without etcd":                  !w.meta.available(),
			"served by an owner that was starting": wasStarting,
		} {
			if served && met {
				w.count("availability", name)
			}
		}
		then()
	})
}

// operations returns the kinds of operation that the key's mode allows.
func (t *trial) operations() []func() *operation {
	key, mode := string(t.key), t.w.modes[string(t.key)]
	atQuorum := func(x *operation) *operation {
		x.level.Strict = t.strict
		return x.atLevel(api.Consistency_QUORUM, numOwners/2+1)
	}
	list := []func() *operation{func() *operation { return atQuorum(t.newRead(key, true, nil)) }}
	if mode != eventual && (mode != mixed || t.w.now >= t.w.linearFrom) {
		list = append(list, func() *operation { return t.newRead(key, false, nil) })
	}
	if t.w.isIdle(key) {
		return list
	}
	if len(list) > 1 && (mode == linearOnly || mode == mixed) {
		list = append(list, func() *operation { return t.newWrite(key, check.Always, nil) })
	}
	if mode == eventual || mode == mixed {
		list = append(list, func() *operation { return atQuorum(t.newWrite(key, check.Overwrite, nil)) })
	}
	return list
}

// run carries out steps 2 and 4.
func (t *trial) run(operations []func() *operation, done func(served bool)) {
	w := t.w
	if len(operations) == 0 || !t.applies() {
		done(len(operations) == 0)
		return
	}
	x := operations[0]()
	x.via, x.maxNodes, x.retriesLeft = t.participants[0].n, 1, 0
	x.then = func(*response) {
		switch {
		case x.Outcome == check.OK:
			t.run(operations[1:], done)
		case w.now > t.began+availabilityBound && t.applies():
			w.history.violation(w, "%q: unavailable through %s for %v, although a majority of the owners is sound: %v",
				t.key, x.via.name(), availabilityBound, &x.Step)
			done(false)
		default:
			w.after(w.between(100*time.Millisecond, 500*time.Millisecond), func() { t.run(operations, done) })
		}
	}
	if x.writes() {
		t.write(x)
	} else {
		t.runRead(x)
	}
}

// applies drops the participants that a fault has hit, and reports whether the rest must serve the
// key. During a topology change, they must be a majority of the old and of the new owners.
func (t *trial) applies() bool {
	w, coordinator := t.w, t.participants[0]
	left := w.soundAndConnected(t.participants, t.key)
	if len(left) == 0 || left[0] != coordinator || !hasNode(w.meta.topology.Members, coordinator.n) {
		return false
	}
	t.participants = left
	if c := w.meta.topology.Change; c != nil && !hasNode(c.Next, coordinator.n) { // a leaving node refuses writes
		return false
	}
	// A held key also needs the slot of its transaction.
	if intent := t.latestRegister().Value.Intent; intent != nil {
		slot, helpers := core.SlotKey(intent.Attempt), slices.Clone(left)
		for _, n := range w.owners(slot) {
			if n.running != nil && !slices.Contains(helpers, n.running) {
				helpers = append(helpers, n.running)
			}
		}
		if !w.formMajority(w.soundAndConnected(helpers, slot), slot) {
			return false
		}
	}
	return w.formMajority(left, t.key)
}

// latestRegister returns the participants' state with the highest accepted ballot. A node may have
// accepted a later value, and lost it in a crash before its reply.
func (t *trial) latestRegister() (latest register.State) {
	for _, p := range t.participants {
		if s := registerOn(p.n.store, t.key); s.Accepted.Compare(latest.Accepted) > 0 {
			latest = s
		}
	}
	return latest
}

// soundAndConnected returns the processes that are sound for a key and can reach the earlier ones.
func (w *world) soundAndConnected(list []*process, key []byte) (left []*process) {
	for _, p := range list {
		isCut := func(q *process) bool { return w.cut[p.n.id][q.n.id] || w.cut[q.n.id][p.n.id] || p.hasLost(q) }
		if p.isSound(key) && !slices.ContainsFunc(left, isCut) {
			left = append(left, p)
		}
	}
	return left
}

// formMajority reports whether sound processes include enough owners to serve a key.
func (w *world) formMajority(list []*process, key []byte) bool {
	for _, config := range []ring.ConfigSet{ring.Outgoing, ring.Incoming} {
		owners, sound := 0, 0
		for _, owner := range w.meta.view.Replicas(ring.TokenOf(key)) {
			if owner.Configs&config == 0 {
				continue
			}
			owners++
			if n := w.nodes[owner.Node-1]; slices.Contains(list, n.running) && !n.awaitsOtherOwner() {
				sound++
			}
		}
		if owners > 0 && 2*sound <= owners {
			return false
		}
	}
	return !slices.ContainsFunc(list, (*process).isOutvoted)
}

func (t *trial) isParticipant(id uint64) bool {
	return slices.ContainsFunc(t.participants, func(p *process) bool { return p.n.id == id })
}

// isSound reports whether the process runs, on a machine with a right clock and a working disk. It
// may be starting. A crash that only loses unsynced writes leaves a node sound.
func (p *process) isSound(key []byte) bool {
	n := p.n
	return !p.dead && !p.paused && !p.stopping && (n.harm() == 0 || n.isGarbledElsewhere(key)) && n.removedAt == 0 &&
		p.w.now >= n.hungUntil && n.hasRoom() && n.hasRightClock()
}

// hasRoom reports whether the node has the space to serve clients. A rebuild needs more.
func (n *node) hasRoom() bool {
	return n.space == ampleSpace || (n.space == lowSpace && (n.process == nil || n.process.Rebuilt()))
}

func (n *node) hasRightClock() bool {
	return n.clockOffset.Abs() <= maxGoodOffset && n.clockJumps == n.w.clockJumps
}

// reaches reports whether o runs, and can exchange messages with n.
func (n *node) reaches(o *node) bool {
	return o.running != nil && !o.running.paused && !n.w.cut[n.id][o.id] && !n.w.cut[o.id][n.id]
}

// isOutvoted reports whether p may stop coordinating because too many clocks differ from its own.
// This documented limitation applies if at least two, and at least half, of the clocks that p can
// read are wrong.
func (p *process) isOutvoted() bool {
	const maxClocks = 7 // a node reads its own clock and up to six others
	clocks, wrong := 0, 0
	for _, m := range p.w.meta.topology.Members {
		if o := p.w.nodes[m.ID-1]; p.n.reaches(o) {
			clocks++
			if !o.hasRightClock() {
				wrong++
			}
		}
	}
	return wrong >= 2 && 2*wrong >= min(clocks, maxClocks)
}

// awaitsOtherOwner reports whether n is rebuilding after a crash under per-second sync, and one of
// its ranges has no other reachable owner. It is a documented limitation that n then serves no
// reads.
func (n *node) awaitsOtherOwner() bool {
	w, p := n.w, n.process
	if w.sync == core.SyncNow || p == nil || p.Recovery.State().Rebuild != recovery.RebuildFromLive {
		return false
	}
	canCompare := func(id uint64) bool {
		o := w.nodes[id-1]
		return o != n && o.process != nil && n.reaches(o) && !o.hasLostAllKeys()
	}
	return slices.ContainsFunc(p.ReadRing().SegmentsOf(n.id), func(g ring.Segment) bool { return !slices.ContainsFunc(g.Nodes, canCompare) })
}

// hasLostAllKeys reports whether a running node has quarantined its whole store. Its replica then
// serves nothing, as if the node were down.
func (n *node) hasLostAllKeys() bool {
	lost := n.process.Store().(*damage.Guard).Lost()
	return n.harm()&corrupted != 0 && slices.Contains(lost.Tokens(), ring.Span{Last: math.MaxUint64})
}

// holdsFaults reports whether a slow trial keeps faults from beginning and ending (step 3).
func (w *world) holdsFaults() bool { return w.trial != nil && w.now > w.trial.began+holdAfter }

// afterHold is like after, but also waits while a trial holds the faults.
func (w *world) afterHold(d time.Duration, f func()) {
	w.after(d, func() {
		if w.holdsFaults() {
			w.afterHold(100*time.Millisecond, f)
		} else {
			f()
		}
	})
}

// awaitTrial runs the load until no trial is in progress.
func (w *world) awaitTrial() {
	for w.trial != nil {
		w.run(w.now + 10*time.Millisecond)
	}
}
