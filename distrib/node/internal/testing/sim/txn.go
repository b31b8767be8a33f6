package sim

import (
	"bytes"
	"slices"
	"time"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/flow/retry"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/node/internal/testing/check"
)

// Overview of transactions in the simulator
//
// Transactions run on the same keys as other operations. Each item is recorded as an operation on
// its key, so all checks of single keys apply to it. That includes the rule that no read sees a
// write that has failed. txn_check.go adds the checks that span keys.

// hasTransactions reports whether the clients of a seed run transactions.
func hasTransactions(seed uint64) bool { return seed%17 < 6 && seed%8 != 3 && seed%32 != 2 }

// transaction is a client's request on several keys.
type transaction struct {
	// operation has the identity, and the state of the attempts. It is not part of the history.
	*operation
	items    []*txnItem
	keepKeys bool
	turn     uint64
	accesses []check.Access // as the response has reported them
}

// txnItem is one key of a transaction. Its operation has the condition, and is a read unless it has
// an ID.
type txnItem struct {
	*operation
	seen *response // from which the condition is taken, or nil
}

// parts returns the operations on single keys that x consists of.
func (x *operation) parts() (list []*operation) {
	if x.txn == nil {
		return []*operation{x}
	}
	for _, item := range x.txn.items {
		list = append(list, item.operation)
	}
	return list
}

func (w *world) allowsTransactions(key string) bool {
	return w.transacts && (w.modes[key] == linearOnly || (w.modes[key] == mixed && w.now >= w.linearFrom))
}

// transact runs a transaction on a key and up to three others.
func (c *client) transact(first string) {
	w, keys := c.w, []string{first}
	for _, i := range w.rng.Perm(len(w.keys) - w.coldKeys) {
		key := string(w.keys[i])
		if key != first && namespaceOf(key) == namespaceOf(first) && w.allowsTransactions(key) && len(keys) < 4 && w.chance(700) {
			keys = append(keys, key)
		}
	}
	switch n := w.rng.IntN(10); {
	case n < 3:
		c.runTxn(c.newTxn(keys, nil))
	case n < 6: // read, and then write as UpdateMany does
		t := c.newTxn(keys, nil)
		t.keepKeys = w.chance(500)
		t.then = c.ifOK(func(*response) { c.updateMany(keys, t, 2) })
		c.runTxn(t)
	default:
		c.runTxn(c.newTxn(keys, func(key string) *response {
			if w.chance(300) {
				return c.latest[key]
			}
			return nil
		}))
	}
}

// updateMany writes on the condition of what the previous transaction has found. It retries after a
// mismatch, and sometimes abandons its turn.
func (c *client) updateMany(keys []string, previous *transaction, retries int) {
	if retries < 0 || c.w.loadStopped() || c.w.chance(50) {
		c.next()
		return
	}
	t := c.newTxn(keys, func(key string) *response { return c.latest[key] })
	t.keepKeys, t.turn = previous.keepKeys, previous.turn
	t.then = c.ifOK(func(*response) { c.updateMany(keys, t, retries-1) })
	c.runTxn(t)
}

// newTxn returns a transaction. If basis is nil, it only reads. Otherwise it writes some of the
// keys, and basis returns the response on which a key's condition builds, or nil for no condition.
// The transaction's continuation gets a response if it has read the keys and written nothing.
func (c *client) newTxn(keys []string, basis func(key string) *response) *transaction {
	w := c.w
	t := &transaction{operation: c.newOperation(keys[0], false, c.done)}
	t.txn, t.retriesLeft, t.since = t, w.rng.IntN(3), c.clusterTime()
	for _, key := range keys {
		item := &txnItem{operation: c.newPart(key)}
		t.items = append(t.items, item)
		if basis == nil {
			continue
		}
		if item.seen = basis(key); item.seen != nil {
			item.setConditionFrom(w, item.seen)
		}
		// An idle key gets no new value.
		if idle := w.isIdle(key); w.chance(700) && (!idle || w.reaps) {
			if !t.writes() {
				t.Op = c.newLinearOp()
			}
			item.Op, item.Delete = t.Op, idle || w.chance(150)
			if !item.Delete {
				item.withValue(w.randomValue(t.Op[:])).withTTL(w.randomTTL())
			}
			w.history.of(key).begin(item.operation)
		}
	}
	return t
}

// newPart returns a linearizable read that belongs to a transaction.
func (c *client) newPart(key string) *operation {
	return c.newOperation(key, false, func(*response) {})
}

func (item *txnItem) setConditionFrom(w *world, r *response) {
	switch {
	case len(r.values) > 1 || w.chance(500):
		item.If, item.context, item.Read = check.IfContextDescends, r.context, r.ops
	case len(r.values) == 0:
		item.If = check.IfAbsent
	default:
		item.If, item.Expect = check.IfValue, string(r.values[0])
	}
}

