package linear

import (
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/register"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
	"github.com/cambiumdb/cambium/distrib/node/internal/coord/coordinator"
)

const (
	// maxBackoff is the longest wait of a preempted proposer.
	maxBackoff = 100 * time.Millisecond
	// releaseFailedAfter is how long to wait for a client that lost a compare-and-swap to retry,
	// before more losers are told that they lost. It applies only while no turn awaits a client.
	releaseFailedAfter = 2 * time.Millisecond
)

// keyProposer drives the register.Proposer of one key. It has no goroutine of its own. The
// goroutine that submits an operation, delivers a reply or fires the timer advances it and sends
// the next requests.
type keyProposer struct {
	c     *Coordinator
	key   []byte
	token ring.Token

	pins int // guarded by proposerTable.mu; the last unpin retires the proposer

	// inLocalCall is set during a request to the local acceptor. That request may be answered
	// synchronously and trigger the next one, which then moves to another goroutine so that the
	// stack stays bounded.
	inLocalCall atomic.Bool

	// mu guards the fields below. It must be acquired before linearizableOp.mu.
	mu         sync.Mutex
	ended      bool // retired; later replies can only mark the key dirty
	p          *register.Proposer
	idleState  []byte // cached result of p.AppendIdleState; nil if p has changed since
	group      register.Group
	ops        map[distrib.OpID]*linearizableOp // the operations submitted to p
	duplicates []*linearizableOp                // waiting for an operation with the same ID to leave ops
	turn       turn
	holdback   holdback
	waiting    waiting
	calls      []paxosCall // the current round's calls, indexed like group
	active     bool        // the proposer has work in flight and pins itself
	// A decision that some owners have not been told of, or zero.
	decided register.Ballot
	// The decision that the current round is the first to announce.
	piggybacked register.Ballot
	// announcingRound is the ballot of the latest round that was the first to announce a decision.
	announcingRound register.Ballot
	// noCommit is the latest decision that a request has carried with no commit to follow. The
	// proposer may have found that value on a quorum, after the round that proposed it had failed.
	// If one owner lacked the value, the others may too, and only a repair sends it to them.
	noCommit        register.Ballot
	commitScheduled bool   // listed in proposerTable.pendingCommits
	skipped         uint64 // bitmask of the owners that were not sent skippedAccept
	skippedAccept   *register.Request
	preemptedBy     register.Ballot // the ballot that preempted p
	retryAt         time.Time       // the end of the backoff; zero unless p is preempted
	releaseAt       time.Time       // when to call p.ReleaseFailed; zero if that is not needed
	timer           coordinator.Timer
	timerAt         time.Time // when timer fires; zero if it is not armed
}

// mutable returns the proposer for a call that changes it, and invalidates idleState.
func (kp *keyProposer) mutable() *register.Proposer {
	kp.idleState = nil
	return kp.p
}

// actions collects the work to do after keyProposer.mu has been released.
type actions struct {
	sends        []register.Send
	completions  []completion
	forwards     []*linearizableOp // operations to forward to forwardTo
	forwardTo    uint64
	unresponsive []uint64         // nodes whose replies timed out
	push         *register.Intent // the intent to push, or nil
	confirm      *register.Intent // the intent whose coordinator to ask, or nil
	// notifyInline is set if the goroutine is delivering a peer's reply, so it may run the callers'
	// callbacks itself. Any other goroutine may be one of those callers.
	notifyInline bool
}

// completion is the proposer's result for one operation.
type completion struct {
	*linearizableOp
	result   register.Result
	owners   []ring.Replica
	replicas []coordinator.ReplicaState // set only if the outcome is not OK
	// pushErr is why the intent of the verdict Held has not ended.
	pushErr error
}

// tooLarge reports whether the proposer or an owner has refused the operation for the key's size.
func (c *completion) tooLarge() bool {
	return c.result.Verdict == register.TooLarge ||
		slices.ContainsFunc(c.replicas, func(r coordinator.ReplicaState) bool { return errors.Is(r.Err, core.ErrRecordTooLarge) })
}

