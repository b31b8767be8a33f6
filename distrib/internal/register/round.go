package register

import (
	"slices"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/core"
	"github.com/cambiumdb/cambium/distrib/internal/mutants"
	"github.com/cambiumdb/cambium/distrib/internal/ring"
	"github.com/cambiumdb/cambium/distrib/internal/vclock"
)

// trustMillis is for how long a proposer's clock is trusted. Acceptors judge it by its ballots, and those that follow
// from a promise do not show it: one whose clock has leapt since would have values expire by it.
const trustMillis = 60_000

// ObserveAckedTime takes the latest time of this node that each owner has found no fault with: that of a ballot that it has answered, of whatever key.
// So one new ballot a minute keeps all promises of these owners in use.
func (p *Proposer) ObserveAckedTime(seen func(node uint64) distrib.Timestamp) {
	for _, s := range p.group.Replicas {
		if t := seen(s.Node); t > p.witnessed && p.group.Quorum(func(i int) bool { return seen(p.group.Replicas[i].Node) >= t }) {
			p.witnessed = t
		}
	}
}

// trusted reports whether a quorum has seen the clock lately.
func (p *Proposer) trusted(now distrib.Timestamp) bool {
	return now.Millis()-max(p.promised.Time, p.witnessed).Millis() <= trustMillis
}

// start begins a round if there is something to do.
func (p *Proposer) start(now distrib.Timestamp, e *Effects) {
	if p.phase != idle || len(p.queue) == 0 {
		return
	}
	n := min(len(p.queue), maxOpsPerRound)
	p.round, p.queue = p.queue[:n:n], slices.Clone(p.queue[n:])
	p.met, p.absorbed = Ballot{}, 0
	if p.ready {
		if next, results, changed := p.fold(p.promised, now); changed {
			if !p.trusted(now) {
				p.prepare(now, e)
				return
			}
			p.propose(p.promised, now, next, results, e)
			return
		}
		if len(p.queue) == 0 && p.allLate() {
			p.putBack()
			return
		}
		p.ask(now, e) // is it the last value still?
		return
	}
	if slices.ContainsFunc(p.round, func(w waiting) bool { return !w.reads() }) {
		p.prepare(now, e)
		return
	}
	p.ask(now, e)
}

// tick is a time above all that this proposer used or met.
func (p *Proposer) tick(now distrib.Timestamp) distrib.Timestamp {
	p.last = max(p.last+1, now)
	return p.last
}

// begin asks all seats.
func (p *Proposer) begin(to phase, e *Effects, request func(seat int) *Request) {
	p.phase, p.heard = to, make([]answer, len(p.group.Replicas))
	e.Sends = slices.Grow(e.Sends, len(p.group.Replicas))
	for i, s := range p.group.Replicas {
		e.Sends = append(e.Sends, Send{s.Node, request(i)})
	}
}

// prepare asks for a promise. An owner mostly has the last value itself, so the others leave a large one out.
func (p *Proposer) prepare(now distrib.Timestamp, e *Effects) {
	p.ready = false
	p.ballot = Ballot{p.group.Epoch, p.tick(now), p.node, p.run}
	own := p.group.Index(p.node)
	others := p.preparation(own >= 0)
	p.begin(preparing, e, func(i int) *Request {
		if i == own {
			return p.preparation(false)
		}
		return others
	})
}

func (p *Proposer) preparation(digest bool) *Request {
	return &Request{Kind: Prepare, Ballot: p.ballot, Have: p.known, Digest: digest, Decided: p.decided}
}

// ask asks what the last value is. One seat sends it where the proposer knows none, for the others their ballots will do.
func (p *Proposer) ask(now distrib.Timestamp, e *Effects) {
	p.ballot = Ballot{p.group.Epoch, p.tick(now), p.node, p.run}
	digest := p.question(true)
	sender := max(0, slices.IndexFunc(p.group.Replicas, func(s ring.Replica) bool { return s.Node == p.node }))
	p.begin(asking, e, func(i int) *Request {
		if i == sender && p.known.Zero() {
			return p.question(false)
		}
		return digest
	})
}

func (p *Proposer) question(digest bool) *Request {
	return &Request{Kind: Query, Ballot: p.ballot, Have: p.known, Digest: digest, Decided: p.decided}
}

// fold carries out the round on the last value, to be proposed at a ballot.
func (p *Proposer) fold(at Ballot, now distrib.Timestamp) (next Value, results []Result, changed bool) {
	p.round = slices.DeleteFunc(p.round, func(w waiting) bool { return w.gone })
	ops := make([]Operation, 0, 1) // mostly enough, and on the stack
	for _, w := range p.round {
		ops = append(ops, w.Operation)
	}
	strays := UnmergedWrites(&p.base, p.strays)
	p.absorbed = len(strays)
	time := max(at.Time, now)
	next, results, changed = Apply(absorb(p.base, time, strays), time, ops)
	return next, results, changed || len(strays) > 0
}

