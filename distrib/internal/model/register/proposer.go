package register

import (
	"slices"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/internal/testing/mutants"
)

// maxOpsPerRound is the maximum number of queued operations that one round applies.
const maxOpsPerRound = 256

// Send is a request that the caller must send to Node now.
type Send struct {
	Node    uint64
	Request *Request
}

// Preempted reports that another proposer is active on the key. The caller should back off for a
// random time that grows with Attempt, and then call Retry. Alternatively it can take the
// operations back with Withdraw and forward them to By.Node.
type Preempted struct {
	Attempt int
	By      Ballot // the highest promised ballot in the rejections
}

// Effects are the actions that the caller must perform after a call to a Proposer.
type Effects struct {
	Sends   []Send
	Results []Result
	// Decided, if not zero, is the ballot of a value that has just been decided. The next request
	// passes it on to the acceptors. If none follows soon, the caller should send a Decision.
	Decided   Ballot
	Preempted *Preempted // nil unless the round was preempted
	// NewerEpoch, if not zero, is an acceptor's topology epoch that is newer than the proposer's.
	// The caller should fetch the new topology and call SetGroup, then Retry.
	NewerEpoch uint64
}

// phase is the stage of the proposer's current round.
type phase uint8

const (
	idle      phase = iota
	querying        // waiting for replies to Query
	preparing       // waiting for replies to Prepare
	accepting       // waiting for replies to Accept
	preempted       // waiting for the caller to call Retry
)

// awaits reports whether the phase waits for replies to requests of the given kind.
func (p phase) awaits(kind RequestKind) bool {
	return (p == querying && kind == Query) || (p == preparing && kind == Prepare) || (p == accepting && kind == Accept)
}

// response is the status of the current request to one replica.
type response struct {
	state   responseState
	refetch bool   // the request was repeated to fetch the value
	reply   *Reply // set for respOK and respRejected
}

// neverAccepted reports whether the replica has not accepted the proposal at the given ballot and
// never will. A rejection alone does not prove that. A replica that reports a later accepted ballot
// may have accepted this proposal earlier, and be rejecting a duplicate of the request. So may a
// replica that is two or more epochs ahead, because it may have reaped the value.
func (a *response) neverAccepted(at Ballot) bool {
	if a.state != respRejected {
		return a.state == respNotSent
	}
	return (a.reply.Accepted.Compare(at) < 0 && a.reply.Fence <= at.Epoch+1) || mutants.Enabled(mutants.TrustDuplicateRejection)
}

type responseState uint8

const (
	respPending responseState = iota
	respOK
	respRejected // the replica rejected the request
	respLost     // no reply; the replica may have acted on it, or may later
	respNotSent  // the request cannot have reached the replica
)

// pendingOp is an operation in the queue or in the current round.
type pendingOp struct {
	Operation
	// proposedAt is the ballot of the earliest proposal that contains this operation's write and
	// that any proposer may still find and decide. It is zero if there is none.
	proposedAt   Ballot
	appliedAt    distrib.Timestamp // the write's time in that proposal; can be far later than the ballot's
	answered     bool              // already answered; must not be proposed again
	duringAccept bool              // arrived while an Accept was in flight
}

// Proposer executes the operations of one node on one key. It is a pure state machine that reads no
// clock, starts no goroutine and does no I/O. Each now argument must be a fresh tick of the node's
// hybrid logical clock.
type Proposer struct {
	node, incarnation uint64
	times             BallotTimes
	cachedState

	phase      phase
	queue      []pendingOp // operations for the next round
	round      []pendingOp // operations in the current round
	responses  []response  // of the current round, indexed like group.Replicas
	ballot     Ballot      // of the current round
	attempts   int         // consecutive preempted rounds
	rejectedBy Ballot      // the highest promised ballot in this round's rejections

	proposed Value    // valid in the accepting phase
	results  []Result // for round, to return once proposed is decided

	failed       []failedCAS // failures not yet reported, in the order of release
	latest       Value       // the value after the last round, including its unmerged writes
	releaseBatch int         // number of failures in the last release

	pipeline []Operation // operations waiting for an uncommitted value, oldest first
	// pipelineWait is 0 unless the proposer is waiting for the write of the client that was last
	// given an uncommitted value. Then it is 1 plus the number of rounds completed since.
	pipelineWait int
	// pipelineTip is the operation that wrote the uncommitted value returned last, or zero if the
	// record was empty.
	pipelineTip distrib.OpID
}

