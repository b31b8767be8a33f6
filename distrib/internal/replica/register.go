package replica

import (
	"errors"
	"fmt"
	"slices"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/core"
	"github.com/cambiumdb/cambium/distrib/internal/register"
	"github.com/cambiumdb/cambium/distrib/internal/ring"
	"github.com/cambiumdb/cambium/distrib/internal/vclock"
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
	defer r.lock(key).Unlock()
	if reply, err = r.step(key, fence, rejoin, q); err != nil {
		return register.Reply{}, false, fmt.Errorf("%s request for register %q: %w", q.Kind, key, err)
	}
	return reply, r.stripeOf(key).needsSync <= r.syncsDone.Load(), nil
}

func (r *Replica) step(key []byte, fence, rejoin uint64, q *register.Request) (register.Reply, error) {
	if r.isOrphan(key) {
		return register.Reply{}, errNamespaceDropped
	}
	head := r.headKey(key)
	state, h, err := r.loadRegister(key, head, q.Kind == register.Accept || (q.Kind == register.Query && q.Digest))
	if err != nil {
		return register.Reply{}, err
	}
	if !state.CanAnswer(q.Kind, rejoin) {
		return register.Reply{}, ErrRegisterRebuilding
	}
	s := state.Step(max(fence, rejoin), q, h.Record)
	if hasPlaceholder(h.Record) && (s.Learned != nil || len(s.Reply.Data) > 0) { // the cached metadata is not enough
		if state, h, err = r.loadRegister(key, head, false); err != nil {
			return register.Reply{}, err
		}
		s = state.Step(max(fence, rejoin), q, h.Record)
	}
	// Sending an oversized record can take longer than the request's timeout.
	if q.Kind != register.Accept && !q.Replaces && externalBytes(&h, s.Reply.Data) > register.MaxBytes {
		return register.Reply{}, fmt.Errorf("%w: %w", core.ErrRecordTooLarge, core.ErrRefused)
	}
	if err := r.loadValues(head, &h, s.Reply.Data); err != nil { // before the learned record replaces the values
		return register.Reply{}, err
	}
	next := core.Head{LastDot: h.LastDot, HasRegister: h.HasRegister, Record: h.Record}
	if s.Learned != nil {
		next.Record = vclock.Merge(h.Record, s.Learned)
	}
	if s.State.HasValue() { // mark even an empty record, so that gets and scans find the value
		next.HasRegister = true
	}
	c := newBatch()
	if s.Save {
		r.putRegister(c, key, &state, &s.State)
	}
	r.replaceIfChanged(c, key, head, h, next)
	changed := len(c.ops) > 0
	if err := r.apply(c, core.SyncLater); err != nil {
		return register.Reply{}, err
	}
	if changed && len(h.External) == 0 {
		if s.Save && q.Kind == register.Accept {
			s.State.Value.Record = cloneRecord(s.State.Value.Record)
		}
		r.cacheOf(key).put(key, s.State, next)
	}
	s.Reply.Learned = s.Learned != nil
	return s.Reply, nil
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

// loadRegister returns the register state of key and the head of its record. If allowMeta is true,
// both may be rebuilt from a recordMeta, with placeholder values and without a causal context.
func (r *Replica) loadRegister(key, head []byte, allowMeta bool) (state register.State, h core.Head, err error) {
	cache := r.cacheOf(key)
	if n := cache.get(key); n != nil {
		if h = n.head; !allowMeta && hasPlaceholder(h.Record) {
			h, err = r.readHead(head)
		}
		return n.state, h, err
	}
	if allowMeta {
		if o, ok := cache.getMeta(key); ok && o.accepted != (register.Ballot{}) {
			state, h = o.expand()
			return state, h, nil
		}
	}
	if state, err = r.readState(registerKey(key)); err != nil {
		return state, h, err
	}
	if h, err = r.readHead(head); err != nil {
		return state, h, err
	}
	if state.HasValue() {
		cache.put(key, state, h)
	}
	return state, h, nil
}

// putRegister adds the operations that replace the register state old with next to c, and
// invalidates the key's cache entry.
func (r *Replica) putRegister(c *batch, key []byte, old, next *register.State) {
	r.cacheOf(key).invalidate(key)
	b := bufPool.Get().(*[]byte)
	*b = register.AppendState((*b)[:0], next)
	c.put(registerKey(key), b)
	c.moveDeadline(core.RegisterPrefix(), key, deadlineOfRegister(old), deadlineOfRegister(next))
	// Only a change of the register state delays replies until the next sync. A learned record can
	// be recovered from the registers.
	c.unsynced = append(c.unsynced, r.stripeOf(key))
}

// deleteRegister is like putRegister, but deletes the register if there is one.
func (r *Replica) deleteRegister(c *batch, key []byte, old *register.State) {
	if old.Promised.Zero() {
		return
	}
	r.cacheOf(key).invalidate(key)
	c.ops = append(c.ops, core.Op{Key: registerKey(key), Delete: true})
	c.moveDeadline(core.RegisterPrefix(), key, deadlineOfRegister(old), deadline{})
	// A reply that shows the register as empty must wait until no crash can bring it back.
	c.unsynced = append(c.unsynced, r.stripeOf(key))
}

// replaceIfChanged is like replace, but does nothing if next has the versions and the flag of h.
func (r *Replica) replaceIfChanged(c *batch, key, head []byte, h, next core.Head) {
	if next.HasRegister != h.HasRegister || !vclock.SameVersions(next.Record, h.Record) {
		r.replace(c, key, head, h, next)
	}
}

// Learn merges decided values into the records that serve eventual reads. It does not sync, because
// the registers hold the values durably. It returns the indexes in list of the values that this
// node may lack.
func (r *Replica) Learn(list []register.Decision) (lagging []int, err error) {
	err = r.forEachLockedGroup(len(list), func(i int) []byte { return list[i].Key }, func(group []int) error {
		late, err := r.learnLocked(list, group)
		lagging = append(lagging, late...)
		return err
	})
	if err != nil {
		return nil, err
	}
	slices.Sort(lagging)
	return lagging, nil
}

// learnLocked handles the decisions at the given indexes. The caller must hold their keys' locks.
func (r *Replica) learnLocked(list []register.Decision, indexes []int) (lagging []int, err error) {
	c := newBatch()
	for _, at := range indexes {
		d := &list[at]
		if r.isOrphan(d.Key) {
			continue
		}
		head := r.headKey(d.Key)
		state, h, err := r.loadRegister(d.Key, head, true)
		if err != nil {
			return nil, fmt.Errorf("learn decided value of %q: %w", d.Key, err)
		}
		record, isLagging := d.Learn(&state, h.Record)
		if isLagging {
			lagging = append(lagging, at)
		}
		if record == nil {
			continue
		}
		next := core.Head{LastDot: h.LastDot, HasRegister: true, Record: vclock.Merge(h.Record, record)}
		if hasPlaceholder(next.Record) { // the cached version survives, so its real value is needed
			if h, err = r.readHead(head); err != nil {
				return nil, fmt.Errorf("learn decided value of %q: %w", d.Key, err)
			}
			if next.Record = vclock.Merge(h.Record, record); vclock.SameVersions(next.Record, h.Record) {
				continue
			}
		}
		r.replace(c, d.Key, head, h, next)
		// A recordMeta would hide a later accepted value from reads.
		if o, ok := metaOfRegister(&state, &next, record); ok && state.Accepted.Compare(d.Ballot) <= 0 {
			c.metas = append(c.metas, metaUpdate{d.Key, o})
		}
	}
	if err := r.apply(c, core.SyncLater); err != nil {
		return nil, fmt.Errorf("store %d decided values: %w", len(indexes), err)
	}
	return lagging, nil
}

// adopt adds the operations to c that apply register.State.Adopt to the register of key. The caller
// must hold the key's lock.
func (r *Replica) adopt(c *batch, key []byte, other *register.State) error {
	own, err := r.readState(registerKey(key))
	if err != nil {
		return err
	}
	next, changed := own.Adopt(other)
	if !changed || r.isOrphan(key) {
		return nil
	}
	head := r.headKey(key)
	h, err := r.readHead(head)
	if err != nil {
		return err
	}
	marked := core.Head{LastDot: h.LastDot, HasRegister: h.HasRegister || next.HasValue(), Record: h.Record}
	r.putRegister(c, key, &own, &next)
	r.replaceIfChanged(c, key, head, h, marked)
	return nil
}

func registerKey(key []byte) []byte {
	return core.HeadKey(core.RegisterPrefix(), ring.TokenOf(key).Hi, key)
}

// readState reads the register state at a store key. A missing entry is the zero state.
func (r *Replica) readState(at []byte) (s register.State, err error) {
	b, err := r.opts.Store.Get(at)
	if errors.Is(err, core.ErrNotFound) {
		return s, nil
	}
	if err != nil {
		return s, err
	}
	return register.DecodeState(b)
}

// scanRegisters is like Scan, but visits the registers, including those that hold only a promise.
func (r *Replica) scanRegisters(first, last uint64, visit func(token uint64, key, encoded []byte, s *register.State) error) error {
	prefix := core.RegisterPrefix()
	lower, upper := core.TokenBounds(prefix, first, last)
	return r.opts.Store.Scan(lower, upper, func(k, v []byte) error {
		token, key, _, err := core.ParseKey(prefix, k)
		if err != nil {
			return err
		}
		s, err := register.DecodeState(v)
		if err != nil {
			return fmt.Errorf("decode register state of %q: %w", key, err)
		}
		return visit(token, key, v, &s)
	})
}
