package quorum

import (
	"context"
	"errors"
	"time"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/flow/peerstats"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
	"github.com/cambiumdb/cambium/distrib/internal/model/vclock"
	"github.com/cambiumdb/cambium/distrib/node/internal/coord/coordinator"
)

// Overview of a reservation
//
// An eventual write has two steps. A reservation fixes the write's version and stores nothing. A
// store then merges that version into the replicas; see store.go. The steps of a reservation are:
//
//  1. For an overwrite, the coordinator reads the versions of W owners; see overwrite.go.
//  2. It asks one replica for a dot, preferably the local one. If that replica fails or is slow, it
//     asks the next owner, and finally the fallbacks.
//  3. It returns the first reply as a Ticket.
//
// Invariants:
//
//   - A reservation that is not stored has no visible effect, so any caller may retry or hedge it.
//   - A write has one dot, however often and however late it is stored. Once another version has
//     overwritten that dot, it stays overwritten.
//   - A write's past is fixed before any replica stores the write. The past therefore contains no
//     write that began after this one was acknowledged, and two writes cannot erase each other.
//   - A write takes its timestamp after its past is fixed. With an earlier timestamp, a slow
//     overwrite could replace a newer write, and then lose under last-write-wins to an older one.

// Ticket is the identity of an eventual write.
type Ticket struct {
	// Version has the write's dot, past, timestamp and expiry time, but not the bytes of its value.
	Version distrib.Sibling
	// Epoch is the topology epoch of the reservation.
	Epoch uint64
	// W is the highest WriteOptions.W with which the version may be stored. An overwrite has read
	// only that many owners, so a larger quorum would promise more than it replaces.
	W int
	// Unread lists the owners that an overwrite had to read but could not. They may have versions
	// that it does not replace, so fallbacks must take their place in its quorum.
	Unread []uint64
}

// StartReserve reserves a version for a write of value, whose Data it ignores. ctx, done and cancel
// work as in StartGet.
func (c *Coordinator) StartReserve(
	ctx context.Context, key []byte, value distrib.Value, o WriteOptions, done func(*Ticket, error),
) (cancel func(cause error)) {
	value.Data = nil
	w, err := c.admitWrite(ctx, key, value, o)
	if err != nil {
		return reject(done, err)
	}
	return w.reserve(func(t *Ticket, err error) {
		w.release()
		done(t, err)
	})
}

// reserve performs the steps of a reservation.
func (w *write) reserve(done func(*Ticket, error)) (cancel func(cause error)) {
	if !w.opts.Overwrite {
		return w.assignDot(w.opts.Context, nil, true, done)
	}
	r := &overwriteRead{write: w}
	r.done = func(seen vclock.Clock, err error) {
		if err != nil {
			done(nil, err)
			return
		}
		r.canceler.Add(w.assignDot(seen.Union(w.opts.Context), r.unread, false, done))
	}
	r.start(true)
	return r.canceler.Cancel
}

// reserveOp is step 2 of a reservation in flight.
type reserveOp struct {
	baseOp
	request core.ReserveRequest

	// Guarded by mu.
	state    quorumTracker
	reserved *core.Reservation
}

// assignDot performs steps 2 and 3 for a write with the given past. unread is as in Ticket. See
// storeOp.advance for inline.
func (w *write) assignDot(past vclock.Clock, unread []uint64, inline bool, done func(*Ticket, error)) (cancel func(cause error)) {
	nodes := w.candidates()
	for i := range nodes.owners { // one reply suffices even while the owners are changing
		nodes.owners[i].Configs = ring.Outgoing
	}
	p := &reserveOp{
		baseOp:  baseOp{c: w.c, ctx: w.ctx, localSlow: &w.c.slowLocalReads},
		request: core.ReserveRequest{Key: w.key, Past: past, Overwrite: w.opts.Overwrite, Now: w.opts.Now},
		state:   newQuorumTracker(nodes, jointCount{1}),
	}
	p.notify = func() {
		if p.outcome != coordinator.OK {
			done(nil, w.failure(coordinator.Failed, p.replicas, p.state.downOwners(), p.err))
			return
		}
		if w.opts.Timestamp != nil {
			w.value.Time = w.opts.Timestamp()
		}
		version := distrib.Sibling{Dot: p.reserved.Dot, Past: p.reserved.Past, Value: w.value}
		version.Value.Data = nil
		t := &Ticket{Version: version, Epoch: w.view.Epoch(), W: All, Unread: unread}
		if w.opts.Overwrite {
			t.W = w.opts.W
		}
		done(t, nil)
	}
	w.c.Work.Add(1)
	p.mu.Lock()
	p.advance(w.c.Clock.Now(), inline)
	return p.cancel
}

