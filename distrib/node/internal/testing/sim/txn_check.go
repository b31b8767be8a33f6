package sim

import (
	"math"
	"slices"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/base/version"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/register"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
	"github.com/cambiumdb/cambium/distrib/internal/model/vclock"
	"github.com/cambiumdb/cambium/distrib/node/internal/testing/check"
)

// expectTransactions lists the situations that a campaign must reach.
func (w *world) expectTransactions() {
	for _, name := range []string{
		"applied", "false condition", "snapshot", "kept its keys", "applied with an unknown outcome", "not applied after an unknown outcome",
		"applied according to its status", "attempt repeated", "pushed by another operation", "slot reaped",
	} {
		w.expect("transactions", name)
	}
}

// onSlotStored is called when a node stores the record or the register of a slot.
func (w *world) onSlotStored(key []byte) {
	w.checkFinalized()
	token := ring.TokenOf(key)
	if i, found := slices.BinarySearchFunc(w.tokens, token, ring.Token.Compare); !found {
		w.tokens = slices.Insert(w.tokens, i, token)
	}
}

// checkFinalized checks that the cluster may have intents and slots.
func (w *world) checkFinalized() {
	if w.meta.topology.ClusterVersion() < version.Transactions {
		w.history.violation(w, "a node has stored an intent or a slot before the upgrade was finalized")
	}
}

// onResponse identifies the writes that a node's response shows to be decided.
func (t *transaction) onResponse(p *process, r *api.SessionResponse) {
	w := p.w
	applied := r.GetTxn().GetApplied() || r.GetOpStatus().GetStatus() == api.OpStatusResponse_COMMITTED
	for i, item := range t.items {
		var context vclock.Clock
		if results := r.GetTxn().GetResults(); results != nil {
			context = must(core.DecodeContext([]byte(item.Key), results[i].GetCurrent().GetContext()))
		}
		var committed distrib.OpID
		if applied {
			committed = item.Op
		}
		w.history.of(item.Key).onDecided(w, context, committed)
	}
	if p.Txn.Stats().Conflicts > 0 {
		w.count("transactions", "attempt repeated")
	}
	if p.Txn.Stats().Pushes > 0 {
		w.count("transactions", "pushed by another operation")
	}
}

// hasOpenTransaction reports whether the node stores an intent or a commit record.
func (p *process) hasOpenTransaction() (found bool) {
	err := p.Data.Deadlines.ScanOpen(func([]byte, distrib.OpID, *register.Intent) { found = true })
	return found || err != nil
}

// checkNoIntents checks that the sweeps have found every intent, without relying on their index.
func (w *world) checkNoIntents() {
	for _, key := range w.keys {
		for _, n := range w.owners(key) {
			if s := registerOn(n.store, key); s.Value.Intent != nil {
				w.history.violation(w, "%q: %s keeps an intent although all transactions have ended", key, n.name())
			}
		}
	}
}

// verifyTransactions checks that each transaction is atomic, and that all of them and the
// linearizable operations are strictly serializable.
func (h *history) verifyTransactions(w *world) {
	var all []check.Txn
	for _, t := range h.transactions {
		if txn, tookEffect := h.effectOf(w, t); tookEffect {
			all = append(all, txn)
		}
	}
	for _, x := range h.operations {
		writes := x.writes() && !x.Mismatch
		if x.Outcome == check.OK && !x.Eventual && !x.inTxn && (x.Version != 0 || !writes) {
			access := check.Access{Key: x.Key, Version: x.Version, Write: writes}
			all = append(all, check.Txn{Name: x.Step.String(), Call: x.Call, Return: x.Return, Accesses: []check.Access{access}})
		}
	}
	if err := check.StrictlySerializable(all); err != nil {
		h.violation(w, "%v", err)
	}
}

// effectOf returns what a transaction has read and written. It takes the writes that no response
// has reported from the acceptors.
func (h *history) effectOf(w *world, t *transaction) (txn check.Txn, tookEffect bool) {
	txn = check.Txn{Name: "transaction " + shortOp(t.Op).String(), Call: t.Call, Return: t.Return, Accesses: t.accesses}
	writes, applied := 0, 0
	for _, item := range t.items {
		k := h.of(item.Key)
		if !item.writes() {
			continue
		}
		writes++
		if stored := k.writes[t.Op]; stored.applied {
			applied++
			if version := k.versionOf(stored); item.Version == 0 && version != 0 {
				txn.Accesses = append(txn.Accesses, check.Access{Key: item.Key, Version: version, Write: true})
			}
		}
	}
	if applied != writes && (applied > 0 || (t.Outcome == check.OK && !t.Mismatch)) {
		h.violation(w, "transaction %s has applied %d of its %d writes, and its outcome was %s", shortOp(t.Op), applied, writes, t.Outcome)
	}
	switch {
	case t.Outcome == check.Unknown && applied > 0:
		txn.Return = math.MaxInt64
		w.count("transactions", "applied with an unknown outcome")
	case t.Outcome == check.Unknown:
		w.count("transactions", "not applied after an unknown outcome")
	case t.Outcome == check.Failed:
	case writes == 0:
		w.count("transactions", "snapshot")
	case t.Mismatch:
		w.count("transactions", "false condition")
	case t.askedStatus:
		w.count("transactions", "applied according to its status")
	default:
		w.count("transactions", "applied")
	}
	return txn, t.Outcome == check.OK || applied > 0
}

// versionOf returns the version that an applied linearizable write has created. It returns 0 if
// several proposals have given the write's dot different versions.
func (k *keyHistory) versionOf(x *write) (version uint64) {
	for e, dot := range k.proposed {
		if e.Op != x.Op || dot != x.dot {
			continue
		}
		if version != 0 && version != e.Version {
			return 0
		}
		version = e.Version
	}
	return version
}