// submit passes an operation to the proposer. group is the key's owners as the operation saw them.
func (kp *keyProposer) submit(o *linearizableOp, group *register.Group) {
	var w actions
	kp.mu.Lock()
	now := kp.c.opts.HLC.Tick()
	kp.updateGroup(&w, now, group)
	if o.op.EndsIntent() {
		kp.cancelIntends(&w, o.op.Txn.Intent.Attempt)
	}
	switch {
	case kp.waiting.awaits(o):
		kp.enqueue(&w, now, append([]*linearizableOp{o}, kp.stopWaiting(&w)...)...)
	case o.canceled() || kp.turn.admit(o):
		kp.enqueue(&w, now, o)
	}
	kp.unlockAndRun(&w)
}

// enqueue submits operations to p together. One whose ID is in use is queued behind that ID.
func (kp *keyProposer) enqueue(w *actions, now distrib.Timestamp, list ...*linearizableOp) {
	ops := make([]register.Operation, 0, 1) // usually large enough, and stays on the stack
	for _, o := range list {
		switch {
		case o.canceled():
			kp.failUnsubmitted(w, o)
		case kp.ops[o.op.ID] != nil:
			kp.duplicates = append(kp.duplicates, o)
		default:
			kp.ops[o.op.ID] = o
			ops = append(ops, o.op)
		}
	}
	if len(ops) > 0 {
		kp.applyEffects(w, now, kp.mutable().Submit(now, ops...))
	}
}

// failUnsubmitted ends an operation that p has never seen.
func (kp *keyProposer) failUnsubmitted(w *actions, o *linearizableOp) {
	w.completions = append(w.completions, completion{linearizableOp: o, result: register.Result{Outcome: register.Failed}, owners: kp.group.Replicas})
}

// updateGroup switches the proposer to group if that has a newer epoch.
func (kp *keyProposer) updateGroup(w *actions, now distrib.Timestamp, group *register.Group) {
	if group.Epoch > kp.group.Epoch {
		// The bitmask refers to the old group, so leave the skipped owners to anti-entropy.
		if kp.skipped != 0 {
			kp.c.MarkDirtyAsync(kp.key)
			kp.skipped, kp.skippedAccept = 0, nil
		}
		kp.group = group.Clone()
		kp.applyEffects(w, now, kp.mutable().SetGroup(now, kp.group))
	}
}

// expire ends an operation that its caller has canceled.
func (kp *keyProposer) expire(o *linearizableOp) {
	var w actions
	kp.mu.Lock()
	if i := slices.Index(kp.duplicates, o); i >= 0 {
		kp.duplicates = slices.Delete(kp.duplicates, i, i+1)
		kp.failUnsubmitted(&w, o)
	} else if i := slices.Index(kp.turn.parked, o); i >= 0 {
		kp.turn.parked = slices.Delete(kp.turn.parked, i, i+1)
		kp.failUnsubmitted(&w, o)
	} else if end, ok := takeCompletion(o, &kp.holdback.held, &kp.waiting.ops); ok {
		w.completions = append(w.completions, end)
	} else if kp.ops[o.op.ID] == o {
		kp.applyEffects(&w, kp.c.opts.HLC.Tick(), kp.mutable().Expire(o.op.ID))
	}
	kp.unlockAndRun(&w)
}

// takeCompletion removes the completion of o from the first of the lists that has it.
func takeCompletion(o *linearizableOp, lists ...*[]completion) (end completion, ok bool) {
	for _, list := range lists {
		if i := slices.IndexFunc(*list, func(c completion) bool { return c.linearizableOp == o }); i >= 0 {
			end = (*list)[i]
			*list = slices.Delete(*list, i, i+1)
			return end, true
		}
	}
	return end, false
}

