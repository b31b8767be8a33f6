package linear

import (
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/coordinator"
	"github.com/cambiumdb/cambium/distrib/internal/core"
	"github.com/cambiumdb/cambium/distrib/internal/register"
	"github.com/cambiumdb/cambium/distrib/internal/ring"
)

const (
	// maxBackoff bounds how long a proposer waits that was beaten.
	maxBackoff = 100 * time.Millisecond
	// releaseFailedAfter is how long the next who has lost a compare-and-swap waits for one who was told before to come back: more than a
	// client needs for that, mostly.
	releaseFailedAfter = 2 * time.Millisecond
)

// keyProposer is the proposer of a key, and what is under way for it. No goroutine belongs to it: who brings an operation or an
// answer, and the timer, step it on and send what is to be sent next.
type keyProposer struct {
	c     *Coordinator
	key   []byte
	token ring.Token

	pins int // guarded by proposers.mu; with the last one it ends

	// inLocalCall is that whoever brought something carries out a request to this node. It may be answered at once and lead to the next
	// one, which is left to another goroutine: the stack would grow with each.
	inLocalCall atomic.Bool

	mu              sync.Mutex // guards what follows; it may be taken before that of an operating, and not behind it
	ended           bool       // what comes now concerns nobody any more
	p               *register.Proposer
	idleState       []byte // of AppendRest, while it has heard nothing since; nil: it has
	group           register.Group
	ops             map[distrib.OpID]*linearizableOp // that p has
	duplicates      []*linearizableOp                // whose ids p has already
	calls           []paxosCall                      // of the round, by seat
	active          bool                             // it pins itself: something is under way
	decided         register.Ballot                  // of which the owners were not told; zero: none
	piggybacked     register.Ballot                  // of which the requests of the round are the first to tell
	commitScheduled bool                             // they will be
	skipped         uint64                           // a bit for each seat that was not asked to take lesson, since others were enough
	skippedAccept   *register.Request
	preemptedBy     register.Ballot // who has beaten p
	retryAt         time.Time       // when to go on; zero: it is not beaten
	releaseAt       time.Time       // when the next losers are told; zero: there are none, or something is under way
	timer           coordinator.Timer
	timerAt         time.Time // when timer fires; zero: it does not
}

// mutable is the proposer, which is about to hear something.
func (kp *keyProposer) mutable() *register.Proposer {
	kp.idleState = nil
	return kp.p
}

// actions is what is to be done when the lock is released.
type actions struct {
	sends        []register.Send
	completions  []completion
	forwards     []*linearizableOp // to be handed to node
	forwardTo    uint64
	unresponsive []uint64 // nodes that have not answered in time
	// apart: whoever does it has come from elsewhere, so callers may hear from it of their ends. Else it may be one of them.
	notifyInline bool
}

// completion is what a proposer says of an operation.
type completion struct {
	*linearizableOp
	result   register.Result
	owners   []ring.Replica
	replicas []coordinator.ReplicaState // where it is not OK
}

// submit takes an operation, of a view that has group.
func (kp *keyProposer) submit(o *linearizableOp, group *register.Group) {
	var w actions
	kp.mu.Lock()
	now := kp.c.opts.HLC.Tick()
	kp.updateGroup(&w, now, group)
	switch {
	case o.canceled():
		w.completions = append(w.completions, completion{linearizableOp: o, result: register.Result{Outcome: register.Failed}, owners: kp.group.Replicas})
	case kp.ops[o.op.ID] != nil:
		kp.duplicates = append(kp.duplicates, o)
	default:
		kp.ops[o.op.ID] = o
		kp.p.ObserveAckedTime(kp.c.acked.get)
		kp.applyEffects(&w, now, kp.mutable().Submit(now, o.op))
	}
	kp.unlockAndRun(&w)
}

