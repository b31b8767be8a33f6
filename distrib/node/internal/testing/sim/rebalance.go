package sim

import (
	"slices"
	"time"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/register"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
	"github.com/cambiumdb/cambium/distrib/internal/model/vclock"
	"github.com/cambiumdb/cambium/distrib/node/internal/local/replica"
	"github.com/cambiumdb/cambium/distrib/node/internal/testing/check"
	"github.com/cambiumdb/cambium/distrib/node/internal/upkeep/topology"
)

// rebalanceState records the data that the new owners must have before reads switch to them.
type rebalanceState struct {
	began  time.Duration
	before *ring.View // placement before the change
	// For each key, the ballot that a majority of the old owners had accepted when streaming began.
	decided map[string]register.Ballot
}

// onStage is called when a change enters a new stage. It often injects a fault soon afterwards,
// which is the worst moment, because the previous stage's work is not in use yet.
func (w *world) onStage(t *core.Topology) {
	if w.chance(500) {
		w.injectSoon(0, time.Second)
	}
	m := &w.rebalance
	switch t.Change.Stage {
	case core.StageWriteBoth:
		*m = rebalanceState{began: w.now, before: ring.Steady(must(topology.ViewOf(t)).ReadRing()), decided: map[string]register.Ballot{}}
	case core.StageStream:
		for _, key := range w.keys {
			m.decided[string(key)] = w.decided(m.before, key)
		}
	case core.StageSwitch:
		for _, key := range w.keys {
			w.checkMoved(key)
		}
	}
}

// decided returns the highest ballot b such that a majority of the key's owners have accepted b or
// a later ballot.
func (w *world) decided(v *ring.View, key []byte) register.Ballot {
	var list []register.Ballot
	replicas := v.Replicas(ring.TokenOf(key))
	for _, s := range replicas {
		list = append(list, w.nodes[s.Node-1].accepted(key))
	}
	slices.SortFunc(list, register.Ballot.Compare)
	return list[(len(replicas)-1)/2]
}

// replica returns a reader for the node's disk, whether or not the node is running.
func (n *node) replica() *replica.Replica { return n.replicaOn(n.store) }

func (n *node) replicaOn(s core.Store) *replica.Replica {
	return n.replicaAt(s, core.DataPrefix())
}

func (n *node) replicaAt(s core.Store, prefix []byte) *replica.Replica {
	return replica.New(replica.Options{Store: decodableStore{s}, Prefix: prefix, Node: n.id})
}

// accepted returns the ballot of the last value that the node has durably accepted for a key.
func (n *node) accepted(key []byte) (b register.Ballot) {
	token := ring.TokenOf(key).Hi
	for _, k := range must(n.replicaOn(n.store.Crash(0)).Keys(&core.KeysRequest{First: token, Last: token, Limit: 9, Content: core.ListRegisters})).Entries {
		if string(k.Key) == string(key) {
			s := must(register.DecodeState(k.Register))
			b = s.Accepted
		}
	}
	return b
}

// checkMoved checks that the new owners of a key have everything that was decided or acknowledged
// before the change.
func (w *world) checkMoved(key []byte) {
	m, h := &w.rebalance, w.history.of(string(key))
	before := m.before.Replicas(ring.TokenOf(key))
	for _, n := range w.owners(key) {
		if !n.healthy() || slices.ContainsFunc(before, func(s ring.Replica) bool { return s.Node == n.id }) {
			continue
		}
		if has, want := n.accepted(key), m.decided[string(key)]; has.Compare(want) < 0 {
			w.history.violation(w, "%s: reads switched to %s, whose register has ballot %v, but %v was decided before the change", key, n.name(), has, want)
		}
		record := must(n.replica().Read(key))
		for _, x := range w.history.operations {
			if x.Key != string(key) || !x.writes() || x.Outcome != check.OK || !x.Eventual || x.Owners == 0 || x.Return >= int64(m.began) {
				continue
			}
			if x := h.writes[x.Op]; !x.isIn(record) && !x.isIn(h.reaped) && !x.mayMissTransfer(w) {
				w.history.violation(w, "%q: reads switched to %s, which has %s and lacks write %s, acknowledged before the change",
					key, n.name(), recordString(record), shortOp(x.Op))
			}
		}
	}
}

// checkNoStrandedData checks that the owners of each key have, or have overwritten, every version
// on any other node. That includes nodes that left, except those that were removed as dead.
func (w *world) checkNoStrandedData() {
	for _, n := range w.nodes {
		if n.removedEpoch > 0 {
			continue
		}
		held := n.replica()
		for _, key := range w.keys {
			record, all := w.history.unreaped(key, must(held.Read(key))), w.mergedRecord(key)
			if n.left { // reaping does not wait for a node that has left
				for _, gone := range w.history.of(string(key)).reaped {
					record = slices.DeleteFunc(record, func(v distrib.Sibling) bool { return gone.Past.Contains(v.Dot) })
				}
			}
			if !slices.Equal(vclock.Dots(vclock.Merge(all, record)), vclock.Dots(all)) {
				w.history.violation(w, "%s: non-owner %s has %s, but the owners have only %s", key, n.name(), recordString(record), recordString(all))
			}
		}
	}
}
