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
	// backoffMax bounds how long a proposer waits that was beaten.
	backoffMax = 100 * time.Millisecond
	// turnAfter is how long the next who has lost a compare-and-swap waits for one who was told before to come back: more than a
	// client needs for that, mostly.
	turnAfter = 2 * time.Millisecond
)

// proposing is the proposer of a key, and what is under way for it. No goroutine belongs to it: who brings an operation or an
// answer, and the timer, step it on and send what is to be sent next.
type proposing struct {
	c     *Coordinator
	key   []byte
	token ring.Token

	pins int // guarded by proposers.mu; with the last one it ends

	// within is that whoever brought something carries out a request to this node. It may be answered at once and lead to the next
	// one, which is left to another goroutine: the stack would grow with each.
	within atomic.Bool

	mu      sync.Mutex // guards what follows; it may be taken before that of an operating, and not behind it
	ended   bool       // what comes now concerns nobody any more
	p       *register.Proposer
	knows   []byte // of AppendRest, while it has heard nothing since; nil: it has
	group   register.Group
	ops     map[distrib.OpID]*operating // that p has
	later   []*operating                // whose ids p has already
	calls   []stepCall                  // of the round, by seat
	active  bool                        // it pins itself: something is under way
	decided register.Ballot             // of which the owners were not told; zero: none
	told    register.Ballot             // of which the requests of the round are the first to tell
	learns  bool                        // they will be
	lacking uint64                      // a bit for each seat that was not asked to take lesson, since others were enough
	lesson  *register.Request
	by      register.Ballot // who has beaten p
	retry   time.Time       // when to go on; zero: it is not beaten
	turn    time.Time       // when the next losers are told; zero: there are none, or something is under way
	timer   coordinator.Timer
	wake    time.Time // when timer fires; zero: it does not
}

// step is the proposer, which is about to hear something.
func (e *proposing) step() *register.Proposer {
	e.knows = nil
	return e.p
}

// work is what is to be done when the lock is released.
type work struct {
	sends  []register.Send
	ends   []ending
	hands  []*operating // to be handed to node
	node   uint64
	silent []uint64 // nodes that have not answered in time
	// apart: whoever does it has come from elsewhere, so callers may hear from it of their ends. Else it may be one of them.
	apart bool
}

// ending is what a proposer says of an operation.
type ending struct {
	*operating
	result   register.Result
	owners   []ring.Replica
	replicas []coordinator.ReplicaState // where it is not OK
}

// submit takes an operation, of a view that has group.
func (e *proposing) submit(o *operating, group *register.Group) {
	var w work
	e.mu.Lock()
	now := e.c.opts.HLC.Tick()
	e.move(&w, now, group)
	switch {
	case o.givenUp():
		w.ends = append(w.ends, ending{operating: o, result: register.Result{Outcome: register.Failed}, owners: e.group.Replicas})
	case e.ops[o.op.ID] != nil:
		e.later = append(e.later, o)
	default:
		e.ops[o.op.ID] = o
		e.p.ObserveAckedTime(e.c.acked.get)
		e.take(&w, now, e.step().Submit(now, o.op))
	}
	e.release(&w)
}

// move takes a newer view of the key.
func (e *proposing) move(w *work, now distrib.Timestamp, group *register.Group) {
	if group.Epoch > e.group.Epoch {
		if e.lacking != 0 { // by seats of before
			e.c.MarkDirtyAsync(e.key)
			e.lacking, e.lesson = 0, nil
		}
		e.group = register.Group{Epoch: group.Epoch, Replicas: slices.Clone(group.Replicas)}
		e.take(w, now, e.step().SetGroup(now, e.group))
	}
}

// expire ends an operation that its caller has given up.
func (e *proposing) expire(o *operating) {
	var w work
	e.mu.Lock()
	if i := slices.Index(e.later, o); i >= 0 {
		e.later = slices.Delete(e.later, i, i+1)
		w.ends = append(w.ends, ending{operating: o, result: register.Result{Outcome: register.Failed}, owners: e.group.Replicas})
	} else if e.ops[o.op.ID] == o {
		e.take(&w, e.c.opts.HLC.Tick(), e.step().Expire(o.op.ID))
	}
	e.release(&w)
}

