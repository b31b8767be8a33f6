package register

import (
	"slices"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/core"
	"github.com/cambiumdb/cambium/distrib/internal/ring"
	"github.com/cambiumdb/cambium/distrib/internal/vclock"
	"github.com/cambiumdb/cambium/internal/mutants"
)

// start begins a round if the proposer is idle and operations are queued.
func (p *Proposer) start(now distrib.Timestamp, e *Effects) {
	if p.phase != idle || len(p.queue) == 0 {
		return
	}
	n := min(len(p.queue), maxOpsPerRound)
	p.round, p.queue = p.queue[:n:n], slices.Clone(p.queue[n:])
	p.rejectedBy, p.absorbed = Ballot{}, 0
	if p.ready {
		if next, results, changed := p.applyRound(now); changed {
			p.propose(p.promised, now, next, results, e)
			return
		}
		if len(p.queue) == 0 && p.allArrivedDuringAccept() {
			p.requeue()
			return
		}
		p.query(now, e) // check that base is still the latest value
		return
	}
	if slices.ContainsFunc(p.round, func(w pendingOp) bool { return !w.isRead() }) {
		p.prepare(now, e)
		return
	}
	p.query(now, e)
}

// tick returns a time above all times that the proposer has used or observed.
func (p *Proposer) tick(now distrib.Timestamp) distrib.Timestamp {
	p.last = max(p.last+1, now)
	return p.last
}

// broadcast enters a phase and sends a request to every replica.
func (p *Proposer) broadcast(to phase, e *Effects, request func(index int) *Request) {
	p.phase, p.responses = to, make([]response, len(p.group.Replicas))
	e.Sends = slices.Grow(e.Sends, len(p.group.Replicas))
	for i, s := range p.group.Replicas {
		e.Sends = append(e.Sends, Send{s.Node, request(i)})
	}
}

// prepare starts the prepare phase with a new ballot. If this node is an owner, it usually has the
// latest value itself, so the other owners are asked to omit a large one.
func (p *Proposer) prepare(now distrib.Timestamp, e *Effects) {
	p.ready = false
	p.ballot = Ballot{p.group.Epoch, p.tick(now), p.node, p.incarnation}
	own := p.group.Index(p.node)
	others := p.prepareRequest(own >= 0)
	p.broadcast(preparing, e, func(i int) *Request {
		if i == own {
			return p.prepareRequest(false)
		}
		return others
	})
}

func (p *Proposer) prepareRequest(digest bool) *Request {
	replaces := slices.ContainsFunc(p.round, func(w pendingOp) bool { return w.mayReplaceAll() })
	return &Request{Kind: Prepare, Ballot: p.ballot, Have: p.baseBallot, Digest: digest, Replaces: replaces, Decided: p.decided}
}

// query asks the replicas for their accepted ballots. If the proposer has no value cached, it also
// asks one replica, preferably the local one, for the value.
func (p *Proposer) query(now distrib.Timestamp, e *Effects) {
	p.ballot = Ballot{p.group.Epoch, p.tick(now), p.node, p.incarnation}
	digest := p.queryRequest(true)
	sender := max(0, slices.IndexFunc(p.group.Replicas, func(s ring.Replica) bool { return s.Node == p.node }))
	p.broadcast(querying, e, func(i int) *Request {
		if i == sender && p.baseBallot.Zero() {
			return p.queryRequest(false)
		}
		return digest
	})
}

func (p *Proposer) queryRequest(digest bool) *Request {
	return &Request{Kind: Query, Ballot: p.ballot, Have: p.baseBallot, Digest: digest, Decided: p.decided}
}

// applyRound applies the unmerged writes and the round's operations to base. It does not use the
// ballot's time, which stays ahead for good once a wrong clock has raised it.
func (p *Proposer) applyRound(now distrib.Timestamp) (next Value, results []Result, changed bool) {
	p.round = slices.DeleteFunc(p.round, func(w pendingOp) bool { return w.answered })
	ops := make([]Operation, 0, 1) // usually large enough, and stays on the stack
	for _, w := range p.round {
		// Values may have been reaped as expired up to the floor's time, whatever this clock shows.
		w.Earliest = max(w.Earliest, p.group.Floor.Time.Millis())
		ops = append(ops, w.Operation)
	}
	unmerged := unmergedWrites(&p.base, p.unmerged)
	p.absorbed = p.base.countNew(unmerged)
	base := p.base
	base.floor = p.group.Floor.Version
	raised := base.raiseToMinimum(p.group.Floor)
	next, results, changed = Apply(absorb(base, now, unmerged), now, ops)
	return next, results, changed || raised || len(unmerged) > 0
}

