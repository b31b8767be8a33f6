package txn

import (
	"bytes"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/register"
)

// state is a state of the whole system. Its parts are interned, so that it is small and comparable.
type state struct {
	registers [numRegisters]id
	clients   [maxClients]id // positions; zero after the last call
	sent      id             // the set of messages that can be executed
	intents   id             // the set of intents that have ever been stored, and so can be pushed
	raises    uint8          // how often a floor may still raise a version
	reaps     uint8          // how many registers may still be reaped
	evictions uint8          // how many registers may still forget their histories

	// The specification executes each call at the moment when its Put is applied.
	serial   values
	writers  [numKeys]uint8 // the bit of the call that has written each value
	existed  [maxClients]id // the set of the serial values since the client's snapshot began
	applied  uint8          // the calls that have taken effect, with or without writes
	wrote    uint8          // the calls that have taken effect with writes
	excluded uint8          // the calls that must never write, according to an answer
}

// message is a step that has been sent.
type message struct {
	Step
	text     string
	register int
	decision decision // takes effect if the step is a Put with an ID, and is applied
	retried  id       // the repetition of such a Put
}

// heldKey is an intent that another operation may have found.
type heldKey struct {
	key, slot int
	intent    *register.Intent
}

// execution is the result of a message on a register.
type execution struct {
	next    id
	reply   id // zero for the verdict Held
	applied bool
}

// pushment is the result of Abort on a slot.
type pushment struct {
	slot id
	end  id // the message from End
}

// explorer holds the interned parts of the states of one scenario, and memoizes their transitions.
type explorer struct {
	scenario
	calls []*call

	values    table[register.Value]
	messages  table[*message]
	replies   table[Reply]
	positions table[*position]
	held      table[heldKey]
	sets      table[[]id]

	executions   map[[2]id]execution
	pushments    map[[2]id]pushment
	heldIn       map[[2]id]id
	unions       map[[2]id]id
	afterReplies map[[3]id]id
	firstOf      map[id]id // by the final position of the previous call
	lost, failed id        // replies with the outcomes Unknown and Failed

	reached   map[outcome]bool
	violation string
}

// outcome is the answer to a call.
type outcome struct {
	call   byte
	answer string
}

func (e *explorer) require(ok bool, violation string) {
	if !ok && e.violation == "" {
		e.violation = violation
	}
}

func (e *explorer) value(v register.Value) id {
	ballot := register.Ballot{Epoch: 1}
	return e.values.intern(string(register.AppendState(nil, &register.State{Accepted: ballot, Value: v})), func() register.Value { return v })
}

func (e *explorer) reply(r register.Result) id {
	reply := Reply{Outcome: r.Outcome, Verdict: r.Verdict, Record: r.Record, Version: r.Version}
	if r.Outcome != register.OK {
		reply = Reply{Outcome: r.Outcome, Verdict: r.Verdict, Err: errLost}
	}
	return e.replies.intern(string(register.AppendResult(nil, &reply.Result)), func() Reply { return reply })
}

func registerOf(key []byte) int {
	for client := range maxClients {
		if bytes.Equal(key, slotKey(client)) {
			return numKeys + client
		}
	}
	return bytes.Index([]byte(keyNames), key)
}

func (e *explorer) message(step Step, d decision) id {
	m := &message{Step: step, register: registerOf(step.Key)}
	op := &step.Op
	if op.Kind == register.Put && op.ID != (distrib.OpID{}) {
		m.decision = d
		if !op.Retried {
			repeated := step
			repeated.Op.Retried = true
			m.retried = e.message(repeated, d)
		}
	}
	return e.messages.intern(fmt.Sprint(m.register, m.decision, op.Earliest, register.AppendOperation(nil, op)), func() *message {
		kind := [...]string{"Get", "Put", "OpStatus", "Barrier", "Intend", "Resolve", "Release"}[op.Kind]
		attempt := op.ID
		if op.Txn != nil {
			attempt = op.Txn.Intent.Attempt
		}
		m.text = fmt.Sprintf("%s %s (ID %x..%x, version %d, retried %t)", kind, registerName(m.register), attempt[:2], attempt[15], op.Version, op.Retried)
		return m
	})
}

