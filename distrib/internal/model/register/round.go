package register

import (
	"slices"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/vclock"
	"github.com/cambiumdb/cambium/internal/testing/mutants"
)

// start begins a round if the proposer is idle and operations are queued.
func (p *Proposer) start(now distrib.Timestamp, e *Effects) {
	if p.phase != idle || len(p.queue) == 0 {
		return
	}
	p.orderAfterHolder()
	n := min(len(p.queue), maxOpsPerRound)
	if i := slices.IndexFunc(p.queue[:n], func(w pendingOp) bool { return w.EndsIntent() && w.Retried }); i >= 0 {
		n = i + 1
	}
	p.round, p.queue = p.queue[:n:n], slices.Clone(p.queue[n:])
	p.rejectedBy = Ballot{}
	switch {
	case p.ready:
		p.startPrepared(now, e)
	case p.roundHasWrite():
		p.prepare(now, e)
	default:
		p.query(now, e)
	}
}

func (p *Proposer) roundHasWrite() bool {
	return slices.ContainsFunc(p.round, func(w pendingOp) bool { return !w.isRead() })
}

func (p *Proposer) roundMayReplaceAll() bool {
	return slices.ContainsFunc(p.round, func(w pendingOp) bool { return w.mayReplaceAll() })
}

// startPrepared begins a round with the promises of the previous one. The Query shows that base is
// still the latest value, and finds the eventual writes that the operations must see. A write needs
// no Query if the key can have no eventual writes.
func (p *Proposer) startPrepared(now distrib.Timestamp, e *Effects) {
	mayHaveUnmerged := slices.ContainsFunc(p.round, func(w pendingOp) bool { return !w.NoEventualWrites }) &&
		!mutants.Enabled(mutants.SwapWithoutQuery)
	mayWait := len(p.queue) == 0 && p.allArrivedDuringAccept()
	if mayWait || !mayHaveUnmerged {
		switch x := p.applyRound(now, nil, true); {
		case !x.changed && mayWait:
			p.requeue()
			return
		case x.changed && !mayHaveUnmerged:
			p.propose(p.promised, now, x, e)
			return
		}
	}
	p.query(now, e)
}