// propose starts the accept phase for next, at a ballot that a quorum has promised. It fails the
// round if eventual writes have made the value too large and no operation has replaced them.
func (p *Proposer) propose(at Ballot, now distrib.Timestamp, next Value, results []Result, e *Effects) {
	next.raiseIfAbsent(p.group.Floor, results)
	if next.tooLarge() {
		p.baseBallot, p.base, p.unmerged = Ballot{}, Value{}, nil // the next round fetches them again
		p.failRound(now, TooLarge, e)
		return
	}
	p.ballot, p.proposed, p.results, p.unmerged = at, next, results, nil
	for i := range p.round {
		if w := &p.round[i]; results[i].changed && w.proposedAt.Zero() {
			w.proposedAt, w.appliedAt = at, now
		}
	}
	p.last = max(p.last, at.Next().Time)
	r := &Request{Kind: Accept, Ballot: at, Next: at.Next(), Value: next, Decided: p.decided}
	p.broadcast(accepting, e, func(int) *Request { return r })
}

// HandleReply processes a node's reply. The proposer retains reply, so the caller must not modify
// it afterwards.
func (p *Proposer) HandleReply(now distrib.Timestamp, node uint64, reply *Reply) (e Effects) {
	state := respOK
	if !reply.OK {
		state = respRejected
	}
	p.handleResponse(now, node, reply.Kind, reply.Ballot, response{state: state, reply: reply}, &e)
	return e
}

// HandleNoReply reports that the caller has stopped waiting for node's reply to r. sent must be
// true unless the request cannot have reached the node.
func (p *Proposer) HandleNoReply(now distrib.Timestamp, node uint64, r *Request, sent bool) (e Effects) {
	state := respNotSent
	if sent {
		state = respLost
	}
	p.handleResponse(now, node, r.Kind, r.Ballot, response{state: state}, &e)
	return e
}

func (p *Proposer) handleResponse(now distrib.Timestamp, node uint64, kind RequestKind, ballot Ballot, a response, e *Effects) {
	i := p.group.Index(node)
	if i >= 0 && (a.state == respOK || a.state == respRejected) {
		p.recordPreemptCount(i, a.reply.PreemptCount) // even if the reply's round has ended
	}
	if i < 0 || !p.phase.awaits(kind) || ballot != p.ballot || p.responses[i].state != respPending {
		return // the reply is stale or a duplicate
	}
	p.responses[i] = a
	switch a.state {
	case respRejected:
		if p.rejectedBy.Compare(a.reply.Promised) < 0 {
			p.rejectedBy = a.reply.Promised
		}
		p.last = max(p.last, p.rejectedBy.Time)
		if epoch := max(a.reply.Fence, a.reply.Promised.Epoch); epoch > p.group.Epoch {
			e.NewerEpoch = epoch
		}
	case respOK:
		p.last = max(p.last, a.reply.Accepted.Time)
		if len(a.reply.Data) > 0 {
			p.unmerged = vclock.Merge(p.unmerged, a.reply.Data)
		}
	}
	p.advance(now, e)
}

// hasQuorum reports whether the replicas whose response is in one of the states form a quorum.
func (p *Proposer) hasQuorum(states ...responseState) bool {
	return p.group.Quorum(func(i int) bool { return slices.Contains(states, p.responses[i].state) })
}

// advance ends the current phase if the responses so far determine its result.
func (p *Proposer) advance(now distrib.Timestamp, e *Effects) {
	switch {
	case p.hasQuorum(respOK) || (p.phase == querying && mutants.Enabled(mutants.ReadFromOneReplica)):
		switch p.phase {
		case querying:
			p.onQueryQuorum(now, e)
		case preparing:
			p.onPrepareQuorum(now, e)
		case accepting:
			p.onAcceptQuorum(now, e)
		}
	case p.hasQuorum(respOK, respPending):
	case p.hasQuorum(respOK, respRejected):
		p.onPreempted(e)
	case p.hasQuorum(respOK, respRejected, respPending):
	case p.phase == accepting && p.mayProveUnaccepted():
	default:
		p.onNoQuorum(now, e)
	}
}

// mayProveUnaccepted reports whether responses are still pending and all those received show that
// the proposal was never accepted. Waiting for the rest may then give the outcome Failed instead of
// Unknown.
func (p *Proposer) mayProveUnaccepted() bool {
	waits := false
	for i := range p.responses {
		a := &p.responses[i]
		if a.state != respPending && !a.neverAccepted(p.ballot) {
			return false
		}
		waits = waits || a.state == respPending
	}
	return waits
}

// highestAccepted returns the highest accepted ballot in the successful replies. held reports
// whether a quorum has accepted that ballot, not counting copies, which proves that its value is
// decided. open reports whether the pending replies could still complete such a quorum.
func (p *Proposer) highestAccepted() (b Ballot, held, open bool) {
	first := true
	for _, a := range p.responses {
		if a.state == respOK && (first || (a.reply.Accepted.Compare(b) > 0 && !mutants.Enabled(mutants.UseFirstAccepted))) {
			b, first = a.reply.Accepted, false
		}
	}
	holds := func(i int) bool {
		a := &p.responses[i]
		return a.state == respOK && a.reply.Accepted == b && !a.reply.Copied
	}
	held = p.group.Quorum(holds)
	open = p.group.Quorum(func(i int) bool { return holds(i) || p.responses[i].state == respPending })
	return b, held, open
}