func registerName(i int) string {
	if i < numKeys {
		return keyNames[i : i+1]
	}
	return fmt.Sprint("slot ", i-numKeys)
}

// execute applies a message to a value.
func (e *explorer) execute(m, value id) execution {
	return memo(e.executions, [2]id{m, value}, func() execution {
		v, op := e.values.items[value], e.messages.items[m].Op
		if op.Kind == register.Put && op.ID == (distrib.OpID{}) {
			// At most one Put succeeds at each version, so one generated ID for each suffices.
			op.ID, op.Since = distrib.OpID{0xC0, byte(op.Version)}, max(now, v.EvictedUpTo+1)
		}
		next, results, _ := register.Apply(v, now, []register.Operation{op})
		x := execution{next: e.value(next), applied: op.Kind == register.Put && results[0].Verdict == register.Done}
		if results[0].Verdict != register.Held {
			x.reply = e.reply(results[0])
		}
		return x
	})
}

// heldKey returns the intent on a key, or zero.
func (e *explorer) heldKey(s *state, key int) id {
	intent := e.values.items[s.registers[key]].Intent
	if intent == nil {
		return 0
	}
	return memo(e.heldIn, [2]id{id(key), s.registers[key]}, func() id {
		return e.held.intern(fmt.Sprint(key, intent.Attempt, intent.SlotVersion), func() heldKey {
			return heldKey{key, registerOf(core.SlotKey(intent.Attempt)), intent}
		})
	})
}

// push returns what Abort and End would do about an intent.
func (e *explorer) push(s *state, held id) pushment {
	h := e.held.items[held]
	slot := s.registers[h.slot]
	return memo(e.pushments, [2]id{held, slot}, func() pushment {
		_, err := Abort(func(...Step) []Reply { return []Reply{e.replies.items[e.lost]} }, h.intent)
		e.require(err != nil, "a verdict needs no reply")
		record, err := Abort(func(steps ...Step) []Reply {
			x := e.execute(e.message(steps[0], decision{}), slot)
			slot = x.next
			return []Reply{e.replies.items[x.reply]}
		}, h.intent)
		e.require(err == nil, "a verdict has failed")
		return pushment{slot, e.message(record.End(h.intent.Attempt, []byte(registerName(h.key))), decision{})}
	})
}

// deliver executes a message, and returns its reply.
func (e *explorer) deliver(s *state, m id) id {
	msg := e.messages.items[m]
	before := s.registers[msg.register]
	x := e.execute(m, before)
	s.registers[msg.register] = x.next
	switch {
	case x.applied && msg.decision.call != nil:
		e.serialize(s, msg.decision)
	case msg.Op.Earliest == expiresAt && x.next != before && s.serial[msg.register] == initial:
		s.serial[msg.register] = absent
		e.noteSerial(s)
	}
	return x.reply
}

// serialize executes a decision in the specification.
func (e *explorer) serialize(s *state, d decision) {
	c := d.call
	current := s.serial.only(c.keys) == d.read
	if !current && d.writes == "" {
		return // the call may have given up and released its keys; checkAnswer rejects a result
	}
	e.require(current, "a transaction has committed after a stale read")
	e.require(s.applied&c.bit() == 0, "a call has taken effect twice")
	s.applied |= c.bit()
	if d.writes == "" {
		return
	}
	e.require(s.wrote&e.sameRequest(c) == 0, "a request has taken effect twice")
	s.wrote |= c.bit()
	for _, k := range d.writes {
		s.serial[k-'x'], s.writers[k-'x'] = c.name, c.bit()
		if c.deletes {
			s.serial[k-'x'] = absent
		}
	}
	e.noteSerial(s)
}

