package linear

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/cambiumdb/cambium/distrib/internal/coordinator"
	"github.com/cambiumdb/cambium/distrib/internal/core"
	"github.com/cambiumdb/cambium/distrib/internal/peerstats"
	"github.com/cambiumdb/cambium/distrib/internal/register"
	"github.com/cambiumdb/cambium/distrib/internal/ring"
)

const (
	// refusedAgain is when a node is asked again that has refused a request, or whose answer is lost.
	refusedAgain = 20 * time.Millisecond
	// refusalsMax is how often in a row a node may refuse a request, where nothing can be decided without it.
	refusalsMax = 8
)

// stepCall is a request to an owner.
type stepCall struct {
	register.Send
	state  coordinator.State
	err    error // of the last try
	open   bool
	held   bool // it is not asked yet: others may be enough
	began  time.Time
	due    time.Time // when it is asked, or asked again
	trying int       // tries without an answer
	sent   bool      // a try may have reached it
	denied bool      // it has promised a higher ballot
	// refusals is how many tries it has refused in a row.
	refusals int
}

// sends notes requests. Nodes that are thought to be down are left out, where there are enough without: missing are those.
func (e *proposing) sends(w *work, list []register.Send) (missing []register.Send) {
	if len(list) == 0 {
		return nil
	}
	all := len(list) == len(e.group.Replicas)
	if all {
		e.forgo()
		e.calls = slices.Grow(e.calls[:0], len(list))[:len(list)]
		clear(e.calls)
		e.told = register.Ballot{}
		if list[0].Request.Decided == e.decided {
			if e.told = e.decided; e.lacking == 0 {
				e.decided = register.Ballot{}
			}
		}
	}
	down := e.c.down(e.group.Replicas)
	enough := down == 0 || e.group.Quorum(func(i int) bool { return down&(1<<i) == 0 })
	var spare uint64
	var hedge time.Duration
	switch r := list[0].Request; {
	case !all:
	case r.Kind == register.Query && e.told.Zero():
		spare, hedge = e.c.spare(&e.group, down, (*peerstats.Peer).ReadP95)
	case r.Kind == register.Accept && !r.Decided.Zero() && r.Value.Size() <= peerstats.MaxSampleBytes: // all know that the key is linearizable
		spare, hedge = e.c.spare(&e.group, down, (*peerstats.Peer).WriteP99)
		spare &^= e.lacking
	}
	now := e.c.Clock.Now()
	for _, s := range list {
		i := e.seat(s.Node)
		if enough && down&(1<<i) != 0 {
			e.calls[i] = stepCall{Send: s, state: coordinator.Down, err: coordinator.ErrDown}
			missing = append(missing, s)
			e.missed(s)
			continue
		}
		if spare&(1<<i) != 0 {
			e.calls[i] = stepCall{Send: s, state: coordinator.NoAnswer, open: true, held: true, began: now, due: now.Add(hedge)}
			continue
		}
		e.calls[i] = stepCall{Send: s, state: coordinator.NoAnswer, open: true, began: now, due: now.Add(e.resend(s)), trying: 1}
		w.sends = append(w.sends, s)
	}
	return missing
}

// spare has a bit for each seat that need not be asked at first: all but a quorum of those that can be. hedge is how long those asked
// mostly take, as usual says.
func (c *Coordinator) spare(group *register.Group, cannot uint64, usual func(*peerstats.Peer) time.Duration) (bits uint64, hedge time.Duration) {
	hedge = peerstats.MinHedgeDelay
	var room [2 * ring.MaxReplicas]ring.Replica
	owners := append(room[:0], group.Replicas...)
	c.Peers.SortForReads(c.Self, owners)
	var asked uint64
	for _, s := range owners {
		switch i := group.Index(s.Node); {
		case cannot&(1<<i) != 0:
		case group.Quorum(func(i int) bool { return asked&(1<<i) != 0 }):
			bits |= 1 << i
		default:
			asked |= 1 << i
			hedge = max(hedge, usual(c.Peers.Get(s.Node)))
		}
	}
	return bits, min(hedge, peerstats.MaxHedgeDelay)
}