// setBase makes the value of ballot b the base. It returns false if that value is neither cached
// nor included in a reply.
func (p *Proposer) setBase(b Ballot) bool {
	if b == p.baseBallot && !b.Zero() {
		return true
	}
	for _, a := range p.responses {
		if a.state == respOK && a.reply.Accepted == b && !a.reply.Omitted {
			p.baseBallot, p.base = b, a.reply.Value
			return true
		}
	}
	return false
}

// eventualRecords returns the records in the successful replies of replicas that have not accepted
// any value.
func (p *Proposer) eventualRecords() (list []core.Record) {
	for _, a := range p.responses {
		if a.state == respOK && a.reply.Accepted.Zero() && len(a.reply.Data) > 0 {
			list = append(list, a.reply.Data)
		}
	}
	return list
}

// onQueryQuorum handles a quorum of Query replies. If a quorum has accepted the latest value and
// the operations do not change it, the proposer answers them. Otherwise it goes on to prepare or
// propose.
func (p *Proposer) onQueryQuorum(now distrib.Timestamp, e *Effects) {
	b, held, open := p.highestAccepted()
	held = held || mutants.Enabled(mutants.ReadFromOneReplica)
	if !held && open {
		return
	}
	p.ready = p.ready && b == p.baseBallot
	if !held || (b.Zero() && (len(p.eventualRecords()) > 0 || p.mayMissOldWrite())) {
		p.prepare(now, e)
		return
	}
	switch {
	case b.Zero():
		p.baseBallot, p.base = Ballot{}, emptyValue(p.group.Floor)
	case !p.setBase(b):
		p.fetchValue(b, p.queryRequest(false), e)
		return
	default:
		p.decided = b
	}
	next, results, changed := p.applyRound(now)
	switch {
	case !changed:
		p.finishRound(now, results, e)
	case p.ready:
		p.propose(p.promised, now, next, results, e)
	default:
		p.prepare(now, e)
	}
}

// fetchValue sends r to a replica that has accepted b, to obtain the value. It discards that
// replica's earlier response.
func (p *Proposer) fetchValue(b Ballot, r *Request, e *Effects) {
	for i, a := range p.responses {
		if a.state == respOK && a.reply.Accepted == b {
			p.responses[i] = response{refetch: true}
			e.Sends = append(e.Sends, Send{p.group.Replicas[i].Node, r})
			return
		}
	}
}

// onPrepareQuorum handles a quorum of promises. The base is the latest value that may have been
// decided. If there is none, the base is promoted from the replicas' records.
func (p *Proposer) onPrepareQuorum(now distrib.Timestamp, e *Effects) {
	b, held, _ := p.highestAccepted()
	if b.Zero() {
		data := p.eventualRecords()
		at := p.ballot
		at.Time = max(at.Time, now) // data may have writes that began while the Prepare was in flight
		p.baseBallot, p.base = b, Promote(p.group.Floor, at, data...)
		held = held && len(data) == 0 && !p.mayMissOldWrite()
	} else if !p.setBase(b) {
		if !p.valuePending() {
			p.fetchValue(b, p.prepareRequest(false), e)
		}
		return
	}
	open := p.checkEarlierProposals(held, e)
	next, results, changed := p.applyRound(now)
	if changed || open || (!held && !mutants.Enabled(mutants.ReadUndecidedValue)) {
		p.propose(p.ballot, now, next, results, e)
		return
	}
	// Until the owners have accepted a value, they acknowledge eventual writes that only a new
	// prepare phase would find.
	p.ready, p.promised = !b.Zero(), p.ballot
	if p.ready {
		p.decided = b
	}
	p.finishRound(now, results, e)
}

// valuePending reports whether a pending promise will include the value regardless of its size.
func (p *Proposer) valuePending() bool {
	for i, a := range p.responses {
		if a.state == respPending && (a.refetch || p.group.Replicas[i].Node == p.node) {
			return true
		}
	}
	return false
}

// checkEarlierProposals works out the fate of earlier proposals of the round's operations. A
// proposal that base does not contain can no longer be decided once a value with a higher ballot
// is. held reports whether base is known to be decided. The result is true if some proposal is
// still in doubt, in which case this round must decide a value to rule it out.
func (p *Proposer) checkEarlierProposals(held bool, e *Effects) (open bool) {
	for i := range p.round {
		switch w := &p.round[i]; {
		case w.answered || w.proposedAt.Zero() || p.base.knowsOp(w.ID):
		case p.base.EvictedUpTo >= max(w.appliedAt, 1), p.base.superseded(w.ID):
			p.giveUp(w, e)
		case held && p.baseBallot.Compare(w.proposedAt) > 0:
			w.proposedAt = Ballot{}
		default:
			open = true
		}
	}
	return open
}

// onAcceptQuorum records that the proposed value is decided and finishes the round.
func (p *Proposer) onAcceptQuorum(now distrib.Timestamp, e *Effects) {
	p.baseBallot, p.base, p.decided = p.ballot, p.proposed, p.ballot
	p.promised = p.ballot.Next()
	p.ready = p.group.Quorum(func(i int) bool {
		return p.responses[i].state == respOK && p.responses[i].reply.Promised == p.promised
	})
	e.Decided = p.ballot
	p.finishRound(now, p.results, e)
}