// request implements operation.request.
func (t *transaction) request(kind requestKind, retried bool) *api.SessionRequest {
	q := &api.TxnRequest{Namespace: namespaceOf(t.Key), KeepKeys: t.keepKeys, Turn: t.turn}
	if t.writes() {
		q.OpId, q.Since, q.Retried = t.Op[:], uint64(t.since), retried
	}
	for _, item := range t.items {
		out := &api.TxnItem{}
		_, out.Key = core.SplitStored([]byte(item.Key))
		switch item.If {
		case check.IfAbsent:
			out.Expect = &api.TxnItem_ExpectAbsent{ExpectAbsent: true}
		case check.IfValue:
			out.Expect, out.ExpectType = &api.TxnItem_ExpectValue{ExpectValue: []byte(item.Expect)}, api.ValueType(typeOf([]byte(item.Expect)))
		case check.IfContextDescends:
			out.Expect = &api.TxnItem_ExpectContext{ExpectContext: item.context}
		}
		if item.Delete {
			out.Write = &api.TxnItem_Delete{Delete: true}
		} else if item.writes() {
			out.Write, out.Type = &api.TxnItem_Value{Value: []byte(item.Value)}, api.ValueType(typeOf([]byte(item.Value)))
			out.TtlMs = uint64(time.Duration(item.TTL).Milliseconds())
		}
		q.Items = append(q.Items, out)
	}
	if kind == statusRequest {
		return &api.SessionRequest{Op: &api.SessionRequest_TxnStatus{TxnStatus: q}}
	}
	return &api.SessionRequest{Op: &api.SessionRequest_Txn{Txn: q}}
}

// runTxn sends a transaction, and handles an unknown outcome as for any other write.
func (c *client) runTxn(t *transaction) {
	if t.writes() {
		c.apply(t.operation, false)
		return
	}
	c.send(t.operation, getRequest, false, func(r *api.SessionResponse, _ *retry.State) {
		if r == nil {
			t.then(nil)
			return
		}
		c.onTxn(t, r.GetTxn())
	})
}

// onTxn handles the response to a transaction.
func (c *client) onTxn(t *transaction, r *api.TxnResponse) {
	w := c.w
	t.turn = r.Turn
	if r.Turn != 0 {
		w.count("transactions", "kept its keys")
	}
	if t.writes() && r.Applied {
		for i, item := range t.items {
			t.noteApplied(c, item, r.Results[i].Version)
		}
		c.complete(t.operation, check.OK, nil)
		return
	}
	for i, item := range t.items {
		result, read := r.Results[i], c.newPart(item.Key)
		read.Call, read.TiedClocks = t.Call, item.TiedClocks
		c.onValues(read, result.Current)
		t.accesses = append(t.accesses, check.Access{Key: item.Key, Version: result.Current.Version})
		read.inTxn = true
		item.checkMismatch(w, result.Mismatch, c.latest[item.Key])
	}
	if r.Applied == slices.ContainsFunc(r.Results, (*api.TxnResult).GetMismatch) {
		w.history.violation(w, "transaction %s: applied is %t, which contradicts its items", shortOp(t.Op), r.Applied)
	}
	t.Mismatch = true
	c.complete(t.operation, check.OK, &response{})
}

// noteApplied records the version of an item whose transaction has written.
func (t *transaction) noteApplied(c *client, item *txnItem, version uint64) {
	item.Version = version
	if version == 0 && (item.writes() || t.Retried) { // a retry has found the transaction applied
		return
	}
	t.accesses = append(t.accesses, check.Access{Key: item.Key, Version: version, Write: item.writes()})
	if !item.writes() {
		read := c.newPart(item.Key)
		read.Call, read.TiedClocks, read.Version, read.inTxn = t.Call, item.TiedClocks, version, true
		if item.seen != nil { // the condition shows what the key had
			read.Found, read.FoundUnknown = item.seen.found, item.If == check.IfContextDescends && c.w.modes[item.Key] == mixed
		}
		c.complete(read, check.OK, nil)
	}
}

// checkMismatch checks the verdict on an item's condition against the key's reported contents.
func (item *txnItem) checkMismatch(w *world, mismatch bool, current *response) {
	holds := true
	switch item.If {
	case check.IfAbsent:
		holds = len(current.values) == 0
	case check.IfValue:
		holds = len(current.values) == 1 && string(current.values[0]) == item.Expect
	case check.IfContextDescends:
		holds = bytes.Equal(current.context, item.context)
		if !holds && !mismatch { // the context may have more versions than the key
			holds = !slices.ContainsFunc(current.found, func(op distrib.OpID) bool { return !slices.Contains(item.Read, op) })
		}
	}
	if holds == mismatch {
		w.history.violation(w, "%q: a transaction reports mismatch=%t for the condition %s", item.Key, mismatch, item.If)
	}
}

// completeTxn records the writes of a transaction whose outcome is set.
func (c *client) completeTxn(t *transaction) {
	c.w.history.transactions = append(c.w.history.transactions, t)
	outcome := t.Outcome
	if t.Mismatch {
		outcome = check.Failed
	}
	for _, item := range t.items {
		if item.writes() {
			item.Retried, item.inTxn, item.askedStatus = t.Retried, true, item.Version == 0
			c.complete(item.operation, outcome, nil)
		}
	}
}