// sameRequest returns the bits of c and of the other calls with its ID and checksum.
func (e *explorer) sameRequest(c *call) (bits uint8) {
	for _, other := range e.calls {
		if other == c || (c.id != 0 && other.id == c.id && other.checksum == c.checksum) {
			bits |= other.bit()
		}
	}
	return bits
}

// member returns v as a member of a set.
func (v values) member() id { return 1<<24 | id(v[0])<<16 | id(v[1])<<8 | id(v[2]) }

// noteSerial adds the current serial values to the results that each running snapshot may have.
func (e *explorer) noteSerial(s *state) {
	for client, set := range s.existed {
		if set != 0 {
			s.existed[client] = e.with(set, s.serial.only(e.positions.items[s.clients[client]].call.keys).member())
		}
	}
}

// moveTo puts a client at a position. If its call has returned, the next call starts.
func (e *explorer) moveTo(s *state, client int, to id) {
	s.clients[client] = to
	if to == 0 {
		return
	}
	p := e.positions.items[to]
	for _, m := range p.sends {
		if msg := e.messages.items[m]; msg.Op.Kind != register.Get {
			s.sent = e.with(s.sent, m)
			if msg.retried != 0 {
				s.sent = e.with(s.sent, msg.retried)
			}
		}
	}
	if p.awaits != nil {
		return
	}
	e.checkAnswer(s, client, p)
	s.existed[client] = 0
	e.moveTo(s, client, memo(e.firstOf, to, func() id {
		if p.call.next == nil || (p.endSlot.Unfinished && p.call.next.kind == try) {
			return 0
		}
		return e.position(p.call.next, p.endSlot, nil, batchReplies{})
	}))
}

// checkAnswer compares the answer of a call with the specification.
func (e *explorer) checkAnswer(s *state, client int, p *position) {
	c, request := p.call, e.sameRequest(p.call)
	answer := "ok"
	switch _, unknown := errors.AsType[*UnknownError](p.err); {
	case errors.Is(p.err, ErrHistoryExpired):
		answer = "expired"
	case unknown, c.kind == retire && p.err != nil:
		answer = "unknown"
	case c.kind == retire:
	case errors.Is(p.err, ErrCancelled):
		answer = "cancelled"
		s.excluded |= request
	case p.err != nil && !errors.Is(p.err, errRefused):
		answer = "failed"
		if errors.Is(p.err, ErrConflict) {
			answer = "conflict"
		}
		s.excluded |= c.bit()
	case c.isRead():
		answer = strings.ReplaceAll(string(p.decision.read[:]), "\x00", "-")
		e.require(slices.Contains(e.sets.items[s.existed[client]], p.decision.read.member()), "a read has returned values that did not exist during the call")
	case p.result.AlreadyApplied:
		answer = "already"
		e.require(s.wrote&request != 0, "a request is reported as applied, but is not")
		e.checkResolved(s, request)
	default:
		e.require(s.applied&c.bit() != 0, "a call has returned a result without a commit on current reads")
		e.checkResolved(s, c.bit())
		if p.err != nil {
			answer = "refused"
			s.excluded |= c.bit()
		}
		if c.retried && p.decision.writes == "" {
			s.excluded |= request
		}
	}
	e.reached[outcome{c.name, answer}] = true
}

// checkResolved requires that the records have all writes of the given calls, or later ones.
func (e *explorer) checkResolved(s *state, calls uint8) {
	for key, writer := range s.writers {
		e.require(writer&calls == 0 || valueOf(e.values.items[s.registers[key]].Record) == s.serial[key], "an acknowledged write is not in the record")
	}
}

// check verifies the invariants of a state.
func (e *explorer) check(s *state) {
	e.require(s.wrote&s.excluded == 0, "a request has taken effect, contrary to an answer")
	for key := range numKeys {
		value := s.registers[key]
		stored := valueOf(e.values.items[value].Record)
		e.require(stored < 'A' || s.wrote>>(stored-'A')&1 != 0, "a record has a value that is not committed")
		if held := e.heldKey(s, key); held != 0 {
			value = e.execute(e.push(s, held).end, value).next
		}
		e.require(valueOf(e.values.items[value].Record) == s.serial[key], "a key, once pushed, differs from the serial execution")
	}
}