// propose asks to take a value at a ballot that a quorum has promised.
func (p *Proposer) propose(at Ballot, now distrib.Timestamp, next Value, results []Result, e *Effects) {
	p.ballot, p.proposed, p.results, p.strays = at, next, results, nil
	for i := range p.round {
		if w := &p.round[i]; results[i].changed && w.sent.Zero() {
			w.sent, w.made = at, max(at.Time, now)
		}
	}
	p.last = max(p.last, at.Next().Time)
	r := &Request{Kind: Accept, Ballot: at, Next: at.Next(), Value: next, Decided: p.decided}
	p.begin(accepting, e, func(int) *Request { return r })
}

// HandleReply takes what a node said. It keeps reply, which must not change any more.
func (p *Proposer) HandleReply(now distrib.Timestamp, node uint64, reply *Reply) (e Effects) {
	state := agreed
	if !reply.OK {
		state = denied
	}
	p.hear(now, node, reply.Kind, reply.Ballot, answer{state: state, reply: reply}, &e)
	return e
}

// HandleNoReply takes that the answer of a node to a request is not waited for any more. sent is false where the request cannot have
// reached it.
func (p *Proposer) HandleNoReply(now distrib.Timestamp, node uint64, r *Request, sent bool) (e Effects) {
	state := missing
	if sent {
		state = lost
	}
	p.hear(now, node, r.Kind, r.Ballot, answer{state: state}, &e)
	return e
}

func (p *Proposer) hear(now distrib.Timestamp, node uint64, kind RequestKind, ballot Ballot, a answer, e *Effects) {
	i := p.group.Index(node)
	if i >= 0 && (a.state == agreed || a.state == denied) {
		p.note(i, a.reply.PreemptCount) // also of a round that is over
	}
	if i < 0 || !p.phase.awaits(kind) || ballot != p.ballot || p.heard[i].state != awaited {
		return // of a round that is over
	}
	p.heard[i] = a
	switch a.state {
	case denied:
		if p.met.Compare(a.reply.Promised) < 0 {
			p.met = a.reply.Promised
		}
		p.last = max(p.last, p.met.Time)
		if epoch := max(a.reply.Fence, a.reply.Promised.Epoch); epoch > p.group.Epoch {
			e.NewerEpoch = epoch
		}
	case agreed:
		p.last = max(p.last, a.reply.Accepted.Time)
		if !a.reply.Accepted.Zero() && len(a.reply.Data) > 0 {
			p.strays = vclock.Merge(p.strays, a.reply.Data)
		}
	}
	p.advance(now, e)
}

// have reports whether the seats in any of some states are a quorum.
func (p *Proposer) have(states ...answerState) bool {
	return p.group.Quorum(func(i int) bool { return slices.Contains(states, p.heard[i].state) })
}

// advance ends the round if it can be.
func (p *Proposer) advance(now distrib.Timestamp, e *Effects) {
	switch {
	case p.have(agreed) || p.phase == asking && mutants.Enabled(mutants.ReadFromOneReplica):
		switch p.phase {
		case asking:
			p.asked(now, e)
		case preparing:
			p.prepared(now, e)
		case accepting:
			p.accepted(now, e)
		}
	case p.have(agreed, awaited):
	case p.have(agreed, denied):
		p.lose(e)
	case p.have(agreed, denied, awaited):
	case p.phase == accepting && p.unheard():
	default:
		p.fail(now, e)
	}
}

// unheard reports whether no owner is known to have taken the proposal, or lost, and one may still say so: if all do, nothing happened.
func (p *Proposer) unheard() bool {
	waits := false
	for i := range p.heard {
		a := &p.heard[i]
		if a.state != awaited && !a.untaken(p.ballot) {
			return false
		}
		waits = waits || a.state == awaited
	}
	return waits
}

// highest is the highest ballot of those who agreed, and whether the value is known to be decided: accepted by a quorum of
// them. open says that this may show yet.
func (p *Proposer) highest() (b Ballot, held, open bool) {
	first := true
	for _, a := range p.heard {
		if a.state == agreed && (first || a.reply.Accepted.Compare(b) > 0 && !mutants.Enabled(mutants.UseFirstAccepted)) {
			b, first = a.reply.Accepted, false
		}
	}
	holds := func(i int) bool {
		a := &p.heard[i]
		return a.state == agreed && a.reply.Accepted == b && !a.reply.Copied
	}
	held = p.group.Quorum(holds)
	open = p.group.Quorum(func(i int) bool { return holds(i) || p.heard[i].state == awaited })
	return b, held, open
}

