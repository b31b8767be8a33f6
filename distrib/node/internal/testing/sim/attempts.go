package sim

import (
	"cmp"
	"context"
	"slices"
	"time"

	"google.golang.org/grpc/codes"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/flow/retry"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
)

// attempts sends one request of an operation to as many nodes as package retry asks for. It takes
// the place of the Go client's sessions and timers. The candidates, the hedge delay, the deadline
// and the retry tokens are random.
type attempts struct {
	c          *client
	x          *operation
	kind       requestKind
	state      retry.State
	candidates []*node
	deadline   time.Duration
	hedgeDelay time.Duration
	sent       int
	pauses     int // identifies the current pause
	paused     bool
	ended      bool
	// done receives the successful response, or nil.
	done func(*api.SessionResponse, *retry.State)
}

// send runs the attempts of one request of x. retried is set if an earlier request with the same
// identity may have been applied.
func (c *client) send(x *operation, kind requestKind, retried bool, done func(*api.SessionResponse, *retry.State)) {
	w := c.w
	a := &attempts{c: c, x: x, kind: kind, candidates: w.presentNodes(), done: done}
	w.rng.Shuffle(len(a.candidates), func(i, j int) { a.candidates[i], a.candidates[j] = a.candidates[j], a.candidates[i] })
	if i := slices.Index(a.candidates, x.via); i > 0 {
		a.candidates[0], a.candidates[i] = a.candidates[i], a.candidates[0]
	}
	a.candidates = a.candidates[:min(len(a.candidates), x.maxNodes)]
	a.hedgeDelay = w.upTo(time.Millisecond, 20*time.Millisecond, 100*time.Millisecond, time.Second, time.Second)
	timeout := 5 * time.Second
	if !w.healing {
		timeout = w.upTo(50*time.Millisecond, 300*time.Millisecond, time.Second, 2500*time.Millisecond)
	}
	if x.txn != nil { // it takes more rounds
		a.hedgeDelay, timeout = 3*a.hedgeDelay, min(3*timeout, 5*time.Second)
	}
	a.deadline = w.now + timeout
	w.after(timeout, func() { a.end(nil) })
	a.state = retry.New(retry.Options{
		Candidates: len(a.candidates), ReadOnly: kind != applyRequest, Retried: retried,
		TakeToken: func() bool { return !x.oneCall && w.chance(800) }, // a one-call put gets no second round
	})
	w.after(0, func() { a.follow(a.state.Start()) })
}

// follow carries out a step other than retry.Succeed.
func (a *attempts) follow(s retry.Step) {
	if s.Action == retry.Wait {
		return
	}
	a.pauses++
	a.paused = s.Action == retry.Pause
	mine := a.pauses
	switch s.Action {
	case retry.Send:
		a.attempt(s.Candidate)
	case retry.Pause:
		a.after(s.Delay, func() {
			if a.pauses == mine {
				a.paused = false
				a.follow(a.state.OnPauseEnd())
			}
		})
	case retry.GiveUp:
		a.end(nil)
	}
}

// after schedules f, which does not run if the request has ended by then.
func (a *attempts) after(d time.Duration, f func()) {
	a.c.w.after(d, func() {
		if !a.ended {
			f()
		}
	})
}

func (a *attempts) end(r *api.SessionResponse) {
	if !a.ended {
		a.ended = true
		a.done(r, &a.state)
	}
}

// attempt sends the request to a candidate, and starts the hedge timer.
func (a *attempts) attempt(candidate int) {
	w, x, p := a.c.w, a.x, a.candidates[candidate].process
	if p == nil {
		a.follow(a.state.OnSendFailed(false))
		return
	}
	retried := a.state.Ambiguous()
	if a.kind == applyRequest {
		x.Retried = x.Retried || retried
		if !retried {
			x.since = a.c.clusterTime()
		}
	}
	w.trace("request", a.c.id, p.n.id, describeRequest{x, a.kind, retried})
	q, timeout := x.request(a.kind, retried), (a.deadline-w.now)*9/10
	a.state.OnSent()
	a.sent++
	if x.writes() && a.kind != statusRequest && !w.healing && w.chance(w.lateAttemptRate) {
		a.loseStream(p, q, timeout)
		return
	}
	mine, answered := a.sent, false
	a.execute(p, q, w.delay(), timeout, func(r *api.SessionResponse) {
		answered = true
		a.onResponse(r, candidate, retried)
	})
	a.after(a.hedgeDelay, func() {
		if a.sent == mine && !answered && !a.paused {
			a.follow(a.state.OnHedgeTimer(w.chance(500)))
		}
	})
}