// cachedState is the proposer's knowledge of the register, which carries over between rounds.
type cachedState struct {
	group Group
	// ready means that a quorum has promised the ballot in promised, and that base is decided and
	// is the latest value below that ballot.
	ready      bool
	promised   Ballot
	baseBallot Ballot // the ballot of base; zero if base was never accepted
	base       Value
	decided    Ballot // the latest ballot known to be decided
}

// NewProposer returns a proposer on the given node and incarnation for a key owned by group.
// earlier must be at least the Times of every earlier proposer for the key in this incarnation.
func NewProposer(node, incarnation uint64, group Group, earlier BallotTimes) *Proposer {
	return &Proposer{node: node, incarnation: incarnation, times: earlier, group: group}
}

// Times returns the bounds that a later proposer for the key must start with.
func (p *Proposer) Times() BallotTimes { return p.times }

// Empty reports whether the proposer has no round in progress and no unanswered operations.
func (p *Proposer) Empty() bool {
	return p.phase == idle && len(p.queue)+len(p.failed)+len(p.pipeline) == 0
}

// Awaits reports whether the proposer is still waiting for node's reply to r.
func (p *Proposer) Awaits(node uint64, r *Request) bool {
	i := p.group.Index(node)
	return i >= 0 && p.phase.awaits(r.Kind) && r.Ballot == p.ballot && p.responses[i].state == respPending
}

// Size returns the approximate memory use of an idle proposer in bytes.
func (p *Proposer) Size() int { return p.base.Size() }

// Submit queues operations, and starts a round if none is in progress.
func (p *Proposer) Submit(now distrib.Timestamp, ops ...Operation) (e Effects) {
	for _, o := range ops {
		if !o.canPipeline() || !p.enqueuePipelined(now, &o) {
			p.queue = append(p.queue, pendingOp{Operation: o, duringAccept: p.phase == accepting})
		}
	}
	p.start(now, &e)
	p.advancePipeline(now, &e)
	return e
}

// Retry resumes after Effects.Preempted.
func (p *Proposer) Retry(now distrib.Timestamp) (e Effects) {
	if p.phase == preempted {
		p.phase = idle
		p.start(now, &e)
	}
	return e
}

// SetGroup switches to the owners of a newer epoch and restarts any round in progress. It ignores a
// group that is not newer.
func (p *Proposer) SetGroup(now distrib.Timestamp, group Group) (e Effects) {
	if group.Epoch <= p.group.Epoch {
		return e
	}
	p.group, p.ready = group, false
	p.releaseAll(&e)
	p.flushPipeline()
	if p.phase != preempted {
		p.requeue()
		p.phase = idle
		p.start(now, &e)
	}
	return e
}

// Expire answers an operation whose deadline has passed.
func (p *Proposer) Expire(op distrib.OpID) (e Effects) {
	for _, list := range []*[]pendingOp{&p.round, &p.queue} {
		for i := range *list {
			if w := &(*list)[i]; w.ID == op && !w.answered {
				p.giveUp(w, &e)
			}
		}
	}
	p.queue = slices.DeleteFunc(p.queue, func(w pendingOp) bool { return w.answered })
	if i := slices.IndexFunc(p.failed, func(l failedCAS) bool { return l.ID == op }); i >= 0 {
		e.Results = append(e.Results, p.failed[i].result)
		p.failed = slices.Delete(p.failed, i, i+1)
	}
	if i := slices.IndexFunc(p.pipeline, func(o Operation) bool { return o.ID == op }); i >= 0 {
		e.Results = append(e.Results, Result{Op: op, Outcome: Failed})
		p.pipeline = slices.Delete(slices.Clone(p.pipeline), i, i+1)
	}
	p.idleIfEmpty()
	return e
}

// idleIfEmpty leaves the preempted phase if no operation is left to retry.
func (p *Proposer) idleIfEmpty() {
	if p.phase == preempted && len(p.queue) == 0 {
		p.phase = idle
	}
}