// learn takes the value of the ballot b as the base if it is known or came with an answer.
func (p *Proposer) learn(b Ballot) bool {
	if b == p.known && !b.Zero() {
		return true
	}
	for _, a := range p.heard {
		if a.state == agreed && a.reply.Accepted == b && !a.reply.Omitted {
			p.known, p.base = b, a.reply.Value
			return true
		}
	}
	return false
}

// data is what those who agreed hold of a key of which nothing was accepted.
func (p *Proposer) data() (list []core.Record) {
	for _, a := range p.heard {
		if a.state == agreed && a.reply.Accepted.Zero() && len(a.reply.Data) > 0 {
			list = append(list, a.reply.Data)
		}
	}
	return list
}

// asked ends the question for the last value: it is answered from, if a quorum holds it and nothing changes. Else a round begins.
func (p *Proposer) asked(now distrib.Timestamp, e *Effects) {
	b, held, open := p.highest()
	held = held || mutants.Enabled(mutants.ReadFromOneReplica)
	if !held && open {
		return
	}
	p.ready = p.ready && b == p.known
	if !held || b.Zero() && len(p.data()) > 0 {
		p.prepare(now, e)
		return
	}
	switch {
	case b.Zero() && p.ready: // base has its birth
	case b.Zero():
		p.known, p.base = Ballot{}, Value{}
	case !p.learn(b):
		p.fetch(b, p.question(false), e)
		return
	default:
		p.decided = b
	}
	next, results, changed := p.fold(p.promised, now)
	switch {
	case !changed:
		p.settle(now, results, e)
	case p.ready && p.trusted(now):
		p.propose(p.promised, now, next, results, e)
	default:
		p.prepare(now, e)
	}
}

// fetch asks a holder of the last value for it, with r. What it had answered counts no more.
func (p *Proposer) fetch(b Ballot, r *Request, e *Effects) {
	for i, a := range p.heard {
		if a.state == agreed && a.reply.Accepted == b {
			p.heard[i] = answer{again: true}
			e.Sends = append(e.Sends, Send{p.group.Replicas[i].Node, r})
			return
		}
	}
}

// prepared goes on with a promised ballot: from the last value that was or may have been decided, or from what the replicas hold
// where there is none.
func (p *Proposer) prepared(now distrib.Timestamp, e *Effects) {
	if now.Millis()-p.ballot.Time.Millis() > trustMillis { // the clock has leapt since the owners saw it
		p.prepare(now, e)
		return
	}
	b, held, _ := p.highest()
	if b.Zero() {
		data := p.data()
		p.known, p.base = b, Promote(p.ballot, data...)
		held = held && len(data) == 0
	} else if !p.learn(b) {
		if !p.valueAwaited() {
			p.fetch(b, p.preparation(false), e)
		}
		return
	}
	open := p.judge(held, e)
	next, results, changed := p.fold(p.ballot, now)
	if changed || open || !held && !mutants.Enabled(mutants.ReadUndecidedValue) {
		p.propose(p.ballot, now, next, results, e)
		return
	}
	p.ready, p.promised = true, p.ballot
	if !b.Zero() {
		p.decided = b
	}
	p.settle(now, results, e)
}

// valueAwaited reports whether a promise is awaited that brings its value, however large.
func (p *Proposer) valueAwaited() bool {
	for i, a := range p.heard {
		if a.state == awaited && (a.again || p.group.Replicas[i].Node == p.node) {
			return true
		}
	}
	return false
}

// judge finds out what became of earlier proposals of the round's operations. Those of which base knows nothing cannot be decided any
// more once a later value is: held says that base is. open says that there are others, which end with the decision of this round.
func (p *Proposer) judge(held bool, e *Effects) (open bool) {
	for i := range p.round {
		switch w := &p.round[i]; {
		case w.gone || w.sent.Zero() || p.base.has(w.ID):
		case p.base.EvictedUpTo >= w.made, p.base.over(w.ID):
			p.giveUp(w, e)
		case held && p.known.Compare(w.sent) > 0:
			w.sent = Ballot{}
		default:
			open = true
		}
	}
	return open
}

// accepted takes that the proposed value is decided.
func (p *Proposer) accepted(now distrib.Timestamp, e *Effects) {
	p.known, p.base, p.decided = p.ballot, p.proposed, p.ballot
	p.promised = p.ballot.Next()
	p.ready = p.group.Quorum(func(i int) bool {
		return p.heard[i].state == agreed && p.heard[i].reply.Promised == p.promised
	})
	e.Decided = p.ballot
	p.settle(now, p.results, e)
}