// tick returns a time above all times that the proposer has used or observed.
func (p *Proposer) tick(now distrib.Timestamp) distrib.Timestamp {
	p.times.Last = max(p.times.Last+1, now)
	return p.times.Last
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
// latest value itself, so the other owners are asked to omit a large one. It usually has the
// unmerged writes too, unless a query has just been inconclusive.
func (p *Proposer) prepare(now distrib.Timestamp, e *Effects) {
	p.ready = false
	p.ballot = Ballot{p.group.Epoch, p.tick(now), p.node, p.incarnation}
	own := p.group.Index(p.node)
	others := p.prepareRequest(own >= 0)
	others.OmitData = own >= 0 && p.phase != querying
	p.broadcast(preparing, e, func(i int) *Request {
		if i == own {
			return p.prepareRequest(false)
		}
		return others
	})
}

func (p *Proposer) prepareRequest(digest bool) *Request {
	return &Request{Kind: Prepare, Ballot: p.ballot, Have: p.baseBallot, Digest: digest, Replaces: p.roundMayReplaceAll(), Decided: p.decided}
}

// query asks the replicas for their accepted ballots. If the proposer has no value cached, it also
// asks one replica, preferably the local one, for the value.
func (p *Proposer) query(now distrib.Timestamp, e *Effects) {
	p.ballot = Ballot{p.group.Epoch, p.tick(now), p.node, p.incarnation}
	own := p.group.Index(p.node)
	others := p.queryRequest(true)
	others.OmitData = own >= 0
	p.broadcast(querying, e, func(i int) *Request {
		if i == max(own, 0) {
			return p.queryRequest(!p.baseBallot.Zero())
		}
		return others
	})
}

func (p *Proposer) queryRequest(digest bool) *Request {
	return &Request{Kind: Query, Ballot: p.ballot, Have: p.baseBallot, Digest: digest, Replaces: p.roundMayReplaceAll(), Decided: p.decided}
}

// execution is the result of applying a round's operations.
type execution struct {
	next    Value
	results []Result
	changed bool // the results depend on a change, so next must be decided first
	merged  bool // next includes unmerged writes
}

// applyRound applies the round's operations to base and the given unmerged writes. It does not use
// the ballot's time, which stays ahead for good once a wrong clock has raised it. Unless base is
// known to be decided (held), the caller must propose the result.
func (p *Proposer) applyRound(now distrib.Timestamp, unmerged core.Record, held bool) (x execution) {
	p.round = slices.DeleteFunc(p.round, func(w pendingOp) bool { return w.answered })
	ops := make([]Operation, 0, 1) // usually large enough, and stays on the stack
	for _, w := range p.round {
		// Values may have been reaped as expired up to the floor's time, whatever this clock shows.
		w.Earliest = max(w.Earliest, p.group.Floor.Time.Millis())
		ops = append(ops, w.Operation)
	}
	base := p.base
	// A quorum without this value may have reported Floor.Absent, which IfVersion must then see.
	if !held && base.isAbsent(p.group.Floor) && !mutants.Enabled(mutants.CompareReapedVersion) {
		base.Version = max(base.Version, p.group.Floor.Absent)
	}
	base.floor, base.Record = p.group.Floor.Version, vclock.Merge(base.Record, unmerged)
	raised := base.raiseToMinimum(p.group.Floor)
	x.next, x.results, x.changed = Apply(base, now, ops)
	x.merged = len(unmerged) > 0
	// The pipeline speculates from base. Unless base takes in the unmerged writes, a client whose
	// write has failed on them would get the same outdated value again.
	staleBase := x.merged && slices.ContainsFunc(ops, func(o Operation) bool { return o.Kind == Put && o.AllowUncommitted })
	x.changed = x.changed || raised || staleBase
	return x
}

// reportedData returns the merged Data of the successful replies, for a round whose base has the
// ballot b. A reply without value bytes counts only if it adds no version to the other replies and
// the base. incomplete is the index of one that does, or -1.
func (p *Proposer) reportedData(b Ballot) (data core.Record, incomplete int) {
	for _, a := range p.responses {
		if a.state == respOK && !a.reply.DataOmitted {
			data = vclock.Merge(data, a.reply.Data)
		}
	}
	var base core.Record
	if b == p.baseBallot {
		base = p.base.Record
	}
	return data, slices.IndexFunc(p.responses, func(a response) bool {
		return a.state == respOK && a.reply.DataOmitted && lacks(base, unmergedWrites(data, a.reply.Data))
	})
}

// quorumStores reports whether every value that can still be decided will have seen the unmerged
// writes. That needs a quorum that has reported all of them, and that has no promise under which
// another proposal may be in flight. open reports whether the pending replies could still complete
// such a quorum.
func (p *Proposer) quorumStores(unmerged core.Record) (stored, open bool) {
	var unused Ballot // no proposal up to this ballot can follow base
	if next := p.baseBallot.Next(); next.Node == p.node && next.Incarnation == p.incarnation && next.Time > p.times.Undecided {
		unused = next
	}
	stores := func(i int) bool {
		a := &p.responses[i]
		return a.state == respOK && a.reply.Promised.Compare(unused) <= 0 &&
			(!lacks(a.reply.Data, unmerged) || mutants.Enabled(mutants.ReadMinorityWrite))
	}
	return p.group.Quorum(stores), p.group.Quorum(func(i int) bool { return stores(i) || p.responses[i].state == respPending })
}

// propose starts the accept phase for x, at a ballot that a quorum has promised. It fails the round
// if eventual writes have made the value too large and no operation has replaced them.
func (p *Proposer) propose(at Ballot, now distrib.Timestamp, x execution, e *Effects) {
	if x.merged || p.base.isAbsent(p.group.Floor) {
		x.next.raiseToFloor(p.group.Floor, x.results)
	}
	if x.next.tooLarge() {
		p.failRound(now, TooLarge, e)
		return
	}
	p.ballot, p.proposed, p.results = at, x.next, x.results
	for i := range p.round {
		if w := &p.round[i]; x.results[i].changed && w.proposedAt.Zero() {
			w.proposedAt, w.appliedAt = at, now
		}
	}
	p.times = p.times.Max(BallotTimes{Last: at.Next().Time, Undecided: at.Time})
	r := &Request{Kind: Accept, Ballot: at, Next: at.Next(), Value: x.next, Decided: p.decided}
	for i := range p.round {
		r.Intends = r.Intends || (p.round[i].Kind == Intend && x.results[i].Verdict == Done)
		r.Resolves = r.Resolves || p.round[i].Kind == Resolve || (p.round[i].Kind == Release && x.results[i].changed)
	}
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

// AwaitAgain reverses HandleNoReply if the phase of r is still in progress, and reports whether it
// did. If so, the caller must send r to node or pass on its reply. A later HandleNoReply must set
// sent if any attempt may have reached the node.
func (p *Proposer) AwaitAgain(node uint64, r *Request) bool {
	i := p.group.Index(node)
	if i < 0 || !p.phase.awaits(r.Kind) || r.Ballot != p.ballot || (p.responses[i].state != respLost && p.responses[i].state != respNotSent) {
		return false
	}
	p.responses[i] = response{}
	return true
}

func (p *Proposer) handleResponse(now distrib.Timestamp, node uint64, kind RequestKind, ballot Ballot, a response, e *Effects) {
	i := p.group.Index(node)
	if i < 0 || !p.phase.awaits(kind) || ballot != p.ballot || p.responses[i].state != respPending {
		return // the reply is stale or a duplicate
	}
	p.responses[i] = a
	switch a.state {
	case respRejected:
		if p.rejectedBy.Compare(a.reply.Promised) < 0 {
			p.rejectedBy = a.reply.Promised
		}
		p.times.Last = max(p.times.Last, p.rejectedBy.Time)
		if epoch := max(a.reply.Fence, a.reply.Promised.Epoch); epoch > p.group.Epoch {
			e.NewerEpoch = epoch
		}
	case respOK:
		p.times.Last = max(p.times.Last, a.reply.Accepted.Time)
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

// onQueryQuorum handles a quorum of Query replies. The proposer answers the operations if they
// change nothing, and if a quorum has accepted the latest value and stores all unmerged writes.
// Otherwise it goes on to prepare or propose.
func (p *Proposer) onQueryQuorum(now distrib.Timestamp, e *Effects) {
	b, held, open := p.highestAccepted()
	if p.ready && b.Compare(p.promised) > 0 && p.roundHasWrite() {
		// The owners would have rejected the Accept. A new ballot would hide the other proposer
		// from the caller, and the two would keep taking the key from each other.
		p.rejectedBy, p.times.Last = b, max(p.times.Last, b.Next().Time)
		p.onPreempted(e)
		return
	}
	p.ready = p.ready && b == p.baseBallot
	held = held || p.ready || mutants.Enabled(mutants.ReadFromOneReplica)
	data, incomplete := p.reportedData(b)
	switch {
	case !held && open:
		return
	case !held || (b.Zero() && p.absentVersionInDoubt()):
		p.prepare(now, e)
		return
	case incomplete >= 0:
		p.refetch(incomplete, p.queryRequest(false), e)
		return
	case b.Zero():
		p.baseBallot, p.base = Ballot{}, firstValue(p.group.Floor, data)
	case !p.setBase(b):
		if !slices.ContainsFunc(p.responses, func(a response) bool { return a.state == respPending && a.refetch }) {
			p.fetchValue(b, p.queryRequest(false), e)
		}
		return
	default:
		p.decided = b
	}
	unmerged := unmergedWrites(p.base.Record, data)
	x := p.applyRound(now, unmerged, true)
	switch stored, open := p.quorumStores(unmerged); {
	case !x.changed && (stored || !x.merged):
		p.finishRound(now, x.next, x.results, e)
	case !x.changed && open: // more replies may spare the round an Accept
	case p.ready:
		p.propose(p.promised, now, x, e)
	default:
		p.prepare(now, e)
	}
}

// fetchValue sends r to a replica that has accepted b, to obtain the value.
func (p *Proposer) fetchValue(b Ballot, r *Request, e *Effects) {
	for i, a := range p.responses {
		if a.state == respOK && a.reply.Accepted == b {
			p.refetch(i, r, e)
			return
		}
	}
}

// refetch discards the response of the replica at index i, as if it had been lost, and sends it r.
func (p *Proposer) refetch(i int, r *Request, e *Effects) {
	p.responses[i] = response{refetch: true}
	e.Sends = append(e.Sends, Send{p.group.Replicas[i].Node, r})
}

// onPrepareQuorum handles a quorum of promises. The base is the latest value that may have been
// decided.
func (p *Proposer) onPrepareQuorum(now distrib.Timestamp, e *Effects) {
	b, held, _ := p.highestAccepted()
	data, incomplete := p.reportedData(b)
	if incomplete >= 0 {
		p.refetch(incomplete, p.prepareRequest(false), e)
		return
	}
	if b.Zero() {
		p.baseBallot, p.base = b, firstValue(p.group.Floor, data)
		held = held && !p.absentVersionInDoubt()
	} else if !p.setBase(b) {
		if !p.valuePending() {
			p.fetchValue(b, p.prepareRequest(false), e)
		}
		return
	}
	open := p.checkEarlierProposals(held, e)
	unmerged := unmergedWrites(p.base.Record, data)
	x := p.applyRound(now, unmerged, held)
	if x.changed || x.merged || open || (!held && !mutants.Enabled(mutants.ReadUndecidedValue)) {
		p.propose(p.ballot, now, x, e)
		return
	}
	p.ready, p.promised = !b.Zero(), p.ballot
	if p.ready {
		p.decided = b
	}
	p.finishRound(now, x.next, x.results, e)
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
	p.promised, p.times.Undecided = p.ballot.Next(), 0
	p.ready = p.group.Quorum(func(i int) bool {
		return p.responses[i].state == respOK && p.responses[i].reply.Promised == p.promised
	})
	// This node's acceptor would reject all later rounds too, until a prepare exceeds its promise.
	if own := p.group.Index(p.node); own >= 0 && p.responses[own].state == respRejected {
		p.ready = false
	}
	e.Decided = p.ballot
	p.finishRound(now, p.proposed, p.results, e)
}
