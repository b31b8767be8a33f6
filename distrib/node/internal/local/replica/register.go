package replica

import (
	"fmt"
	"slices"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/register"
	"github.com/cambiumdb/cambium/distrib/internal/model/vclock"
)

// ErrRegisterRebuilding means that the node lost its store, may have forgotten promises and
// accepted values, and cannot answer for the register yet. It wraps core.ErrRefused.
var ErrRegisterRebuilding = fmt.Errorf("this node is still rebuilding the key's Paxos state from other replicas: %w", core.ErrRefused)

// Step handles a proposer's request for the register of key. fence is the oldest epoch from which
// the node handles requests.
//
// rejoin is 0 unless the node has lost its store and has not yet copied all registers. Then it is
// the epoch in which the node rejoined, and Step returns ErrRegisterRebuilding for requests that
// depend on earlier state.
//
// If durable is false, a crash could undo the state in the reply. The caller must then hold the
// reply until a Sync that started after Step has completed.
func (r *Replica) Step(key []byte, fence, rejoin uint64, q *register.Request) (reply register.Reply, durable bool, err error) {
	defer r.locks.lock(key).Unlock()
	if reply, err = r.step(key, fence, rejoin, q); err != nil {
		return register.Reply{}, false, fmt.Errorf("%s request for register %q: %w", q.Kind, key, err)
	}
	return reply, r.locks.isDurable(r.locks.stripeOf(key)), nil
}

func (r *Replica) step(key []byte, fence, rejoin uint64, q *register.Request) (register.Reply, error) {
	if r.store.isOrphan(key) {
		return register.Reply{}, errNamespaceDropped
	}
	if q.Kind == register.Query && (q.Digest || !q.Have.Zero()) && rejoin == 0 {
		if reply, ok, err := r.queryIndex(key, fence, q); ok || err != nil {
			return reply, err
		}
	}
	k, err := r.store.load(key)
	if err != nil {
		return register.Reply{}, err
	}
	if !k.register.CanAnswer(q.Kind, rejoin) {
		return register.Reply{}, ErrRegisterRebuilding
	}
	s := k.register.Step(max(fence, rejoin), q, k.head.Record)
	// Sending an oversized record can take longer than the request's timeout.
	if q.Kind != register.Accept && !q.Replaces && externalBytes(&k.head, s.Reply.Data) > register.MaxBytes {
		return register.Reply{}, fmt.Errorf("%w: %w", core.ErrRecordTooLarge, core.ErrRefused)
	}
	if !s.Reply.DataOmitted {
		if err := r.store.loadValues(key, &k.head, s.Reply.Data); err != nil { // before the learned record replaces the values
			return register.Reply{}, err
		}
	}
	if !s.Save && s.Learned == nil {
		return s.Reply, nil
	}
	next := keyState{k.head, s.State}
	next.head.Record = vclock.Merge(k.head.Record, s.Learned)
	s.Reply.Learned = s.Learned != nil
	return s.Reply, r.writer.applyUpdate(key, k, next)
}

// queryIndex answers a query from the index of versions, if it changes nothing and its reply
// carries no value.
func (r *Replica) queryIndex(key []byte, fence uint64, q *register.Request) (reply register.Reply, ok bool, err error) {
	k, found, err := r.Versions.loadIndexed(key)
	if !found || err != nil {
		return reply, false, err
	}
	s := k.register.Step(fence, q, k.head.Record)
	needsValue := k.register.HasValue() && !s.Reply.Omitted
	needsData := len(s.Reply.Data) > 0 && !s.Reply.DataOmitted
	return s.Reply, s.Learned == nil && !needsValue && !needsData, nil
}

// externalBytes returns the size of the separately stored values of some versions of h.
func externalBytes(h *core.Head, some core.Record) (n int) {
	for _, m := range h.External {
		if slices.ContainsFunc(some, func(s distrib.Sibling) bool { return s.Dot == h.Record[m.Sibling].Dot }) {
			n += m.Bytes
		}
	}
	return n
}

// Learn merges decided values into the records that serve eventual reads. It does not sync, because
// the registers hold the values durably. It returns the indexes in list of the values that this
// node may lack.
func (r *Replica) Learn(list []register.Decision) (lagging []int, err error) {
	err = r.writer.writeEach(len(list), func(i int) []byte { return list[i].Key }, func(c *batch, i int) error {
		d := &list[i]
		if r.store.isOrphan(d.Key) {
			return nil
		}
		isLagging, err := r.learn(c, d)
		if err != nil {
			return fmt.Errorf("key %q: %w", d.Key, err)
		}
		if isLagging {
			lagging = append(lagging, i)
		}
		return nil
	})
	if err != nil {
		return nil, fmt.Errorf("learn %d decided values: %w", len(list), err)
	}
	slices.Sort(lagging)
	return lagging, nil
}

// learn adds the operations for one decision to c.
func (r *Replica) learn(c *batch, d *register.Decision) (lagging bool, err error) {
	k, err := r.loadForDecision(d)
	if err != nil {
		return false, err
	}
	state, record, lagging := d.Learn(&k.register, k.head.Record)
	if record == nil && state.Accepted == k.register.Accepted {
		return lagging, nil
	}
	next := keyState{k.head, state}
	next.head.HasRegister, next.head.Record = true, vclock.Merge(k.head.Record, record)
	return lagging, r.writer.update(c, d.Key, k, next)
}

// loadForDecision is like load, but uses the index of versions unless d makes the replica rewrite a
// value of the head.
func (r *Replica) loadForDecision(d *register.Decision) (keyState, error) {
	k, found, err := r.Versions.loadIndexed(d.Key)
	if err != nil {
		return k, err
	}
	next, learned, _ := d.Learn(&k.register, k.head.Record)
	accepts := next.Accepted != k.register.Accepted
	changesNothing := learned == nil && !accepts
	keepsInlineRegister := !accepts && k.head.Register != nil
	if found && (changesNothing || (!keepsInlineRegister && overwritesAll(learned, k.head.Record))) {
		return k, nil
	}
	return r.store.load(d.Key)
}