// applyEffects records the proposer's effects in kp and w.
func (kp *keyProposer) applyEffects(w *actions, now distrib.Timestamp, f register.Effects) {
	if !f.Decided.Zero() {
		kp.decided = f.Decided
	}
	var unparked []*linearizableOp
	for _, r := range f.Results {
		o := kp.ops[r.Op]
		if o == nil {
			continue
		}
		end := completion{linearizableOp: o, result: r, owners: kp.group.Replicas}
		if r.Outcome != register.OK {
			end.replicas = kp.replicaStates()
		}
		if r.Verdict == register.Held && !o.canceled() {
			kp.wait(now, end)
			continue
		}
		unparked = append(unparked, kp.complete(w, end)...)
	}
	// Check before removeOp, because an operation of this round may have ended the intent.
	if len(kp.waiting.ops) > 0 && kp.isEndingIntent() {
		unparked = append(unparked, kp.stopWaiting(w)...)
	}
	missing := kp.planCalls(w, f.Sends)
	if b := f.Preempted; b != nil {
		kp.preemptedBy, kp.retryAt = b.By, kp.c.Clock.Now().Add(kp.backoff(b))
		if i := kp.index(b.By.Node); i >= 0 && kp.c.downMask(&kp.group)&(1<<i) != 0 {
			kp.c.detours.begin(b.By.Node, kp.c.Clock.Now())
		}
	}
	for _, r := range f.Results {
		kp.removeOp(w, now, r.Op)
	}
	for _, s := range missing {
		kp.applyEffects(w, now, kp.mutable().HandleNoReply(now, s.Node, s.Request, false))
	}
	kp.enqueue(w, now, unparked...)
}

// complete returns a result to its caller, unless a holdback delays it. It opens or ends a turn,
// and returns the writes that are no longer parked.
func (kp *keyProposer) complete(w *actions, end completion) (unparked []*linearizableOp) {
	switch {
	case end.won():
		unparked = kp.turn.onWin(end.linearizableOp)
		inherited := len(kp.ops) >= minBacklog && kp.index(kp.c.Self) != 0
		if !kp.holdback.until.IsZero() && kp.holdback.hold(kp.c.Clock.Now(), end, inherited) {
			return unparked
		}
	case end.lost():
		now := kp.c.Clock.Now()
		kp.turn.onLoss(now, end.linearizableOp, now.Sub(end.began))
		if end.unnumbered() {
			kp.holdback.observeLoss(now)
		}
	}
	w.completions = append(w.completions, end)
	return unparked
}

// removeOp forgets an operation that has left the proposer, and submits a waiting duplicate if
// there is one.
func (kp *keyProposer) removeOp(w *actions, now distrib.Timestamp, id distrib.OpID) {
	delete(kp.ops, id)
	if i := slices.IndexFunc(kp.duplicates, func(o *linearizableOp) bool { return o.op.ID == id }); i >= 0 {
		o := kp.duplicates[i]
		kp.duplicates = slices.Delete(kp.duplicates, i, i+1)
		kp.ops[id] = o
		kp.applyEffects(w, now, kp.mutable().Submit(now, o.op))
	}
}

// backoff returns how long to wait after a preemption. It starts at about one round trip to the
// competing node and doubles with each attempt, with jitter.
func (kp *keyProposer) backoff(b *register.Preempted) time.Duration {
	by := b.By.Node
	if b.Attempt <= 2 && by != 0 && (by == kp.c.Self || kp.c.Liveness(by) == core.Down) {
		return 0 // the ballot belongs to a proposer that is no longer running
	}
	trip := min(max(kp.c.Peers.Get(by).WriteP99(), time.Millisecond), 25*time.Millisecond)
	most := min(trip<<min(b.Attempt, 7), maxBackoff)
	return most/2 + kp.c.proposers.jitter(most/2)
}

// replicaStates returns the results of the latest round's requests, for error messages.
func (kp *keyProposer) replicaStates() (list []coordinator.ReplicaState) {
	for i := range kp.calls {
		if c := &kp.calls[i]; c.Request != nil {
			list = append(list, coordinator.ReplicaState{Node: c.Node, State: c.state, Err: c.err})
		}
	}
	return list
}

// unlockAndRun ends one step of the proposer. It schedules a commit if the proposer is idle,
// updates the self-pin and the timer, releases kp.mu and performs the actions in w.
func (kp *keyProposer) unlockAndRun(w *actions) {
	c := kp.c
	kp.sendHeldIfNeeded(w)
	idle := kp.p.Empty() && len(kp.ops) == 0
	if idle {
		kp.retryAt = time.Time{}
	}
	switch {
	case !kp.p.HasDeferred() || kp.turn.awaited():
		kp.releaseAt = time.Time{}
	case kp.releaseAt.IsZero():
		kp.releaseAt = c.Clock.Now().Add(releaseFailedAfter)
	}
	if idle && !kp.decided.Zero() && !kp.commitScheduled {
		kp.commitScheduled = true
		c.scheduleCommit(kp)
	}
	delaysOps := !kp.turn.until.IsZero() || !kp.holdback.until.IsZero() || kp.waiting.isActive()
	switch canUnpin := idle && !kp.commitScheduled && !kp.hasOpenCalls() && !delaysOps; {
	case canUnpin && kp.active:
		kp.active = false
		c.proposers.unpin(kp)
		defer c.Work.Done()
	case !canUnpin && !kp.active:
		kp.active = true
		c.Work.Add(1)
		c.proposers.pin(kp)
	}
	kp.armTimer()
	kp.mu.Unlock()
	kp.run(w)
}

