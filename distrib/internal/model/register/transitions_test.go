package register

import (
	"fmt"
	"slices"

	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/vclock"
)

// transition is an event and its effect on a copy of the world. step returns a description of the
// violated invariant, or "".
type transition struct {
	event
	step func(*world) string
}

// after returns the world that results from a transition.
func (w *world) after(t transition) (next *world, violation string) {
	n := *w
	violation = t.step(&n)
	n.clean()
	return &n, violation
}

// transitions returns all transitions that are enabled in w.
func (w *world) transitions() (list []transition) {
	try := func(e event, step func(*world) string) { list = append(list, transition{e, step}) }
	for i := range w.net {
		for _, m := range w.net[i] {
			switch {
			case m.request != nil && m.request.Kind == Accept && w.s.reap != nil && w.s.reap.lateAccepts && w.reapSteps() < stepAdvance:
			case m.request != nil && !(w.s.dead && w.epoch > 1 && m.node == 2):
				try(event{"deliver", m.prop, m.node, m}, func(n *world) string { return n.deliver(m, true) })
				if w.s.syncReplies {
					try(event{"reply lost", m.prop, m.node, m}, func(n *world) string { return n.deliver(m, false) })
				}
				if w.cut < w.s.cuts && !m.delivered {
					try(event{"not sent", m.prop, m.node, m}, func(n *world) string {
						n.cut++
						n.replace(m)
						return n.step(m.prop, func(p *Proposer) Effects { return p.HandleNoReply(0, uint64(m.node+1), m.request, false) })
					})
				}
			case m.reply != nil:
				try(event{"deliver", m.node, m.prop, m}, func(n *world) string {
					return n.step(m.prop, func(p *Proposer) Effects { return p.HandleReply(0, uint64(m.node+1), m.reply) })
				})
			}
		}
	}
	for i, p := range w.props {
		if (i == 1 && w.epoch < w.s.secondEpoch) || (w.s.reap != nil && i == 0 && w.reapSteps() < w.s.reap.holdBack) {
			continue
		}
		if w.hasNextOperation(i) && (w.open[i] == 0 || w.s.concurrent) && (i == 0 || p.group.Epoch >= w.s.secondEpoch) {
			try(event{name: "submit", a: i, b: w.next[i]}, func(n *world) string { return n.submit(i) })
		}
		if p.phase == preempted && w.retried[i] < w.s.retries {
			try(event{name: "retry", a: i}, func(n *world) string {
				n.retried[i]++
				return n.step(i, func(p *Proposer) Effects { return p.Retry(0) })
			})
		}
		if p.HasDeferred() {
			try(event{name: "release", a: i}, func(n *world) string { return n.step(i, func(p *Proposer) Effects { return p.ReleaseFailed(0) }) })
		}
		w.failures(i, try)
		if p.group.Epoch < w.epoch && (i == 1 || !w.s.staleProposer) {
			try(event{name: "move", a: i}, func(n *world) string {
				return n.step(i, func(p *Proposer) Effects { return p.SetGroup(0, w.s.group(p.group.Epoch+1)) })
			})
		}
	}
	if w.crashed < w.s.crashes {
		for i, a := range w.nodes[:3] {
			try(event{name: "crash", a: i}, func(n *world) string {
				n.crashed++
				n.setNode(i, &acceptor{state: a.durable, durable: a.durable, data: a.durableData, durableData: a.durableData, fence: a.fence})
				return ""
			})
		}
	}
	w.eventualTransitions(try)
	if w.s.ownerChange || w.s.wiped {
		w.topologyTransitions(try)
	}
	if w.s.reap != nil {
		w.reapTransitions(try)
	}
	return list
}

