package quorum

import (
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/node/internal/coord/coordinator"
)

// baseOp is the part that getOp, reserveOp and storeOp share: the outstanding requests and their
// timer. An operation has no goroutine of its own. The goroutine that delivers a reply or fires the
// timer advances the state and sends the next requests.
type baseOp struct {
	c      *Coordinator
	ctx    context.Context // the caller's context, used for local requests
	notify func()          // called once, without mu, after the outcome is decided
	// localSlow is Coordinator.slowLocalReads or Coordinator.slowLocalWrites.
	localSlow *atomic.Bool

	// Mu guards the fields below and the state of the embedding type. The outcome, replicas and err
	// fields do not change once decided is set.
	mu        sync.Mutex
	calls     []call // indexed by attempt
	pending   int    // calls without a reply
	decided   bool
	notifyDue bool // unlock must call notify
	outcome   coordinator.Outcome
	replicas  []coordinator.ReplicaState // the replies received before the decision
	err       error                      // the cause of failure, such as a cancellation
	timer     coordinator.Timer
	timerAt   time.Time // when timer fires; zero if it is not armed
}

// call holds the timing of one request.
type call struct {
	node      uint64
	open      bool
	stage     stage
	began     time.Time
	stageEnds [timedOut]time.Duration // the end of each stage, relative to began
}

// due returns the time at which the current stage ends.
func (c *call) due() time.Time { return c.began.Add(c.stageEnds[c.stage]) }

// stage is how far an unanswered call has progressed toward its timeout.
type stage uint8

const (
	beforeHedge   stage = iota // when this stage ends, a read may be hedged
	beforeSlow                 // when this stage ends, another node is asked too
	beforeTimeout              // when this stage ends, the operation stops waiting
	timedOut
)

// inlineLocalCalls reports whether the goroutine that starts the operation may call the local
// replica itself.
func (o *baseOp) inlineLocalCalls() bool { return !o.c.opts.AsyncLocalCalls && !o.localSlow.Load() }

// requestDeadline returns the deadline of a request that is useless once the caller has given up.
func (o *baseOp) requestDeadline(now time.Time) time.Time {
	deadline := now.Add(o.c.BackgroundTimeout)
	if d, ok := o.ctx.Deadline(); ok && d.Before(deadline) {
		return d
	}
	return deadline
}

// beginCall records a request sent at now. The request counts as slow after slow, and times out
// after the larger of slow and limit. If hedge is not 0, it may be hedged after the smaller of
// hedge and slow.
func (o *baseOp) beginCall(attempt int, node uint64, now time.Time, hedge, slow, limit time.Duration) {
	for len(o.calls) <= attempt {
		o.calls = append(o.calls, call{})
	}
	c := call{node: node, open: true, began: now, stageEnds: [timedOut]time.Duration{min(hedge, slow), slow, max(slow, limit)}}
	if hedge == 0 {
		c.stage = beforeSlow
	}
	o.calls[attempt] = c
	o.pending++
}

// endCall records that a request was answered, and returns the time at which it was sent.
func (o *baseOp) endCall(attempt int) (began time.Time) {
	c := &o.calls[attempt]
	c.open = false
	o.pending--
	if c.node == o.c.Self && c.stage <= beforeSlow {
		o.localSlow.Store(false)
	}
	return c.began
}

// forEachElapsed advances each open call past the stages that have ended by now, and calls f for
// each such stage. Once the caller no longer waits, slow replicas are replaced only when they time
// out, so f then gets only timeouts.
func (o *baseOp) forEachElapsed(now time.Time, f func(attempt int, s stage)) {
	for i := range o.calls {
		for c := &o.calls[i]; c.open && c.stage < timedOut && !now.Before(c.due()); c = &o.calls[i] {
			s := c.stage
			if s == beforeTimeout && o.c.Congested(c.node) {
				c.stageEnds[s] = now.Sub(c.began) + o.c.ReplicaTimeout
				continue
			}
			c.stage++
			if s == beforeSlow && c.node == o.c.Self {
				o.localSlow.Store(true)
			}
			if s == beforeSlow && !o.decided && o.postponeRetry(c, now) {
				continue
			}
			if !o.decided || s == beforeTimeout {
				f(i, s)
			}
		}
	}
}

// tokenWait is the time until an operation asks for a retry token again.
const tokenWait = 20 * time.Millisecond