// updateGroup takes a newer view of the key.
func (kp *keyProposer) updateGroup(w *actions, now distrib.Timestamp, group *register.Group) {
	if group.Epoch > kp.group.Epoch {
		if kp.skipped != 0 { // by seats of before
			kp.c.MarkDirtyAsync(kp.key)
			kp.skipped, kp.skippedAccept = 0, nil
		}
		kp.group = register.Group{Epoch: group.Epoch, Replicas: slices.Clone(group.Replicas)}
		kp.applyEffects(w, now, kp.mutable().SetGroup(now, kp.group))
	}
}

// expire ends an operation that its caller has given up.
func (kp *keyProposer) expire(o *linearizableOp) {
	var w actions
	kp.mu.Lock()
	if i := slices.Index(kp.duplicates, o); i >= 0 {
		kp.duplicates = slices.Delete(kp.duplicates, i, i+1)
		w.completions = append(w.completions, completion{linearizableOp: o, result: register.Result{Outcome: register.Failed}, owners: kp.group.Replicas})
	} else if kp.ops[o.op.ID] == o {
		kp.applyEffects(&w, kp.c.opts.HLC.Tick(), kp.mutable().Expire(o.op.ID))
	}
	kp.unlockAndRun(&w)
}

// applyEffects notes what the proposer asks for.
func (kp *keyProposer) applyEffects(w *actions, now distrib.Timestamp, f register.Effects) {
	if !f.Decided.Zero() {
		kp.decided = f.Decided
	}
	for _, r := range f.Results {
		o := kp.ops[r.Op]
		if o == nil {
			continue
		}
		end := completion{linearizableOp: o, result: r, owners: kp.group.Replicas}
		if r.Outcome != register.OK {
			end.replicas = kp.replicaStates()
		}
		w.completions = append(w.completions, end)
	}
	missing := kp.planCalls(w, f.Sends)
	if b := f.Preempted; b != nil {
		kp.preemptedBy, kp.retryAt = b.By, kp.c.Clock.Now().Add(kp.backoff(b))
	}
	for _, r := range f.Results {
		kp.removeOp(w, now, r.Op)
	}
	for _, s := range missing {
		kp.applyEffects(w, now, kp.mutable().HandleNoReply(now, s.Node, s.Request, false))
	}
}

// removeOp is that the proposer has an operation no more. Another of its id may begin.
func (kp *keyProposer) removeOp(w *actions, now distrib.Timestamp, id distrib.OpID) {
	delete(kp.ops, id)
	if i := slices.IndexFunc(kp.duplicates, func(o *linearizableOp) bool { return o.op.ID == id }); i >= 0 {
		o := kp.duplicates[i]
		kp.duplicates = slices.Delete(kp.duplicates, i, i+1)
		kp.ops[id] = o
		kp.applyEffects(w, now, kp.mutable().Submit(now, o.op))
	}
}

// backoff is how long to wait for who has beaten the proposer: about a round trip at first.
func (kp *keyProposer) backoff(b *register.Preempted) time.Duration {
	by := b.By.Node
	if b.Attempt <= 2 && by != 0 && (by == kp.c.Self || kp.c.Liveness(by) == core.Down) {
		return 0 // nobody is at work there
	}
	trip := min(max(kp.c.Peers.Get(by).WriteP99(), time.Millisecond), 25*time.Millisecond)
	most := min(trip<<min(b.Attempt, 7), maxBackoff)
	return most/2 + kp.c.proposers.jitter(most/2)
}

// replicaStates are what became of the requests of the last round.
func (kp *keyProposer) replicaStates() (list []coordinator.ReplicaState) {
	for i := range kp.calls {
		if c := &kp.calls[i]; c.Request != nil {
			list = append(list, coordinator.ReplicaState{Node: c.Node, State: c.state, Err: c.err})
		}
	}
	return list
}