// take notes what the proposer asks for.
func (e *proposing) take(w *work, now distrib.Timestamp, f register.Effects) {
	if !f.Decided.Zero() {
		e.decided = f.Decided
	}
	for _, r := range f.Results {
		o := e.ops[r.Op]
		if o == nil {
			continue
		}
		end := ending{operating: o, result: r, owners: e.group.Replicas}
		if r.Outcome != register.OK {
			end.replicas = e.replicas()
		}
		w.ends = append(w.ends, end)
	}
	missing := e.sends(w, f.Sends)
	if b := f.Preempted; b != nil {
		e.by, e.retry = b.By, e.c.Clock.Now().Add(e.backoff(b))
	}
	for _, r := range f.Results {
		e.leave(w, now, r.Op)
	}
	for _, s := range missing {
		e.take(w, now, e.step().HandleNoReply(now, s.Node, s.Request, false))
	}
}

// leave is that the proposer has an operation no more. Another of its id may begin.
func (e *proposing) leave(w *work, now distrib.Timestamp, id distrib.OpID) {
	delete(e.ops, id)
	if i := slices.IndexFunc(e.later, func(o *operating) bool { return o.op.ID == id }); i >= 0 {
		o := e.later[i]
		e.later = slices.Delete(e.later, i, i+1)
		e.ops[id] = o
		e.take(w, now, e.step().Submit(now, o.op))
	}
}

// backoff is how long to wait for who has beaten the proposer: about a round trip at first.
func (e *proposing) backoff(b *register.Preempted) time.Duration {
	by := b.By.Node
	if b.Attempt <= 2 && by != 0 && (by == e.c.Self || e.c.Liveness(by) == core.Down) {
		return 0 // nobody is at work there
	}
	trip := min(max(e.c.Peers.Get(by).WriteP99(), time.Millisecond), 25*time.Millisecond)
	most := min(trip<<min(b.Attempt, 7), backoffMax)
	return most/2 + e.c.proposers.chance(most/2)
}

// replicas are what became of the requests of the last round.
func (e *proposing) replicas() (list []coordinator.ReplicaState) {
	for i := range e.calls {
		if c := &e.calls[i]; c.Request != nil {
			list = append(list, coordinator.ReplicaState{Node: c.Node, State: c.state, Err: c.err})
		}
	}
	return list
}

// release sees to the timer and to what follows from being idle or not, releases e.mu, and does what is to be done.
func (e *proposing) release(w *work) {
	c := e.c
	e.urge(w)
	idle := e.p.Empty() && len(e.ops) == 0
	if idle {
		e.retry = time.Time{}
	}
	switch {
	case !e.p.HasDeferred():
		e.turn = time.Time{}
	case e.turn.IsZero():
		e.turn = c.Clock.Now().Add(turnAfter)
	}
	if idle && !e.decided.Zero() && !e.learns {
		e.learns = true
		c.learnSoon(e)
	}
	switch rests := idle && !e.learns && !e.asking(); {
	case rests && e.active:
		e.active = false
		c.proposers.unpin(e)
		defer c.Work.Done()
	case !rests && !e.active:
		e.active = true
		c.Work.Add(1)
		c.proposers.pin(e)
	}
	e.arm()
	e.mu.Unlock()
	e.do(w)
}

