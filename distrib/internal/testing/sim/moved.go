package sim

import (
	"slices"
	"time"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/core"
	"github.com/cambiumdb/cambium/distrib/internal/register"
	"github.com/cambiumdb/cambium/distrib/internal/replica"
	"github.com/cambiumdb/cambium/distrib/internal/ring"
	"github.com/cambiumdb/cambium/distrib/internal/topology"
	"github.com/cambiumdb/cambium/distrib/internal/vclock"
)

// moving is what must have come to the new owners before reads ask them.
type moving struct {
	before  *ring.View                 // where keys lay before the change
	decided map[string]register.Ballot // by key, what a majority of those owners had accepted when the new ones began to be given it
}

// stage takes that a change is in another stage. Soon after is when trouble is worst: what the last one has done is not used yet.
func (w *world) stage(t *core.Topology) {
	if w.chance(500) {
		w.after(w.between(time.Millisecond, time.Second), func() {
			if !w.healing {
				w.bring(w.kinds[w.rng.IntN(len(w.kinds))], w.victim())
			}
		})
	}
	switch m := &w.moving; t.Change.Stage {
	case core.StageWriteBoth:
		*m = moving{before: ring.Steady(must(topology.ViewOf(t)).ReadRing()), decided: map[string]register.Ballot{}}
	case core.StageStream:
		for _, key := range w.keys {
			m.decided[string(key)] = w.decided(m.before, key)
		}
	case core.StageSwitch:
		for _, key := range w.keys {
			w.moved(key)
		}
	}
}

// decided is the highest ballot of which a majority of the owners of a key has accepted the value, or that of a later one.
func (w *world) decided(v *ring.View, key []byte) register.Ballot {
	var list []register.Ballot
	seats := v.Replicas(ring.TokenOf(key))
	for _, s := range seats {
		list = append(list, w.nodes[s.Node-1].accepted(key))
	}
	slices.SortFunc(list, register.Ballot.Compare)
	return list[(len(seats)-1)/2]
}

// replica reads what the node's disk holds, whether it runs or not.
func (n *node) replica() *replica.Replica { return n.replicaOn(n.store) }

func (n *node) replicaOn(s core.Store) *replica.Replica {
	return n.replicaAt(s, core.DataPrefix())
}

func (n *node) replicaAt(s core.Store, prefix []byte) *replica.Replica {
	return replica.New(replica.Options{Store: s, Prefix: prefix, Node: n.id})
}

// accepted is the ballot of the last value that a node has taken for a key, durably.
func (n *node) accepted(key []byte) (b register.Ballot) {
	token := ring.TokenOf(key).Hi
	for _, k := range must(n.replicaOn(n.store.Crash(0)).Keys(&core.KeysRequest{First: token, Last: token, Limit: 9, Bytes: 1 << 20, Registers: true})) {
		if string(k.Key) == string(key) {
			s := must(register.DecodeState(k.Register))
			b = s.Accepted
		}
	}
	return b
}

// moved checks that the new owners of a key know all that was decided, or acknowledged to a client, before the change.
func (w *world) moved(key []byte) {
	m, h := &w.moving, w.history.of(string(key))
	before := m.before.Replicas(ring.TokenOf(key))
	for _, n := range w.owners(key) {
		if !n.whole() || slices.ContainsFunc(before, func(s ring.Replica) bool { return s.Node == n.id }) {
			continue
		}
		if has, want := n.accepted(key), m.decided[string(key)]; has.Compare(want) < 0 {
			w.history.violation(w, "%s: reads ask %s now, which has ballot %v of the register; %v was decided before the change", key, n.name(), has, want)
		}
		if w.uses[string(key)] != eventual {
			continue
		}
		record := must(n.replica().Read(key))
		shown := h.shown(opsOf(record))
		for _, a := range h.acked {
			if a.epoch < m.before.Epoch() && !shown.has(a.index) {
				w.history.violation(w, "%s: reads ask %s now, which holds %s and not write %s, acknowledged before the change", key, n.name(), describe(record), short(a.op))
			}
		}
	}
}

// stranded says of what a node holds and does not own, or held when it left, that the owners know nothing of it.
func (w *world) stranded() {
	for _, n := range w.nodes {
		if n.out > 0 {
			continue
		}
		held := n.replica()
		for _, key := range w.keys {
			record, all := w.history.unreaped(key, must(held.Read(key))), w.kept(key)
			if n.gone { // reaping does not wait for it
				for _, gone := range w.history.of(string(key)).reaped {
					record = slices.DeleteFunc(record, func(v distrib.Sibling) bool { return gone.Past.Contains(v.Dot) })
				}
			}
			if !slices.Equal(vclock.Dots(vclock.Merge(all, record)), vclock.Dots(all)) {
				w.history.violation(w, "%s: %s, which does not own it, holds %s, the owners %s", key, n.name(), describe(record), describe(all))
			}
		}
	}
}