// eventualTransitions adds the transitions in which an eventual write or a repair changes a record.
func (w *world) eventualTransitions(try func(event, func(*world) string)) {
	for i, a := range w.nodes[:w.owners()] {
		for _, letter := range w.s.writes {
			if write := w.writes[letter-'f']; write == nil || lacks(a.data, write) {
				try(event{name: "store " + string(letter), a: i}, func(n *world) string {
					if write == nil {
						n.beginWrite(letter, a.data)
					}
					n.merge(i, n.writes[letter-'f'])
					return ""
				})
			}
		}
		for j, from := range w.nodes[:w.owners()] {
			if w.repaired < w.s.repairs && lacks(a.data, from.data) {
				try(event{name: "repair", a: j, b: i}, func(n *world) string {
					n.repaired++
					n.merge(i, from.data)
					return ""
				})
			}
		}
	}
}

// beginWrite fixes the version of an eventual write that overwrites the given record.
func (w *world) beginWrite(letter rune, past core.Record) {
	write := eventual(string(letter))
	write[0].Past = vclock.Context(past)
	w.writes[letter-'f'] = write
	w.mon.started |= mask(write)
	w.mon.pasts[letter-'f'] = mask(past) | w.mon.overwrittenBy(mask(past))
}

// merge adds versions to the record of node i. If nodes can crash, the record stays unsynced until
// the node's next reply.
func (w *world) merge(i int, versions core.Record) {
	a := *w.nodes[i]
	a.data = vclock.Merge(a.data, versions)
	if w.s.crashes == 0 {
		a.durableData = a.data
	}
	w.setNode(i, &a)
}

// acknowledgedWrites returns the eventual writes that a majority stores durably. The model does not
// fence eventual writes, so it acknowledges none in a scope where an owner can go away.
func (w *world) acknowledgedWrites() (writes byte) {
	for _, write := range w.writes {
		if write != nil && !w.s.ownerChange && !w.s.wiped && groups[1].Quorum(func(i int) bool { return !lacks(w.nodes[i].durableData, write) }) {
			writes |= mask(write)
		}
	}
	return writes
}

// failures adds the failure transitions of proposer i.
func (w *world) failures(i int, try func(event, func(*world) string)) {
	p := w.props[i]
	if w.lost < w.s.losses && len(p.responses) > 0 {
		r := &Request{Kind: [...]RequestKind{querying: Query, preparing: Prepare, accepting: Accept}[p.phase], Ballot: p.ballot}
		for index, a := range p.responses {
			if a.state == respPending {
				try(event{name: "lost", a: i, b: index}, func(n *world) string {
					n.lost++
					return n.step(i, func(p *Proposer) Effects { return p.HandleNoReply(0, p.group.Replicas[index].Node, r, true) })
				})
			}
		}
	}
	if w.expired < w.s.expires && w.open[i] > 0 {
		waits := slices.Concat(p.round, p.queue)
		for _, l := range p.failed {
			waits = append(waits, pendingOp{Operation: l.Operation})
		}
		for _, o := range p.pipeline {
			waits = append(waits, pendingOp{Operation: o})
		}
		for _, o := range waits {
			if !o.answered {
				try(event{name: "expire", a: i, b: int(o.ID[0])}, func(n *world) string {
					n.expired++
					return n.step(i, func(p *Proposer) Effects { return p.Expire(o.ID) })
				})
			}
		}
	}
	if w.restarts < w.s.restarts && i == 0 {
		try(event{name: "restart", a: i}, func(n *world) string {
			n.restarts++
			n.open[i] = 0 // its pending operations are never answered
			n.props[i] = n.proposer(i, p.incarnation+1)
			n.hashProposer(i)
			return ""
		})
	}
}

// barrier reports whether every live node rejects requests from the first epoch.
func (w *world) barrier() bool {
	for i, a := range w.nodes[:w.owners()] {
		if a.fence < 2 && !(w.s.dead && i == 2) && !w.s.mutant.noFence {
			return false
		}
	}
	return true
}

// owners returns the number of nodes in the scope.
func (w *world) owners() int {
	if w.s.ownerChange {
		return 4
	}
	return 3
}

// isCopySource reports whether node i is copied from. That holds for every live old owner except
// the node that receives the copy.
func (w *world) isCopySource(i int) bool {
	return i < 2 || (i == 2 && w.s.ownerChange && !w.s.dead)
}