// urge asks those that were held back, where all others have answered and that was not enough. It forgets them where it was.
func (e *proposing) urge(w *work) {
	if !slices.ContainsFunc(e.calls, func(c stepCall) bool { return c.held }) {
		return
	}
	waits := slices.ContainsFunc(e.calls, func(c stepCall) bool { return c.open && !c.held })
	for i := range e.calls {
		switch call := &e.calls[i]; {
		case !call.held:
		case !e.p.Awaits(call.Node, call.Request):
			e.forgo()
			return
		case !waits:
			e.ask(w, call)
		}
	}
}

// forgo ends the round's requests that were held back. What was decided without them is told to their nodes later.
func (e *proposing) forgo() {
	for i := range e.calls {
		call := &e.calls[i]
		if !call.held {
			continue
		}
		call.open, call.held = false, false
		switch {
		case call.Request.Kind != register.Accept:
		case e.decided == call.Request.Ballot:
			e.lacking, e.lesson = e.lacking|1<<i, call.Request
		case e.decided.Zero(): // nor was it told what was decided before
			e.decided = e.told
		}
	}
}

// ask sends a request that is open, for the first time or again.
func (e *proposing) ask(w *work, call *stepCall) {
	call.held = false
	call.trying++
	call.due = e.c.Clock.Now().Add(e.resend(call.Send))
	w.sends = append(w.sends, call.Send)
}

// down has a bit for each seat whose node is thought to be down.
func (c *Coordinator) down(seats []ring.Replica) (bits uint64) {
	for i, s := range seats {
		if c.Liveness(s.Node) == core.Down {
			bits |= 1 << i
		}
	}
	return bits
}

func (e *proposing) seat(node uint64) int { return e.group.Index(node) }

// limit is how long the answer to a request is waited for at most.
func (e *proposing) limit(s register.Send) time.Duration {
	return e.c.TimeoutFor(coordinator.ValueBytes(s.Request.Value.Record))
}

// resend is after what time a request is sent again that was not answered: it may be lost.
func (e *proposing) resend(s register.Send) time.Duration {
	limit := e.limit(s)
	return max(limit/4, peerstats.SlowThreshold(e.c.Peers.Get(s.Node).WriteP99(), e.p.Size(), limit))
}

// asking reports whether an answer is waited for. It may be one that nothing depends on: the timer sees to it, so it is under way.
func (e *proposing) asking() bool {
	return slices.ContainsFunc(e.calls, func(c stepCall) bool { return c.open })
}

// send sends requests; one that goes to several nodes is encoded once.
func (e *proposing) send(list []register.Send) {
	c := e.c
	began := c.Clock.Now()
	var last []byte
	for i, s := range list {
		if i == 0 || s.Request != list[i-1].Request {
			last = register.AppendRequest(nil, s.Request)
		}
		c.Work.Add(1)
		switch body := last; {
		case s.Node != c.Self:
			e.start(s, began, body)
		case e.within.CompareAndSwap(false, true):
			e.start(s, began, body)
			e.within.Store(false)
		default:
			c.Go(func() { e.start(s, began, body) })
		}
	}
}

func (e *proposing) start(s register.Send, began time.Time, body []byte) {
	e.c.opts.Registers.StartStep(began.Add(e.limit(s)), s.Node, e.key, body, func(reply []byte, err error) {
		defer e.c.Work.Done()
		e.came(s, began, reply, err)
	})
}