// unlockAndRun sees to the timer and to what follows from being idle or not, releases kp.mu, and does what is to be done.
func (kp *keyProposer) unlockAndRun(w *actions) {
	c := kp.c
	kp.sendHeldIfNeeded(w)
	idle := kp.p.Empty() && len(kp.ops) == 0
	if idle {
		kp.retryAt = time.Time{}
	}
	switch {
	case !kp.p.HasDeferred():
		kp.releaseAt = time.Time{}
	case kp.releaseAt.IsZero():
		kp.releaseAt = c.Clock.Now().Add(releaseFailedAfter)
	}
	if idle && !kp.decided.Zero() && !kp.commitScheduled {
		kp.commitScheduled = true
		c.scheduleCommit(kp)
	}
	switch canUnpin := idle && !kp.commitScheduled && !kp.hasOpenCalls(); {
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

// armTimer sets the timer to what comes next.
func (kp *keyProposer) armTimer() {
	next := kp.retryAt
	if next.IsZero() || !kp.releaseAt.IsZero() && kp.releaseAt.Before(next) {
		next = kp.releaseAt
	}
	for i := range kp.calls {
		if c := &kp.calls[i]; c.open && (next.IsZero() || c.due.Before(next)) {
			next = c.due
		}
	}
	clock := kp.c.Clock
	switch {
	case next.IsZero() && kp.timerAt.IsZero():
	case next.IsZero():
		kp.timerAt = next
		kp.timer.Stop()
	case !kp.timerAt.IsZero() && !next.Before(kp.timerAt): // it wakes in time
	case kp.timer == nil:
		kp.timerAt, kp.timer = next, clock.AfterFunc(next.Sub(clock.Now()), kp.onTimer)
	default:
		kp.timerAt = next
		kp.timer.Reset(next.Sub(clock.Now()))
	}
}

// run sends requests, and tells of ends.
func (kp *keyProposer) run(w *actions) {
	c := kp.c
	if len(w.sends) > 0 {
		kp.send(w.sends)
	}
	if ends := w.completions; w.notifyInline {
		notifyAll(ends)
	} else if len(ends) > 0 {
		c.Background(func() { notifyAll(ends) })
	}
	for _, o := range w.forwards {
		o.forwardWithdrawn(w.forwardTo)
	}
	c.ReportUnresponsive(w.unresponsive)
}

func notifyAll(ends []completion) {
	for i := range ends {
		ends[i].handleCompletion(&ends[i])
	}
}

// onTimer is what the timer does.
func (kp *keyProposer) onTimer() {
	var w actions
	var lost []register.Send
	now := kp.c.Clock.Now()
	kp.mu.Lock()
	kp.timerAt = time.Time{}
	for i := range kp.calls {
		call := &kp.calls[i]
		switch {
		case !call.open || now.Before(call.due):
		case !kp.p.Awaits(call.Node, call.Request):
			call.open = false
			kp.markMissed(call.Send)
		case now.Sub(call.began) >= kp.timeout(call.Send):
			lost = append(lost, call.Send)
		default:
			kp.recordUnanswered(call, now)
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
	if !kp.releaseAt.IsZero() && !now.Before(kp.releaseAt) {
		kp.releaseAt = time.Time{}
		at := kp.c.opts.HLC.Tick()
		kp.applyEffects(&w, at, kp.mutable().ReleaseFailed(at))
	}
	kp.unlockAndRun(&w)
}

// recordUnanswered notes who has not answered: the node of a call that is made again, or all others, where one is made that was held back.
func (kp *keyProposer) recordUnanswered(again *paxosCall, now time.Time) {
	for i := range kp.calls {
		call := &kp.calls[i]
		if call == again && !call.held && call.Request.Kind == register.Query ||
			again.held && again.Request.Kind == register.Accept && call.open && !call.held && call.Node != kp.c.Self {
			kp.c.Peers.Get(call.Node).RecordUnansweredRead(now.Sub(call.began))
		}
	}
}

// resumeAfterBackoff goes on after the proposer was beaten: it tries again, or leaves the operations to who has beaten it.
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
			if !o.canForward() {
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

// shouldYieldTo reports whether operations are left to a node: one that comes before this one among the owners.
func (kp *keyProposer) shouldYieldTo(to uint64) bool {
	other, mine := kp.index(to), kp.index(kp.c.Self)
	if other < 0 || to == kp.c.Self || mine >= 0 && mine < other || kp.c.Liveness(to) == core.Down {
		return false
	}
	for _, o := range kp.ops {
		if o.canForward() {
			return true
		}
	}
	return false
}