// copyComplete reports whether all sources have been copied.
func (w *world) copyComplete() bool {
	for i := range 3 {
		if w.isCopySource(i) && !w.nodes[i].copied && !w.s.mutant.noCopy {
			return false
		}
	}
	return true
}

// topologyTransitions adds the steps of an owner change, or of a wiped node's return. The second
// epoch begins, and every owner fences the first. After that barrier, the new or wiped node copies
// the state of the others. An owner change then enters a third epoch. That needs no fence, because
// the quorums of the second and third epochs intersect.
func (w *world) topologyTransitions(try func(event, func(*world) string)) {
	to := w.owners() - 1
	set := func(n *world, i int, change func(a *acceptor)) string {
		a := *n.nodes[i]
		change(&a)
		n.setNode(i, &a)
		return ""
	}
	switch {
	case w.s.wiped && !w.lostStore:
		try(event{name: "wipe", a: to}, func(n *world) string {
			n.lostStore = true
			since := uint64(2)
			if n.s.mutant.answerBeforeCopy {
				since = 0
			}
			n.setNode(to, &acceptor{fence: 2, since: since})
			return ""
		})
	case w.epoch == 1 || (w.epoch == 2 && w.s.ownerChange && w.copyComplete()):
		try(event{name: "epoch", a: int(w.epoch)}, func(n *world) string {
			n.epoch++
			return ""
		})
	}
	for i, a := range w.nodes[:w.owners()] {
		if a.fence < 2 && w.epoch > 1 && !w.s.mutant.noFence {
			try(event{name: "fence", a: i}, func(n *world) string {
				return set(n, i, func(a *acceptor) { a.fence = 2 })
			})
		}
	}
	if w.epoch != 2 || (!w.barrier() && !w.s.mutant.earlyCopy) {
		return
	}
	for i, a := range w.nodes[:3] {
		switch {
		case !w.isCopySource(i) || a.copied:
		case a.read == nil:
			try(event{name: "read", a: i}, func(n *world) string {
				set(n, i, func(a *acceptor) { a.read, a.readData = &a.state, a.data })
				if n.s.dead || n.s.wiped {
					return ""
				}
				return n.adopt(i, to) // in the same step, to limit the number of states
			})
		default:
			try(event{name: "adopt", a: i}, func(n *world) string { return n.adopt(i, to) })
		}
	}
}

// adopt makes node to adopt the state and the record that it has read from node from.
func (w *world) adopt(from, to int) string {
	source, a := *w.nodes[from], *w.nodes[to]
	a.state, _ = a.state.Adopt(source.read)
	if !w.s.mutant.noRecordCopy {
		a.data = vclock.Merge(a.data, source.readData)
	}
	a.durable, a.durableData = a.state, a.data
	source.read, source.readData, source.copied = nil, nil, true
	w.setNode(from, &source)
	if w.copyComplete() {
		a.since = 0
	}
	w.setNode(to, &a)
	return ""
}

// hasNextOperation reports whether the script of proposer i can continue. A client does not make a
// write conditional on a version that the key has yet to report.
func (w *world) hasNextOperation(i int) bool {
	return w.next[i] < len(w.s.scripts[i]) && w.s.scripts[i][w.next[i]].Version <= uint64(w.reap.returned)
}

// invoke starts the next operation in the script of proposer i.
func (w *world) invoke(i int) Operation {
	o := w.s.scripts[i][w.next[i]]
	w.next[i]++
	w.open[i]++
	o.NoEventualWrites = w.s.noEventual
	w.mon.required |= w.acknowledgedWrites()
	w.mon = w.mon.invoke(int(o.ID[0]))
	w.reap.atLeast[o.ID[0]] = w.reap.returned
	return o
}

func (w *world) submit(i int) string {
	o := w.invoke(i)
	return w.step(i, func(p *Proposer) Effects { return p.Submit(0, o) })
}