// earliest returns the earlier of two times. A zero time stands for never.
func earliest(a, b time.Time) time.Time {
	if a.IsZero() || (!b.IsZero() && b.Before(a)) {
		return b
	}
	return a
}

// armTimer sets the timer to the earliest time at which onTimer has work to do.
func (kp *keyProposer) armTimer() {
	next := earliest(earliest(kp.retryAt, kp.releaseAt), earliest(kp.turn.until, kp.holdback.until))
	next = earliest(next, kp.waiting.due())
	for i := range kp.calls {
		if c := &kp.calls[i]; c.open {
			next = earliest(next, earliest(c.due, c.checkAt))
		}
	}
	clock := kp.c.Clock
	switch {
	case next.IsZero() && kp.timerAt.IsZero():
	case next.IsZero():
		kp.timerAt = next
		kp.timer.Stop()
	case !kp.timerAt.IsZero() && !next.Before(kp.timerAt): // the timer fires early enough
	case kp.timer == nil:
		kp.timerAt, kp.timer = next, clock.AfterFunc(next.Sub(clock.Now()), kp.onTimer)
	default:
		kp.timerAt = next
		kp.timer.Reset(next.Sub(clock.Now()))
	}
}

// run performs the actions in w. The caller must not hold kp.mu.
func (kp *keyProposer) run(w *actions) {
	c := kp.c
	if len(w.sends) > 0 {
		kp.send(w.sends)
	}
	ends := w.completions
	if w.notifyInline {
		notifyAll(ends)
	} else if len(ends) > 0 {
		c.Background(func() { notifyAll(ends) })
	}
	for _, o := range w.forwards {
		o.forwardWithdrawn(w.forwardTo)
	}
	c.ReportUnresponsive(w.unresponsive)
	if intent := w.confirm; intent != nil {
		c.AskCoordinator(intent, func(running distrib.OpID, _ bool) { kp.onConfirmation(intent, running == intent.Attempt) })
	}
	if intent := w.push; intent != nil {
		c.opts.Push(kp.key, intent, func(err error) { kp.onPushed(intent, err) })
	}
}

func notifyAll(ends []completion) {
	for i := range ends {
		ends[i].handleCompletion(&ends[i])
	}
}

// onTimer sends, resends or abandons calls that are due. It also ends a backoff, a turn or a
// holdback, releases failed compare-and-swaps, and pushes an intent.
func (kp *keyProposer) onTimer() {
	var w actions
	var lost []register.Send
	now := kp.c.Clock.Now()
	kp.mu.Lock()
	kp.timerAt = time.Time{}
	kp.reopenCalls(&w)
	for i := range kp.calls {
		call := &kp.calls[i]
		switch {
		case !call.open:
		case !now.Before(call.checkAt) && kp.checkOwner(call, now):
			call.bypassed = true
			lost = append(lost, call.Send)
		case now.Before(call.due):
		case !kp.p.Awaits(call.Node, call.Request):
			call.open = false
			kp.markMissed(call.Send)
		case call.outstanding > 0 && kp.c.Congested(call.Node):
			call.due = now.Add(kp.resendDelay(call.Send))
		case now.Sub(call.began) >= kp.timeout(call.Send):
			lost = append(lost, call.Send)
		case !kp.takeRetryToken(call, now):
			call.due = now.Add(retryDelay)
		default:
			kp.recordUnanswered(call, now)
			call.hedged = call.hedged || call.held
			kp.queueSend(&w, call)
		}
	}
	for _, s := range lost {
		if call := kp.findCall(s); call != nil {
			if kp.c.Peers.Get(s.Node).SilentSince(call.began) {
				w.unresponsive = append(w.unresponsive, s.Node)
			}
			kp.abandonCall(&w, call)
		}
	}
	if !kp.retryAt.IsZero() && !now.Before(kp.retryAt) {
		kp.resumeAfterBackoff(&w)
	}
	if !kp.turn.until.IsZero() && !now.Before(kp.turn.until) {
		kp.enqueue(&w, kp.c.opts.HLC.Tick(), kp.turn.end()...)
	}
	kp.pushIfDue(&w, now)
	if !kp.holdback.until.IsZero() && !now.Before(kp.holdback.until) {
		w.completions = append(w.completions, kp.holdback.onTimer(now, kp.ops)...)
	}
	if !kp.releaseAt.IsZero() && !now.Before(kp.releaseAt) {
		kp.releaseAt = time.Time{}
		at := kp.c.opts.HLC.Tick()
		kp.applyEffects(&w, at, kp.mutable().ReleaseFailed(at))
	}
	kp.unlockAndRun(&w)
}