// loseStream breaks the connection of an attempt. The node still executes it, perhaps much later.
// By then the client may have retried or aborted the write, and started others. A request that has
// an identity may also be executed twice, as if a proxy had repeated it.
func (a *attempts) loseStream(p *process, q *api.SessionRequest, timeout time.Duration) {
	w, copies := a.c.w, 1
	if !a.x.oneCall && w.chance(300) {
		copies = 2
	}
	for range copies {
		delay := w.upTo(0, time.Millisecond, 200*time.Millisecond, 2*time.Second, 8*time.Second)
		w.lastAttemptAt = max(w.lastAttemptAt, w.now+delay)
		a.execute(p, q, delay, timeout, nil)
	}
	a.after(w.delay(), func() { a.follow(a.state.OnStreamLost()) })
}

// execute runs an attempt on p after a delay. It calls respond unless the request has ended.
func (a *attempts) execute(p *process, q *api.SessionRequest, delay, timeout time.Duration, respond func(*api.SessionResponse)) {
	w, x := a.c.w, a.x
	// The clock of a node matters unless the write's times were fixed elsewhere.
	usesClock := func() bool {
		return x.ticket == nil && a.kind != statusRequest && (!a.ended || (x.writes() && a.kind == applyRequest))
	}
	hasTicket := x.ticket != nil
	p.after(delay, func() {
		w.trace("execute", a.c.id, p.n.id, shortOp(x.Op))
		if !hasTicket && usesClock() {
			for _, part := range x.parts() {
				part.executedAt = append(part.executedAt, w.now)
				w.noteClock(part, p, 0)
			}
		}
		if x.onExecute != nil && a.kind == applyRequest {
			x.onExecute(p)
		}
		began := w.now
		unchecked, unnoticed := !p.canMeasure() && len(p.knownClocks()) == 1, p.unnoticedRemovals()
		cancel := p.Service.Start(&deadlineContext{context.Background(), p, p.monotonic().Add(timeout)}, q, func(r *api.SessionResponse) {
			if !hasTicket && usesClock() {
				for _, part := range x.parts() {
					w.noteClock(part, p, ageOf(r.GetGet()))
				}
			}
			if x.txn != nil {
				x.txn.onResponse(p, r)
			}
			if g := r.GetGet(); g != nil && x.MaxStaleness > 0 {
				p.checkAge(x, g, began)
			}
			w.checkResponse(x, r)
			a.after(w.delay(), func() {
				if respond == nil { // the stream is lost
					return
				}
				x.unnoticedRemovals = unnoticed
				if r.GetFailure().GetReason() == api.ReasonTooManySiblings {
					x.UncheckedClock = unchecked
				}
				respond(r)
			})
		})
		p.after(timeout, func() { cancel(context.DeadlineExceeded) })
	})
}

// checkResponse is called when a node sends a response, whether or not the client still waits.
func (w *world) checkResponse(x *operation, r *api.SessionResponse) {
	k, swap := w.history.of(x.Key), r.GetCompareAndSwap()
	if t := r.GetReserve().GetTicket(); t != nil {
		k.onReserved(w, x, versionOf(t))
	}
	var committed distrib.OpID
	if r.GetPut() != nil || swap.GetSwapped() || (r.GetOpStatus().GetStatus() == api.OpStatusResponse_COMMITTED && x.txn == nil) {
		committed = x.Op
	}
	context := r.GetPut().GetContext()
	if g := cmp.Or(r.GetGet(), swap.GetCurrent(), r.GetFailure().GetCurrent()); g != nil && !g.Uncommitted {
		context = g.Context
	}
	k.onDecided(w, must(core.DecodeContext([]byte(x.Key), context)), committed)
	f := r.GetFailure()
	if f == nil {
		return
	}
	if code := codes.Code(f.Code); (f.Outcome == api.Failure_UNKNOWN) != (code == codes.Unknown) {
		w.history.violation(w, "%q: the outcome %s has the gRPC code %s, which misleads a retry policy: %s", x.Key, f.Outcome, code, f.Message)
	}
	switch f.Reason {
	case api.ReasonTicketExpired:
		w.stats.ExpiredTickets++
	case api.ReasonInvalidArgument:
		w.history.violation(w, "%q: a valid request was rejected: %s", x.Key, f.Message)
	}
}

// onResponse passes the response of an attempt to the state machine.
func (a *attempts) onResponse(r *api.SessionResponse, candidate int, retried bool) {
	w, f, verdict := a.c.w, r.GetFailure(), a.state.Classify(r, retried)
	if f != nil {
		w.trace("failure", a.c.id, uint64(f.Outcome), shortOp(a.x.Op), f.Reason, f.Message)
	}
	if f.GetReason() == api.ReasonTooManySiblings {
		a.x.TooManySiblings, a.c.refused = true, true
		w.stats.Refused++
	}
	if verdict == retry.Overloaded && f.GetHotKey() {
		a.follow(a.state.OnHotKey(candidate+1, retry.After(f), a.deadline-w.now))
		return
	}
	if s := a.state.OnResponse(verdict, retry.After(f)); s.Action == retry.Succeed {
		a.end(r)
	} else {
		a.follow(s)
	}
}