// giveUp answers an operation that is not known to have been ordered. The outcome is Unknown if a
// proposal with its write may still be decided, and Failed otherwise.
func (p *Proposer) giveUp(w *pendingOp, e *Effects) {
	outcome := Failed
	if !w.proposedAt.Zero() && !mutants.Enabled(mutants.FailAmbiguousProposal) {
		outcome = Unknown
	}
	w.answered = true
	e.Results = append(e.Results, Result{Op: w.ID, Outcome: outcome})
}

// Withdraw removes and returns the operations that no acceptor can have accepted, so that the
// caller can forward them to another node. The proposer will not answer them. Withdraw returns nil
// unless the proposer is preempted.
func (p *Proposer) Withdraw() (ops []Operation) {
	if p.phase != preempted {
		return nil
	}
	var stay []pendingOp
	for _, w := range p.queue {
		if w.proposedAt.Zero() {
			ops = append(ops, w.Operation)
		} else {
			stay = append(stay, w)
		}
	}
	p.queue = stay
	p.idleIfEmpty()
	return ops
}

// requeue moves the round's unanswered operations to the front of the queue.
func (p *Proposer) requeue() {
	left := slices.DeleteFunc(p.round, func(w pendingOp) bool { return w.answered })
	p.queue, p.round, p.results, p.proposed = append(left, p.queue...), nil, nil, Value{}
}

// onPreempted ends a round that a higher ballot or a newer epoch has preempted.
func (p *Proposer) onPreempted(e *Effects) {
	p.clearUnaccepted()
	p.requeue()
	p.flushPipeline()
	p.releaseAll(e)
	p.phase, p.ready = preempted, false
	if len(p.queue) == 0 { // every operation has been answered already
		p.phase = idle
		return
	}
	p.attempts++
	e.Preempted = &Preempted{p.attempts, p.rejectedBy}
}

// clearUnaccepted marks the round's operations as not proposed if every acceptor is known never to
// accept the current proposal. Operations that were part of an earlier proposal stay in doubt.
func (p *Proposer) clearUnaccepted() {
	if p.phase != accepting || slices.ContainsFunc(p.responses, func(a response) bool { return !a.neverAccepted(p.ballot) }) {
		return
	}
	for i := range p.round {
		if p.round[i].proposedAt == p.ballot {
			p.round[i].proposedAt = Ballot{}
		}
	}
}

// onNoQuorum ends a round that cannot reach a quorum.
func (p *Proposer) onNoQuorum(now distrib.Timestamp, e *Effects) {
	p.clearUnaccepted()
	p.failRound(now, Done, e)
}

// failRound gives up on the round's operations and starts the next round. Their results carry the
// given verdict.
func (p *Proposer) failRound(now distrib.Timestamp, why Verdict, e *Effects) {
	for i := range p.round {
		if w := &p.round[i]; !w.answered {
			p.giveUp(w, e)
			e.Results[len(e.Results)-1].Verdict = why
		}
	}
	p.releaseAll(e)
	p.flushPipeline()
	p.round, p.results, p.proposed = nil, nil, Value{}
	p.phase, p.ready = idle, false
	p.start(now, e)
}

// finishRound ends a successful round, returns its results and starts the next round. latest is the
// value after the round's operations.
func (p *Proposer) finishRound(now distrib.Timestamp, latest Value, results []Result, e *Effects) {
	p.latest = latest
	// A round that only reads releases no further failure. That client would get the same value as
	// the one released before it, and one of the two would lose again.
	release := len(p.failed) == 0 || !p.onlyReading()
	var unblocked []pendingOp
	for i, w := range p.round {
		switch r := results[i]; {
		case w.answered:
		case r.Verdict == Mismatch && w.likelyToRetry():
			p.holdFailure(w.Operation, r)
		case r.Verdict == Held && w.Txn == nil && p.indexOfIntentEnd(r.Intent) >= 0:
			// See orderAfterHolder. This round has ruled out any earlier proposal of the operation.
			unblocked = append(unblocked, pendingOp{Operation: w.Operation})
		default:
			e.Results = append(e.Results, r)
		}
	}
	p.queue = slices.Insert(p.queue, 0, unblocked...)
	p.round, p.results, p.proposed, p.responses = nil, nil, Value{}, nil
	p.phase, p.attempts = idle, 0
	if release {
		p.releaseBatch = 1
		p.releaseSome(p.releaseBatch, e)
	}
	p.start(now, e)
	p.agePipelineWait()
	p.advancePipeline(now, e)
}