// takeRetryToken reports whether call, which is due, may be sent now. A held-back call needs no
// token if it replaces one that has failed.
func (kp *keyProposer) takeRetryToken(call *paxosCall, now time.Time) bool {
	overdue := call.Node
	if call.held {
		for _, c := range kp.calls {
			if c.err != nil {
				return true
			}
			if c.open && !c.held {
				overdue = c.Node
			}
		}
	}
	return kp.c.TakeRetryToken(now, overdue)
}

// checkOwner pings the owner of an open call, and reports whether to abandon the call. A round can
// depend on one owner even though the others form a quorum: they may disagree, or that owner may
// have been asked for a large value.
func (kp *keyProposer) checkOwner(call *paxosCall, now time.Time) (abandon bool) {
	call.checkAt = now.Add(kp.c.pingInterval(call.Node))
	if call.held || !kp.c.pingAndCheckSilent(call.Node) {
		return false
	}
	return canAbandon(&kp.group, call.Node, kp.skipMask())
}

// recordUnanswered samples the latency of owners that have not replied when the call again is due.
// If again is a query being resent, that is its own owner. If again is a held-back prepare or
// accept, it is every peer that was sent the request and has not replied.
func (kp *keyProposer) recordUnanswered(again *paxosCall, now time.Time) {
	for i := range kp.calls {
		call := &kp.calls[i]
		if (call == again && !call.held && call.Request.Kind == register.Query) ||
			(again.held && again.Request.Kind != register.Query && call.open && !call.held && call.Node != kp.c.Self) {
			kp.c.Peers.Get(call.Node).RecordUnansweredRead(now.Sub(call.began))
		}
	}
}

// resumeAfterBackoff retries after a preemption. If the competing node takes precedence, it first
// forwards to that node all operations that can safely be withdrawn.
func (kp *keyProposer) resumeAfterBackoff(w *actions) {
	kp.retryAt = time.Time{}
	now := kp.c.opts.HLC.Tick()
	group := kp.c.groupOf(kp.token)
	kp.updateGroup(w, now, &group)
	var kept []register.Operation
	if by := kp.preemptedBy.Node; kp.shouldYieldTo(by) {
		w.forwardTo = by
		for _, op := range kp.mutable().Withdraw() {
			o := kp.ops[op.ID]
			if !o.canForward(by) {
				kept = append(kept, op)
				continue
			}
			w.forwards = append(w.forwards, o)
			kp.removeOp(w, now, op.ID)
		}
	}
	kp.applyEffects(w, now, kp.mutable().Retry(now))
	if len(kept) > 0 {
		kp.applyEffects(w, now, kp.mutable().Submit(now, kept...))
	}
}

// shouldYieldTo reports whether to forward operations to node to. The node must be an owner that is
// not down and precedes this node in the preference list, and some operation must still be allowed
// to be forwarded.
func (kp *keyProposer) shouldYieldTo(to uint64) bool {
	other, mine := kp.index(to), kp.index(kp.c.Self)
	if other < 0 || to == kp.c.Self || (mine >= 0 && mine < other) || kp.c.avoidMask(&kp.group)&(1<<other) != 0 {
		return false
	}
	for _, o := range kp.ops {
		if o.canForward(to) {
			return true
		}
	}
	return false
}
