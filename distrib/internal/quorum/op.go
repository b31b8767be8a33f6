package quorum

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/cambiumdb/cambium/distrib/internal/coordinator"
	"github.com/cambiumdb/cambium/distrib/internal/core"
)

// baseOp is what a put and a get under way have in common: requests that wait for answers, and a timer that ends
// the patience with them. No goroutine belongs to it. Who brings an answer, and the timer, step it on and send what is
// to be sent next.
type baseOp struct {
	c      *Coordinator
	ctx    context.Context // of its caller, for requests to this node
	notify func()          // called once, when it is settled what the caller is told

	mu        sync.Mutex // guards what follows, and the state of what embeds it, until it is settled
	calls     []call     // by try
	pending   int        // calls without an answer
	decided   bool
	notifyDue bool // tell is, when mu is released
	outcome   coordinator.Outcome
	replicas  []coordinator.ReplicaState // that answered until it was settled
	err       error                      // why it was settled before its time
	timer     coordinator.Timer
	timerAt   time.Time // when timer fires; zero: it does not
}

// call is a request without an answer.
type call struct {
	node      uint64
	open      bool
	stage     stage
	began     time.Time
	stageEnds [timedOut]time.Duration // when each stage ends
}

// due is when its stage ends.
func (c *call) due() time.Time { return c.began.Add(c.stageEnds[c.stage]) }

// stage is how patience with a call ends.
type stage uint8

const (
	beforeHedge   stage = iota // until it may be hedged
	beforeSlow                 // until another node is asked in its place
	beforeTimeout              // until nobody waits any more
	timedOut
)

// beginCall notes a request. Patience with it ends after slow, and where hedge is not 0, there may be a hedge before, but not later.
// Nobody waits beyond limit, unless slow is later.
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

// endCall notes the answer to a request, and returns when that was sent.
func (o *baseOp) endCall(attempt int) (began time.Time) {
	c := &o.calls[attempt]
	c.open = false
	o.pending--
	if c.node == o.c.Self && c.stage <= beforeSlow {
		o.c.selfSlow.Store(false)
	}
	return c.began
}

// forEachElapsed calls f for each call and each stage that has ended by now.
func (o *baseOp) forEachElapsed(now time.Time, f func(try int, s stage)) {
	for i := range o.calls {
		for c := &o.calls[i]; c.open && c.stage < timedOut && !now.Before(c.due()); c = &o.calls[i] {
			s := c.stage
			if c.stage++; s == beforeSlow && c.node == o.c.Self {
				o.c.selfSlow.Store(true)
			}
			f(i, s)
		}
	}
}

// armTimer sets the timer to the next end of a stage, which calls the tick of what embeds o.
func (o *baseOp) armTimer(now time.Time, op interface{ onTimer() }) {
	var next time.Time
	for i := range o.calls {
		if c := &o.calls[i]; c.open && c.stage < timedOut && (next.IsZero() || c.due().Before(next)) {
			next = c.due()
		}
	}
	switch {
	case next.IsZero() || !o.timerAt.IsZero() && !next.Before(o.timerAt): // it wakes in time
	case o.timer == nil:
		o.timerAt, o.timer = next, o.c.Clock.AfterFunc(next.Sub(now), op.onTimer)
	default:
		o.timerAt = next
		o.timer.Reset(next.Sub(now))
	}
}

// decide fixes what the caller is told, by release.
func (o *baseOp) decide(outcome coordinator.Outcome, s *quorumTracker, err error) {
	o.decided, o.outcome, o.err = true, outcome, err
	if outcome != coordinator.OK {
		for _, r := range s.unanswered() {
			o.replicas = noteState(o.replicas, r)
		}
	}
	for i := range o.calls { // nobody waits: there is no hurry to replace a node
		o.calls[i].stage = max(o.calls[i].stage, beforeTimeout)
	}
	o.notifyDue = true
	o.c.Work.Add(1)
}

// unlock releases mu, and tells the caller what was settled under it.
func (o *baseOp) unlock() {
	due := o.notifyDue
	o.notifyDue = false
	o.mu.Unlock()
	if due {
		defer o.c.Work.Done()
		o.notify()
	}
}

// noteReply adds what became of the request to a node, in place of what became of an earlier one.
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