// arm sets the timer to what comes next.
func (e *proposing) arm() {
	next := e.retry
	if next.IsZero() || !e.turn.IsZero() && e.turn.Before(next) {
		next = e.turn
	}
	for i := range e.calls {
		if c := &e.calls[i]; c.open && (next.IsZero() || c.due.Before(next)) {
			next = c.due
		}
	}
	clock := e.c.Clock
	switch {
	case next.IsZero() && e.wake.IsZero():
	case next.IsZero():
		e.wake = next
		e.timer.Stop()
	case !e.wake.IsZero() && !next.Before(e.wake): // it wakes in time
	case e.timer == nil:
		e.wake, e.timer = next, clock.AfterFunc(next.Sub(clock.Now()), e.tick)
	default:
		e.wake = next
		e.timer.Reset(next.Sub(clock.Now()))
	}
}

// do sends requests, and tells of ends.
func (e *proposing) do(w *work) {
	c := e.c
	if len(w.sends) > 0 {
		e.send(w.sends)
	}
	if ends := w.ends; w.apart {
		tellEnds(ends)
	} else if len(ends) > 0 {
		c.Background(func() { tellEnds(ends) })
	}
	for _, o := range w.hands {
		o.handOver(w.node)
	}
	c.ReportUnresponsive(w.silent)
}

func tellEnds(ends []ending) {
	for i := range ends {
		ends[i].came(&ends[i])
	}
}

// tick is what the timer does.
func (e *proposing) tick() {
	var w work
	var lost []register.Send
	now := e.c.Clock.Now()
	e.mu.Lock()
	e.wake = time.Time{}
	for i := range e.calls {
		call := &e.calls[i]
		switch {
		case !call.open || now.Before(call.due):
		case !e.p.Awaits(call.Node, call.Request):
			call.open = false
			e.missed(call.Send)
		case now.Sub(call.began) >= e.limit(call.Send):
			lost = append(lost, call.Send)
		default:
			e.sawSilence(call, now)
			e.ask(&w, call)
		}
	}
	for _, s := range lost {
		if call := e.call(s); call != nil {
			if e.c.Peers.Get(s.Node).SilentSince(call.began) {
				w.silent = append(w.silent, s.Node)
			}
			e.lose(&w, call)
		}
	}
	if !e.retry.IsZero() && !now.Before(e.retry) {
		e.goOn(&w)
	}
	if !e.turn.IsZero() && !now.Before(e.turn) {
		e.turn = time.Time{}
		at := e.c.opts.HLC.Tick()
		e.take(&w, at, e.step().ReleaseFailed(at))
	}
	e.release(&w)
}

// sawSilence notes who has not answered: the node of a call that is made again, or all others, where one is made that was held back.
func (e *proposing) sawSilence(again *stepCall, now time.Time) {
	for i := range e.calls {
		call := &e.calls[i]
		if call == again && !call.held && call.Request.Kind == register.Query ||
			again.held && again.Request.Kind == register.Accept && call.open && !call.held && call.Node != e.c.Self {
			e.c.Peers.Get(call.Node).RecordUnansweredRead(now.Sub(call.began))
		}
	}
}

// goOn goes on after the proposer was beaten: it tries again, or leaves the operations to who has beaten it.
func (e *proposing) goOn(w *work) {
	e.retry = time.Time{}
	now := e.c.opts.HLC.Tick()
	group := e.c.groupOf(e.token)
	e.move(w, now, &group)
	var back []register.Operation
	if by := e.by.Node; e.yields(by) {
		w.node = by
		for _, op := range e.step().Withdraw() {
			o := e.ops[op.ID]
			if !o.mayHand() {
				back = append(back, op)
				continue
			}
			w.hands = append(w.hands, o)
			e.leave(w, now, op.ID)
		}
	}
	e.take(w, now, e.step().Retry(now))
	if len(back) > 0 {
		e.take(w, now, e.step().Submit(now, back...))
	}
}

// yields reports whether operations are left to a node: one that comes before this one among the owners.
func (e *proposing) yields(to uint64) bool {
	other, mine := e.seat(to), e.seat(e.c.Self)
	if other < 0 || to == e.c.Self || mine >= 0 && mine < other || e.c.Liveness(to) == core.Down {
		return false
	}
	for _, o := range e.ops {
		if o.mayHand() {
			return true
		}
	}
	return false
}