func (p *reserveOp) cancel(cause error) {
	p.mu.Lock()
	defer p.unlock()
	if !p.decided {
		p.decide(coordinator.Failed, &p.state, cause)
	}
}

// nextTarget returns the node to ask next. ok is false if no node is left, or if an earlier request
// is not yet slow.
func (p *reserveOp) nextTarget() (slot int, at target, ok bool) {
	s := &p.state
	if p.decided || s.count(slotPending)[0] > 0 {
		return 0, target{}, false
	}
	for slot := range s.owners {
		if s.state(slot) == slotUnasked {
			return slot, s.ownerTarget(slot), true
		}
	}
	at, ok = s.nextFallback(0)
	return 0, at, ok
}

// advance asks the next node if necessary, and fails the reservation if none is left. The caller
// must hold p.mu, which advance releases.
func (p *reserveOp) advance(now time.Time, inline bool) {
	slot, at, ask := p.nextTarget()
	attempt := 0
	var toProbe []uint64
	if ask {
		attempt = p.state.addAttempt(slot, at, kindQuorum)
		slowAfter := peerstats.SlowThreshold(p.c.Peers.Get(at.Node).ReadP99(), 0, p.c.ReplicaTimeout)
		p.beginCall(attempt, at.Node, now, 0, slowAfter, p.c.ReplicaTimeout)
	} else if !p.decided && !p.state.awaitingReply() {
		toProbe = p.state.nodesToProbe(coordinator.Failed)
		if p.state.pendingProbes == 0 {
			p.decide(coordinator.Failed, &p.state, nil)
		}
	}
	if p.awaitReplies(now, &p.state, p) {
		p.c.Work.Done()
	}
	p.unlock()
	for _, node := range toProbe {
		p.c.Probe(node, p.request.Key, func(up bool) { p.handleProbe(node, up) })
	}
	if ask {
		p.send(attempt, at, now, inline)
	}
}

func (p *reserveOp) send(attempt int, at target, now time.Time, inline bool) {
	q := p.request
	q.HintFor = at.FallbackFor
	done := func(r *core.Reservation, err error) { p.handleReply(attempt, at, r, err) }
	switch {
	case at.Node != p.c.Self:
		p.c.Transport.StartReserve(p.requestDeadline(now), at.Node, &q, done)
	case inline && p.inlineLocalCalls():
		done(p.c.Transport.Reserve(p.ctx, at.Node, &q))
	default:
		p.c.Go(func() { done(p.c.Transport.Reserve(p.ctx, at.Node, &q)) })
	}
}

func (p *reserveOp) handleProbe(node uint64, up bool) {
	p.mu.Lock()
	p.state.handleProbe(node, up && !p.decided)
	p.advance(p.c.Clock.Now(), false)
}

func (p *reserveOp) handleReply(attempt int, at target, r *core.Reservation, err error) {
	now := p.c.ObserveReply(at.Node, err)
	p.mu.Lock()
	began := p.endCall(attempt)
	if err == nil { // without samples, every reservation on a distant node would be hedged
		p.c.Peers.Get(at.Node).RecordRead(began, now)
	}
	p.state.attempts[attempt].state = attemptFailed // after a success, the state is no longer used
	switch {
	case p.decided:
	case err == nil:
		p.reserved = r
		p.decide(coordinator.OK, &p.state, nil)
	case errors.Is(err, core.ErrTooManySiblings): // the limit would not hold if another node were asked
		p.decide(coordinator.Failed, &p.state, err)
	default:
		p.replicas = noteReply(p.replicas, at.Node, at.FallbackFor, err)
	}
	p.advance(now, false)
}

// onTimer handles requests that have reached their slow threshold or timeout.
func (p *reserveOp) onTimer() {
	now := p.c.Clock.Now()
	p.mu.Lock()
	p.timerAt = time.Time{}
	if p.pending == 0 {
		p.mu.Unlock()
		return
	}
	silent := p.markElapsed(now, &p.state)
	p.c.Work.Add(1)
	defer p.c.Work.Done()
	p.advance(now, false)
	p.c.ReportUnresponsive(silent)
}