// postponeRetry takes the token for replacing the slow call c. If there is none, it moves c back to
// the stage beforeSlow and returns true.
func (o *baseOp) postponeRetry(c *call, now time.Time) bool {
	next := now.Sub(c.began) + tokenWait
	if next >= c.stageEnds[beforeTimeout] || o.c.TakeRetryToken(now, c.node) {
		return false
	}
	c.stage, c.stageEnds[beforeSlow] = beforeSlow, next
	return true
}

// markElapsed updates the attempts of s whose calls have become slow or have timed out by now. It
// returns the nodes that have been silent throughout such a timeout.
func (o *baseOp) markElapsed(now time.Time, s *quorumTracker) (silent []uint64) {
	o.forEachElapsed(now, func(attempt int, ended stage) {
		if ended == beforeSlow {
			s.attempts[attempt].state = attemptSlow
			return
		}
		s.attempts[attempt].state = attemptTimedOut
		if call := &o.calls[attempt]; o.c.Peers.Get(call.node).SilentSince(call.began) {
			silent = append(silent, call.node)
		}
	})
	return silent
}

// awaitReplies arms the timer if a call is open. It reports whether the operation has finished,
// because it has no open call and s has no pending probe.
func (o *baseOp) awaitReplies(now time.Time, s *quorumTracker, op interface{ onTimer() }) (finished bool) {
	if o.pending > 0 {
		o.armTimer(now, op)
		return false
	}
	if o.timer != nil {
		o.timer.Stop()
		o.timerAt = time.Time{}
	}
	return s.pendingProbes == 0
}

// armTimer arranges for op.onTimer to be called no later than the next end of a stage.
func (o *baseOp) armTimer(now time.Time, op interface{ onTimer() }) {
	var next time.Time
	for i := range o.calls {
		if c := &o.calls[i]; c.open && c.stage < timedOut && (next.IsZero() || c.due().Before(next)) {
			next = c.due()
		}
	}
	switch {
	// Nothing is due, or the timer fires early enough.
	case next.IsZero() || (!o.timerAt.IsZero() && !next.Before(o.timerAt)):
	case o.timer == nil:
		o.timerAt, o.timer = next, o.c.Clock.AfterFunc(next.Sub(now), op.onTimer)
	default:
		o.timerAt = next
		o.timer.Reset(next.Sub(now))
	}
}

// decide fixes the outcome. The next call of unlock notifies the caller.
func (o *baseOp) decide(outcome coordinator.Outcome, s *quorumTracker, err error) {
	o.decided, o.outcome, o.err = true, outcome, err
	if outcome != coordinator.OK {
		for _, r := range s.unanswered() {
			o.replicas = noteState(o.replicas, r)
		}
	}
	// Only timeouts matter from now on, except that a slow local replica must still be noticed.
	for i := range o.calls {
		if c := &o.calls[i]; c.node != o.c.Self {
			c.stage = max(c.stage, beforeTimeout)
		}
	}
	o.notifyDue = true
	o.c.Work.Add(1)
}

// unlock releases mu, and notifies the caller if the outcome was decided while mu was held.
func (o *baseOp) unlock() {
	if !o.notifyDue {
		o.mu.Unlock()
		return
	}
	// An unanswered request keeps the operation alive, but must not keep the caller's value alive.
	notify := o.notify
	o.notify, o.notifyDue = nil, false
	o.mu.Unlock()
	defer o.c.Work.Done()
	notify()
}

// noteReply records the result of a request in list. It replaces any earlier entry for the node.
func noteReply(list []coordinator.ReplicaState, node, fallbackFor uint64, err error) []coordinator.ReplicaState {
	r := coordinator.ReplicaState{Node: node, FallbackFor: fallbackFor, Err: err}
	switch {
	case errors.Is(err, core.ErrRefused):
		r.State = coordinator.Refused
	case err != nil:
		r.State = coordinator.NoAnswer
	}
	return noteState(list, r)
}

func noteState(list []coordinator.ReplicaState, r coordinator.ReplicaState) []coordinator.ReplicaState {
	if i := slices.IndexFunc(list, func(old coordinator.ReplicaState) bool { return old.Node == r.Node }); i >= 0 {
		list[i] = r
		return list
	}
	return append(list, r)
}

// reject ends an operation that has not started, and returns its cancel function.
func reject[T any](done func(T, error), err error) (cancel func(cause error)) {
	done(*new(T), err)
	return func(error) {}
}
