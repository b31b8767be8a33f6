package replica

import (
	"errors"
	"fmt"
	"slices"

	"github.com/cambiumdb/cambium/distrib/internal/core"
	"github.com/cambiumdb/cambium/distrib/internal/register"
	"github.com/cambiumdb/cambium/distrib/internal/ring"
	"github.com/cambiumdb/cambium/distrib/internal/vclock"
)

// ErrRegisterRebuilding is a core.ErrRefused: the node may lack what it had promised or accepted of a register, since it has lost its
// store, and does not answer for it yet.
var ErrRegisterRebuilding = fmt.Errorf("what this node held of the register is being restored from the others: %w", core.ErrRefused)

// Step takes a request of a proposer to the register of key. fence is the oldest epoch whose requests the node takes. since is
// 0, or the epoch since which a node that has lost its store takes part again, and has not copied all registers yet: what it
// held before is refused to be told, with ErrRegister. Unless durable is true, a crash may take back what the reply tells: the
// proposer may have it when a Settle that began after it has ended. A register.Vouch has no key.
func (r *Replica) Step(key []byte, fence, since uint64, q *register.Request) (reply register.Reply, durable bool, err error) {
	if q.Kind == register.ConfirmRead {
		return r.vouch(max(fence, since), q), true, nil
	}
	defer r.lock(key).Unlock()
	if reply, err = r.step(key, fence, since, q); err != nil {
		return register.Reply{}, false, fmt.Errorf("%s of the register of %q: %w", q.Kind, key, err)
	}
	return reply, r.stripeOf(key).needs <= r.settled.Load(), nil
}

func (r *Replica) step(key []byte, fence, since uint64, q *register.Request) (register.Reply, error) {
	head := r.headKey(key)
	state, h, err := r.knows(key, head, q.Kind == register.Accept)
	if err != nil {
		return register.Reply{}, err
	}
	if !state.CanAnswer(q.Kind, since) {
		return register.Reply{}, ErrRegisterRebuilding
	}
	s := state.Step(max(fence, since), q, h.Record)
	if drawn(h.Record) && (s.Learned != nil || len(s.Reply.Data) > 0) { // the outline is not enough
		if state, h, err = r.knows(key, head, false); err != nil {
			return register.Reply{}, err
		}
		s = state.Step(max(fence, since), q, h.Record)
	}
	if err := r.fill(head, &h, s.Reply.Data); err != nil { // before what was learned replaces it
		return register.Reply{}, err
	}
	next := core.Head{LastDot: h.LastDot, Linearizable: h.Linearizable, Record: h.Record}
	if s.Learned != nil {
		next.Record = vclock.Merge(h.Record, s.Learned)
	}
	if s.State.Linearizable() && len(next.Record) > 0 {
		next.Linearizable = true
	}
	var save *register.State
	if s.Save {
		save = &s.State
	}
	r.marks.promise(state.Promised, s.State.Promised)
	changed, err := r.keep(key, head, h, next, save)
	if err != nil {
		return register.Reply{}, err
	}
	if changed && len(h.External) == 0 {
		if s.Save && q.Kind == register.Accept {
			s.State.Value.Record = owned(s.State.Value.Record)
		}
		r.knownOf(key).put(key, s.State, next)
	}
	return r.marked(q, s.Reply, next.Linearizable), nil
}

// knows returns the register of a key and the head of its record. Where an outline will do, the head's value may be blank, and what it has replaced in the
// register too.
func (r *Replica) knows(key, head []byte, outline bool) (state register.State, h core.Head, err error) {
	known := r.knownOf(key)
	if n := known.get(key); n != nil {
		if h = n.head; !outline && drawn(h.Record) {
			h, err = r.readHead(head)
		}
		return n.state, h, err
	}
	if outline {
		if o, ok := known.outline(key); ok && o.accepted != (register.Ballot{}) {
			state, h = o.draw()
			return state, h, nil
		}
	}
	if state, err = r.state(registerKey(key)); err != nil {
		return state, h, err
	}
	if h, err = r.readHead(head); err != nil {
		return state, h, err
	}
	if state.Linearizable() {
		known.put(key, state, h)
	}
	return state, h, nil
}

// keep makes next of the record h, and stores the register's state unless that is nil, as one change, and reports whether there was
// any. It is durable with the next Settle.
func (r *Replica) keep(key, head []byte, h, next core.Head, state *register.State) (changed bool, err error) {
	c := newChanges()
	if state != nil {
		b := encodings.Get().(*[]byte)
		*b = register.AppendState((*b)[:0], state)
		c.put(registerKey(key), b)
		// What is only learned need not be durable before it is told: the register has it.
		defer func() { r.stripeOf(key).needs = r.begun.Load() + 1 }()
	}
	switch {
	case next.Linearizable != h.Linearizable || !vclock.SameVersions(next.Record, h.Record):
		r.replace(c, key, head, h, next)
	case state != nil:
		r.knownOf(key).forget(key)
	default:
		return false, nil
	}
	return true, r.apply(c, core.SyncLater)
}