// learnVerdicts sends the End of every intent whose verdict is final. A message need never be
// executed, so sending it at the earliest moment covers all later ones, and saves their states.
func (e *explorer) learnVerdicts(s *state) {
	for key := range numKeys {
		if held := e.heldKey(s, key); held != 0 {
			s.intents = e.with(s.intents, held)
		}
	}
	for _, held := range e.sets.items[s.intents] {
		if result := e.push(s, held); result.slot == s.registers[e.held.items[held].slot] {
			s.sent = e.with(s.sent, result.end)
		}
	}
}

// step describes a transition for a trace.
type step struct {
	what    string
	subject int // a register
	message id
}

// successors calls visit with each state that can follow from s.
func (e *explorer) successors(s *state, visit func(*state, step)) {
	next := new(state)
	emit := func(how step) {
		if *next != *s {
			e.learnVerdicts(next)
			visit(next, how)
		}
		*next = *s
	}
	*next = *s
	for client, at := range s.clients {
		if at != 0 {
			e.clientSteps(next, client, emit)
		}
	}
	for _, m := range e.sets.items[s.sent] {
		e.deliver(next, m)
		emit(step{what: "execute without a reply", message: m})
	}
	for _, held := range e.sets.items[s.intents] {
		slot, result := e.held.items[held].slot, e.push(s, held)
		next.registers[slot] = result.slot
		emit(step{what: "abort the attempt in", subject: slot})
	}
	for i := range numKeys + len(e.clients) {
		v := e.values.items[s.registers[i]]
		if since, dead := v.DeadSince(); dead && s.reaps > 0 {
			// This is the lowest floor that allows it.
			next.registers[i] = e.value(register.Value{Version: v.Version, ActorEpoch: 1, ReapedCounter: v.Version, LastCounter: v.Version, EvictedUpTo: since})
			next.reaps--
			emit(step{what: "reap", subject: i})
		}
		if s.evictions > 0 && i < numKeys && len(v.History) > 0 {
			evicted := v
			evicted.History, evicted.EvictedUpTo = nil, now
			next.registers[i] = e.value(evicted)
			next.evictions--
			emit(step{what: "evict the history of", subject: i})
		}
		if s.raises > 0 {
			v.Version++
			next.registers[i] = e.value(v)
			next.raises--
			emit(step{what: "raise the version of", subject: i})
		}
	}
}

// clientSteps emits each reply that a client can get next. emit restores s.
func (e *explorer) clientSteps(s *state, client int, emit func(step)) {
	at := s.clients[client]
	p := e.positions.items[at]
	timedOut := at
	for i, m := range p.awaits {
		if p.partial[i] != 0 {
			continue
		}
		msg := e.messages.items[m]
		for _, m := range [...]id{m, msg.retried} {
			if m == 0 || e.execute(m, s.registers[msg.register]).reply == 0 {
				continue
			}
			if p.call.isRead() { // it begins as late as possible
				s.existed[client] = e.with(s.existed[client], s.serial.only(p.call.keys).member())
			}
			e.moveTo(s, client, e.afterReply(at, i, e.deliver(s, m)))
			emit(step{what: "execute and answer", message: m})
		}
		if msg.retried != 0 && s.applied&p.call.bit() == 0 {
			s.sent = e.with(e.with(s.sent, -m), -msg.retried)
			e.moveTo(s, client, e.afterReply(at, i, e.failed))
			emit(step{what: "fail for good", message: m})
		}
		timedOut = e.afterReply(timedOut, i, e.lost)
	}
	// An error says nothing about the registers, so the rest of a batch can fail at once.
	e.moveTo(s, client, timedOut)
	emit(step{what: "time out the unanswered steps in the batch of", message: p.awaits[0]})
}
