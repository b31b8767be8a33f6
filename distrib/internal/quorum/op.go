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

// operation is what a put and a get under way have in common: requests that wait for answers, and a timer that ends
// the patience with them. No goroutine belongs to it. Who brings an answer, and the timer, step it on and send what is
// to be sent next.
type operation struct {
	c    *Coordinator
	ctx  context.Context // of its caller, for requests to this node
	tell func()          // called once, when it is settled what the caller is told

	mu       sync.Mutex // guards what follows, and the state of what embeds it, until it is settled
	calls    []call     // by try
	open     int        // calls without an answer
	settled  bool
	due      bool // tell is, when mu is released
	outcome  coordinator.Outcome
	replicas []coordinator.ReplicaState // that answered until it was settled
	err      error                      // why it was settled before its time
	timer    coordinator.Timer
	wake     time.Time // when timer fires; zero: it does not
}

// call is a request without an answer.
type call struct {
	node  uint64
	open  bool
	stage stage
	began time.Time
	after [expired]time.Duration // when each stage ends
}

// due is when its stage ends.
func (c *call) due() time.Time { return c.began.Add(c.after[c.stage]) }

// stage is how patience with a call ends.
type stage uint8

const (
	fresh   stage = iota // until it may be hedged
	usual                // until another node is asked in its place
	overdue              // until nobody waits any more
	expired
)

// begin notes a request. Patience with it ends after slow, and where hedge is not 0, there may be a hedge before, but not later.
// Nobody waits beyond limit, unless slow is later.
func (o *operation) begin(try int, node uint64, now time.Time, hedge, slow, limit time.Duration) {
	for len(o.calls) <= try {
		o.calls = append(o.calls, call{})
	}
	c := call{node: node, open: true, began: now, after: [expired]time.Duration{min(hedge, slow), slow, max(slow, limit)}}
	if hedge == 0 {
		c.stage = usual
	}
	o.calls[try] = c
	o.open++
}

// end notes the answer to a request, and returns when that was sent.
func (o *operation) end(try int) (began time.Time) {
	c := &o.calls[try]
	c.open = false
	o.open--
	if c.node == o.c.Self && c.stage <= usual {
		o.c.selfSlow.Store(false)
	}
	return c.began
}

// ended calls f for each call and each stage that has ended by now.
func (o *operation) ended(now time.Time, f func(try int, s stage)) {
	for i := range o.calls {
		for c := &o.calls[i]; c.open && c.stage < expired && !now.Before(c.due()); c = &o.calls[i] {
			s := c.stage
			if c.stage++; s == usual && c.node == o.c.Self {
				o.c.selfSlow.Store(true)
			}
			f(i, s)
		}
	}
}

// arm sets the timer to the next end of a stage, which calls the tick of what embeds o.
func (o *operation) arm(now time.Time, of interface{ tick() }) {
	var next time.Time
	for i := range o.calls {
		if c := &o.calls[i]; c.open && c.stage < expired && (next.IsZero() || c.due().Before(next)) {
			next = c.due()
		}
	}
	switch {
	case next.IsZero() || !o.wake.IsZero() && !next.Before(o.wake): // it wakes in time
	case o.timer == nil:
		o.wake, o.timer = next, o.c.Clock.AfterFunc(next.Sub(now), of.tick)
	default:
		o.wake = next
		o.timer.Reset(next.Sub(now))
	}
}

// settle fixes what the caller is told, by release.
func (o *operation) settle(outcome coordinator.Outcome, s *seats, err error) {
	o.settled, o.outcome, o.err = true, outcome, err
	if outcome != coordinator.OK {
		for _, r := range s.unanswered() {
			o.replicas = noteState(o.replicas, r)
		}
	}
	for i := range o.calls { // nobody waits: there is no hurry to replace a node
		o.calls[i].stage = max(o.calls[i].stage, overdue)
	}
	o.due = true
	o.c.Work.Add(1)
}

// release releases mu, and tells the caller what was settled under it.
func (o *operation) release() {
	due := o.due
	o.due = false
	o.mu.Unlock()
	if due {
		defer o.c.Work.Done()
		o.tell()
	}
}

// note adds what became of the request to a node, in place of what became of an earlier one.
func note(list []coordinator.ReplicaState, node, instead uint64, err error) []coordinator.ReplicaState {
	r := coordinator.ReplicaState{Node: node, FallbackFor: instead, Err: err}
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