// deliver delivers a request to an acceptor. The reply is lost unless withReply is true.
func (w *world) deliver(m *message, withReply bool) string {
	a, c := *w.nodes[m.node], &w.s.mutant
	state := a.state
	if c.acceptOlder {
		state.Promised = state.Accepted
	}
	fence := a.fence
	if c.noFence {
		fence = 0
	}
	lacksRecords := a.since != 0 && w.s.hasEventualWrites() && m.request.Kind != Accept
	if lacksRecords || !state.CanAnswer(m.request.Kind, a.since) {
		if w.s.syncReplies && withReply {
			return w.step(m.prop, func(p *Proposer) Effects { return p.HandleNoReply(0, uint64(m.node+1), m.request, false) })
		}
		return ""
	}
	if w.s.cuts > 0 && !m.delivered {
		came := *m
		came.delivered = true
		w.replace(m, &came)
	}
	out := state.Step(max(fence, a.since), m.request, a.data)
	if w.s.hasEventualWrites() && !c.unsyncedReads {
		a.durableData = a.data
	}
	if out.Learned != nil {
		a.data = vclock.Merge(a.data, out.Learned) // not synced
	}
	if out.Save {
		a.state = out.State
		unsynced := (c.unsyncedPromises && m.request.Kind == Prepare) || (c.unsyncedAccepts && m.request.Kind == Accept)
		if !unsynced {
			a.durable, a.durableData = a.state, a.data
		}
	}
	w.setNode(m.node, &a)
	if !withReply {
		return ""
	}
	if c.assumeFenced {
		out.Reply.Fence = max(out.Reply.Fence, m.request.Ballot.Epoch)
	}
	if c.hideUnmerged && out.State.HasValue() {
		out.Reply.Data = nil
	}
	if w.s.syncReplies {
		return w.step(m.prop, func(p *Proposer) Effects { return p.HandleReply(0, uint64(m.node+1), &out.Reply) })
	}
	return w.send(&message{node: m.node, prop: m.prop, reply: &out.Reply})
}

// step runs do on a copy of proposer i and performs the resulting effects.
func (w *world) step(i int, do func(*Proposer) Effects) string {
	p := *w.props[i]
	p.responses, p.round, p.queue = slices.Clone(p.responses), slices.Clone(p.round), slices.Clone(p.queue)
	p.failed = slices.Clone(p.failed)
	w.props[i] = &p
	e := do(&p)
	for _, r := range e.Results {
		w.open[i]--
		if violation := w.answered(&p, r); violation != "" {
			return violation
		}
	}
	for _, s := range e.Sends {
		r := *s.Request
		r.Digest = false // treat all replicas alike, to keep the states symmetric
		r.OmitData = w.s.omitData && r.Kind != Accept && !p.responses[p.group.Index(s.Node)].refetch
		if !w.learns() {
			r.Decided = Ballot{}
		}
		if violation := w.send(&message{node: int(s.Node - 1), prop: i, request: &r}); violation != "" {
			return violation
		}
	}
	w.hashProposer(i)
	return ""
}

// learns reports whether the model propagates decisions, which only matters together with eventual
// writes.
func (w *world) learns() bool { return w.s.hasEventualWrites() || w.s.reap != nil }

func (s *scope) hasEventualWrites() bool { return s.writes != "" || s.stored != [3]string{} }

// answered checks and records a result that is returned to a client.
func (w *world) answered(p *Proposer, r Result) (violation string) {
	op := int(r.Op[0])
	if w.learns() {
		if violation := w.checkIfVersion(op, r, &p.latest); violation != "" {
			return violation
		}
		if violation := w.checkVersion(op, r); violation != "" {
			return violation
		}
	}
	if w.mon = w.mon.answer(op, r); len(w.mon.configs) == 0 {
		return fmt.Sprintf("not linearizable: operation %d returned %s %s %s", op, r.Outcome, r.Verdict, contents(r.Record))
	}
	if r.Outcome != OK || w.mon.ops[op].Kind != Put || r.Verdict > AlreadyApplied {
		return ""
	}
	w.acked[op] = p.baseBallot
	for r := range w.proposals {
		if violation := w.checkAckedWrites(r); violation != "" {
			return violation
		}
	}
	return ""
}