// Learn takes that values of registers are decided, which need not be durable: the registers have them. behind are the places in
// the list of those that this node has not accepted.
func (r *Replica) Learn(list []register.Decision) (behind []int, err error) {
	rest := make([]int, len(list))
	for i := range list {
		rest[i] = i
	}
	for len(rest) > 0 {
		var late []int
		if late, rest, err = r.learnSome(list, rest); err != nil {
			return nil, err
		}
		behind = append(behind, late...)
	}
	slices.Sort(behind)
	return behind, nil
}

// learnSome learns what is at places of a list, but for rest, whose keys others change.
func (r *Replica) learnSome(list []register.Decision, places []int) (behind, rest []int, err error) {
	got, rest, locked := r.lockSome(list, places)
	defer locked.unlock()
	c := newChanges()
	for _, at := range got {
		d := &list[at]
		head := r.headKey(d.Key)
		state, h, err := r.knows(d.Key, head, true)
		if err != nil {
			return nil, nil, fmt.Errorf("learn of the register of %q: %w", d.Key, err)
		}
		record, late := d.Learn(&state, h.Record)
		if late {
			behind = append(behind, at)
		}
		if record == nil {
			continue
		}
		next := core.Head{LastDot: h.LastDot, Linearizable: true, Record: vclock.Merge(h.Record, record)}
		if drawn(next.Record) { // not all of it is replaced
			if h, err = r.readHead(head); err != nil {
				return nil, nil, fmt.Errorf("learn of the register of %q: %w", d.Key, err)
			}
			next.Record = vclock.Merge(h.Record, record)
		}
		r.replace(c, d.Key, head, h, next)
		if o, ok := outlineOf(&state, &next, record); ok {
			c.sketches = append(c.sketches, sketch{d.Key, o})
		}
	}
	if len(c.ops) == 0 {
		return behind, rest, nil
	}
	if err := r.apply(c, core.SyncLater); err != nil {
		return nil, nil, fmt.Errorf("learn of %d registers: %w", len(got), err)
	}
	return behind, rest, nil
}

// Adopt takes over what another node had accepted in the register of key, where that is later, and reports whether it was. It
// is durable with the next Settle.
func (r *Replica) Adopt(key, state []byte) (changed bool, err error) {
	other, err := register.DecodeState(state)
	if err == nil {
		defer r.lock(key).Unlock()
		changed, err = r.adopt(key, &other)
	}
	if err != nil {
		return false, fmt.Errorf("take over the register of %q: %w", key, err)
	}
	return changed, nil
}

func (r *Replica) adopt(key []byte, other *register.State) (changed bool, err error) {
	own, err := r.state(registerKey(key))
	if err != nil {
		return false, err
	}
	next, changed := own.Adopt(other)
	if !changed {
		return false, nil
	}
	r.marks.change()
	head := r.headKey(key)
	h, err := r.readHead(head)
	if err != nil {
		return false, err
	}
	marked := core.Head{LastDot: h.LastDot, Linearizable: len(h.Record) > 0, Record: h.Record}
	_, err = r.keep(key, head, h, marked, &next)
	return true, err
}

func registerKey(key []byte) []byte {
	return core.HeadKey(core.RegisterPrefix(), ring.TokenOf(key).Hi, key)
}

// state is that of the register behind a key of the store.
func (r *Replica) state(at []byte) (s register.State, err error) {
	b, err := r.opts.Store.Get(at)
	if errors.Is(err, core.ErrNotFound) {
		return s, nil
	}
	if err != nil {
		return s, err
	}
	return register.DecodeState(b)
}

// scanRegisters calls visit for every register of a range of tokens in which a value was accepted, as Scan does.
func (r *Replica) scanRegisters(first, last uint64, visit func(token uint64, key, state []byte) error) error {
	prefix := core.RegisterPrefix()
	lower, upper := core.TokenBounds(prefix, first, last)
	return r.opts.Store.Scan(lower, upper, func(k, v []byte) error {
		token, key, _, err := core.ParseKey(prefix, k)
		if err != nil {
			return err
		}
		s, err := register.DecodeState(v)
		switch {
		case err != nil:
			return fmt.Errorf("register of %q: %w", key, err)
		case !s.Linearizable():
			return nil
		}
		return visit(token, key, v)
	})
}