// came takes the answer of a node.
func (e *proposing) came(s register.Send, began time.Time, body []byte, err error) {
	c := e.c
	c.noteAnswer(s.Node, began, err)
	var reply register.Reply
	if err == nil {
		reply, err = register.DecodeReply(body)
	}
	behind := reply.Accepted.Compare(s.Request.Decided) < 0 // it could not learn
	w := work{apart: err == nil && s.Node != c.Self}
	e.mu.Lock()
	if e.ended {
		e.mu.Unlock()
		return
	}
	seat := e.seat(s.Node)
	lacks := seat >= 0 && e.lacking&(1<<seat) != 0 // it will be told
	if told := s.Request.Decided; err == nil && behind && !lacks && told == e.told {
		e.decided, e.told = told, register.Ballot{}
	}
	if err != nil {
		e.failed(&w, s, err)
		e.release(&w)
		return
	}
	if lacks && reply.Accepted.Compare(e.lesson.Ballot) >= 0 {
		e.lacking &^= 1 << seat
	}
	l := c.Peers.Get(s.Node)
	c.acked.record(s.Node, s.Request.Ballot.Time)
	if s.Request.Kind == register.Query {
		l.RecordRead(began, c.Clock.Now())
	} else {
		l.RecordWrite(began, c.Clock.Now())
	}
	if call := e.call(s); call != nil {
		call.open, call.state, call.err = false, coordinator.Acknowledged, nil
		if !reply.OK {
			call.denied = true
			call.state, call.err = coordinator.Refused, fmt.Errorf("it has promised %v: %w", reply.Promised, core.ErrRefused)
		}
	}
	now := c.opts.HLC.Tick(reply.Promised.Time, reply.Accepted.Time)
	e.take(&w, now, e.step().HandleReply(now, s.Node, &reply))
	e.release(&w)
}

// noteAnswer notes what the answer to a request says of a node.
func (c *Coordinator) noteAnswer(node uint64, began time.Time, err error) {
	if errors.Is(err, context.DeadlineExceeded) && !errors.Is(err, core.ErrRefused) && c.Peers.Get(node).SilentSince(began) {
		c.ReportUnresponsive([]uint64{node})
	}
	c.ObserveReply(node, err)
}

// call is that of a request, unless another was made since.
func (e *proposing) call(s register.Send) *stepCall {
	for i := range e.calls {
		if e.calls[i].Send == s {
			return &e.calls[i]
		}
	}
	return nil
}

// failed takes that a node has not answered a request. Where there is a way to it, it is asked again.
func (e *proposing) failed(w *work, s register.Send, err error) {
	call := e.call(s)
	if call == nil || !call.open {
		return
	}
	now := e.c.Clock.Now()
	call.trying--
	call.err, call.state = err, coordinator.NoAnswer
	switch {
	case errors.Is(err, core.ErrUnreachable):
		call.state = coordinator.Refused
		e.lose(w, call)
		return
	case errors.Is(err, core.ErrRefused):
		call.state = coordinator.Refused
		call.refusals++
	default:
		call.sent, call.refusals = true, 0
	}
	if now.Sub(call.began) >= e.limit(s) || !e.p.Awaits(s.Node, s.Request) || call.refusals > 0 && !e.needed(call) {
		e.lose(w, call)
		return
	}
	call.due = now.Add(refusedAgain)
}

// missed notes that an owner did not get a value, or was not told that one is decided: its record may stay behind until it is
// compared.
func (e *proposing) missed(s register.Send) {
	if s.Request.Kind == register.Accept || !e.told.Zero() {
		e.c.MarkDirtyAsync(e.key)
	}
}

// needed reports whether a node that refuses is to be asked again: not where a quorum has answered without it, nor where there is
// none without those that have refused often enough.
func (e *proposing) needed(call *stepCall) bool {
	answered := func(c *stepCall) bool {
		return !c.open && (c.state == coordinator.Acknowledged || c.denied)
	}
	if e.group.Quorum(func(i int) bool { return answered(&e.calls[i]) }) {
		return false
	}
	return call.refusals < refusalsMax || e.group.Quorum(func(i int) bool {
		c := &e.calls[i]
		return answered(c) || c.open && c.refusals < refusalsMax
	})
}

// lose ends the wait for an answer.
func (e *proposing) lose(w *work, call *stepCall) {
	call.open = false
	e.missed(call.Send)
	s, sent, now := call.Send, call.sent || call.trying > 0, e.c.opts.HLC.Tick()
	e.take(w, now, e.step().HandleNoReply(now, s.Node, s.Request, sent))
}
