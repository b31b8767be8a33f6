package quorum

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/coordinator"
	"github.com/cambiumdb/cambium/distrib/internal/core"
	"github.com/cambiumdb/cambium/distrib/internal/peerstats"
	"github.com/cambiumdb/cambium/distrib/internal/ring"
	"github.com/cambiumdb/cambium/distrib/internal/vclock"
)

// ReadOptions of a get.
type ReadOptions struct {
	R      int  // how many nodes must answer, 1 to N, or All; 0 is a majority of N
	Strict bool // only the key's own nodes count and are asked
	Repair bool // nodes that answered and miss something must have it before the answer is given
}

// ReadResult is what a get found.
type ReadResult struct {
	Record  core.Record          // all siblings, deleted and expired ones included; empty: never written
	Context vclock.CausalContext // what a put must hold to overwrite all of it
	Acks    []Ack                // that answered
	Stale   []Ack                // of these, who did not hold all of it
	// Linearizable: the key's register holds it, as a node that answered knows. What is shown may be behind that.
	Linearizable bool
}

// Get reads a record. Nodes that answered and miss something get it in the background, unless o.Repair has the
// call wait for that.
func (c *Coordinator) Get(ctx context.Context, key []byte, o ReadOptions) (*ReadResult, error) {
	return coordinator.Await(ctx, func(done func(*ReadResult, error)) func(error) { return c.StartGet(ctx, key, o, done) })
}

// StartGet is Get without a goroutine that waits: ctx, done and giveUp are as with StartPut, of a get that FAILED.
// No node begins anything for it once the deadline of ctx has passed.
func (c *Coordinator) StartGet(ctx context.Context, key []byte, o ReadOptions, done func(*ReadResult, error)) (cancel func(cause error)) {
	nodes, need, release, err := c.admitGet(key, o)
	if err != nil {
		done(nil, err)
		return func(error) {}
	}
	g := c.newGet(ctx, key, nodes, need)
	end := func(r *ReadResult, err error) {
		c.Release(len(key))
		done(r, err)
	}
	if o.Repair {
		return g.startWithRepair(release, end)
	}
	g.notify = func() {
		if g.outcome == coordinator.OK && len(g.result.Stale) > 0 {
			c.startRepair(key, &g.result, false, release, nil)
		} else {
			release()
		}
		end(g.callerResult(nil))
	}
	g.start()
	return g.cancel
}

// startWithRepair starts a get whose caller waits until the nodes that miss something have it.
func (g *getOp) startWithRepair(release func(), done func(*ReadResult, error)) (cancel func(cause error)) {
	var mu sync.Mutex // guards what follows
	var r *readRepair
	ended := false
	end := func(r *readRepair, cause error) {
		mu.Lock()
		was := ended
		ended = true
		mu.Unlock()
		switch {
		case was:
		case cause != nil:
			done(nil, g.failure(r, cause))
		default:
			done(g.callerResult(r))
		}
	}
	g.notify = func() {
		if g.outcome != coordinator.OK || len(g.result.Stale) == 0 {
			release()
			end(nil, nil)
			return
		}
		begun := g.c.startRepair(g.key, &g.result, true, release, func(r *readRepair) { end(r, nil) })
		mu.Lock()
		defer mu.Unlock()
		r = begun
	}
	g.start()
	return func(cause error) {
		g.cancel(cause)
		mu.Lock()
		begun := r
		mu.Unlock()
		end(begun, cause) // of the repair: what was not settled before has told already
	}
}

// cancel ends the get for its caller, unless it is settled.
func (g *getOp) cancel(cause error) {
	g.mu.Lock()
	if !g.decided {
		g.decide(coordinator.Failed, &g.state.quorumTracker, cause)
	}
	g.unlock()
}

// admitGet finds whom a get may ask, of whom need must answer. It is admitted then, and holds a view.
func (c *Coordinator) admitGet(key []byte, o ReadOptions) (nodes candidates, need int, release func(), err error) {
	if err := distrib.CheckKey(key); err != nil {
		return candidates{}, 0, nil, fmt.Errorf("get: %w", err)
	}
	if err := c.Admit(len(key)); err != nil {
		return candidates{}, 0, nil, fmt.Errorf("get %q: %w", key, err)
	}
	view, release := c.View()
	nodes = c.readCandidates(view, ring.TokenOf(key), o.Strict)
	if need, err = quorumSize(o.R, len(nodes.owners), "R"); err != nil {
		release()
		c.Release(len(key))
		return candidates{}, 0, nil, fmt.Errorf("get %q: %w", key, err)
	}
	return nodes, need, release, nil
}

// callerResult is what the caller of a get that is settled is told, after a repair that it waited for, if any.
func (g *getOp) callerResult(r *readRepair) (*ReadResult, error) {
	if g.outcome == coordinator.OK && len(r.failures()) == 0 {
		return &g.result, nil
	}
	return nil, g.failure(r, g.err)
}

func (g *getOp) failure(r *readRepair, cause error) *coordinator.Error {
	e := &coordinator.Error{Op: "get", Key: g.key, Outcome: coordinator.Failed, Need: g.state.need[0], Owners: g.state.ownerIDs(), Replicas: g.replicas, Err: cause, NodeName: g.c.NodeName}
	if g.outcome != coordinator.OK {
		e.Replicas = append(e.Replicas, coordinator.DownReplicas(g.state.downOwners())...)
	}
	e.Replicas = append(e.Replicas, r.failures()...)
	return e
}

// newGet is a get that can begin.
func (c *Coordinator) newGet(ctx context.Context, key []byte, nodes candidates, need int) *getOp {
	c.hedges.earn()
	c.Work.Add(1)
	return &getOp{baseOp: baseOp{c: c, ctx: ctx}, key: key, state: newReadState(nodes, need)}
}

// start sends the first requests.
func (g *getOp) start() {
	now := g.c.Clock.Now()
	g.deadline = now.Add(g.c.BackgroundTimeout)
	if d, ok := g.ctx.Deadline(); ok && d.Before(g.deadline) {
		g.deadline = d
	}
	g.mu.Lock()
	g.advance(now, g.state.start(), true)
}

// getAndWait reads a key and returns when that is settled.
func (c *Coordinator) getAndWait(ctx context.Context, key []byte, nodes candidates, need int) *getOp {
	g := c.newGet(ctx, key, nodes, need)
	settled := make(chan struct{})
	g.notify = func() { close(settled) }
	g.start()
	select {
	case <-settled:
	case <-ctx.Done():
		g.cancel(context.Cause(ctx))
	}
	return g
}

// getOp is a get under way. Answers that come when it is settled are not needed.
type getOp struct {
	baseOp
	key      []byte
	deadline time.Time

	// Guarded by mu.
	state  readState
	result ReadResult
}

// advance sends what is to be asked now, and settles the get when its outcome is known. g.mu is held, and released.
// mine is as in putting.advance.
func (g *getOp) advance(now time.Time, requests []readRequest, inline bool) {
	hedge := peerstats.MinHedgeDelay // the same for all: there is no use in an answer before the others are there
	for _, a := range requests {
		hedge = max(hedge, peerstats.HedgeFactor*g.c.Peers.Get(a.Node).ReadP95())
	}
	for _, a := range requests {
		g.beginCall(a.attempt, a.Node, now, min(hedge, peerstats.MaxHedgeDelay), peerstats.SlowThreshold(g.c.Peers.Get(a.Node).ReadP99(), 0, g.c.ReplicaTimeout), g.c.ReplicaTimeout)
	}
	var toProbe []uint64
	if outcome := g.state.outcome(); !g.decided && outcome != coordinator.Pending {
		if outcome == coordinator.OK {
			g.result = ReadResult{Record: g.state.record, Context: vclock.Context(g.state.record), Acks: g.state.acks(), Stale: g.state.stale(), Linearizable: g.state.linearizable}
		}
		if toProbe = g.state.nodesToProbe(outcome); len(toProbe) == 0 {
			g.decide(outcome, &g.state.quorumTracker, nil)
		}
	}
	switch {
	case g.pending > 0:
		g.armTimer(now, g)
	case g.state.pendingProbes == 0:
		if g.timer != nil {
			g.timer.Stop()
		}
		g.c.Work.Done()
	}
	g.unlock()
	for _, node := range toProbe {
		g.c.Probe(node, g.key, func(up bool) { g.handleProbe(node, up) })
	}
	for _, a := range requests {
		if a.Node != g.c.Self {
			g.c.Async.StartRead(g.deadline, a.Node, g.request(a), func(reply *core.ReadReply, err error) { g.handleReply(a, reply, err, false) })
		}
	}
	for _, a := range requests {
		switch {
		case a.Node != g.c.Self:
		case inline && g.c.inlineLocalCalls():
			g.sendLocal(a, true)
		default:
			g.c.Go(func() { g.sendLocal(a, false) })
		}
	}
}

// handleProbe takes what came of a probe.
func (g *getOp) handleProbe(node uint64, up bool) {
	g.mu.Lock()
	g.advance(g.c.Clock.Now(), g.state.handleProbe(node, up && !g.decided), false)
}

func (g *getOp) request(a readRequest) *core.ReadRequest {
	return &core.ReadRequest{Key: g.key, HintFor: a.FallbackFor, Digest: a.digest}
}

// sendLocal asks this node.
func (g *getOp) sendLocal(a readRequest, inline bool) {
	reply, err := g.c.Async.Read(g.ctx, a.Node, g.request(a))
	g.handleReply(a, reply, err, inline)
}

// handleReply takes an answer.
func (g *getOp) handleReply(a readRequest, reply *core.ReadReply, err error, inline bool) {
	now := g.c.ObserveReply(a.Node, err)
	g.mu.Lock()
	began := g.endCall(a.attempt)
	if err != nil {
		reply = nil
	} else {
		if coordinator.ValueBytes(reply.Record) <= peerstats.MaxSampleBytes {
			g.c.Peers.Get(a.Node).RecordRead(began, now)
		}
		if !informative(a.target, reply) {
			err = errEmptyFallback
		}
	}
	var requests []readRequest
	if !g.decided {
		g.replicas = noteReply(g.replicas, a.Node, a.FallbackFor, err)
		requests = g.state.handleReply(a.attempt, reply)
	}
	g.advance(now, requests, inline)
}

var errEmptyFallback = fmt.Errorf("it stands in, and keeps nothing of the key: %w", core.ErrRefused)

// onTimer is what the timer does: patience with some node has ended, or nearly.
func (g *getOp) onTimer() {
	now := g.c.Clock.Now()
	g.mu.Lock()
	g.timerAt = time.Time{}
	if g.pending == 0 { // it has ended
		g.mu.Unlock()
		return
	}
	var requests []readRequest
	var silent []uint64
	g.forEachElapsed(now, func(attempt int, s stage) {
		switch s {
		case beforeHedge:
			if g.c.hedges.spend() {
				more := g.state.handleSlow(attempt)
				if requests = append(requests, more...); len(more) == 0 {
					g.c.hedges.refund()
				} else {
					g.c.hedged.Add(1)
				}
			}
		case beforeSlow:
			if call := &g.calls[attempt]; !g.state.contents[attempt].full { // it may never answer, and must count as slow
				g.c.Peers.Get(call.node).RecordUnansweredRead(now.Sub(call.began))
			}
			requests = append(requests, g.state.handleSlow(attempt)...)
		case beforeTimeout:
			if call := &g.calls[attempt]; g.c.Peers.Get(call.node).SilentSince(call.began) {
				silent = append(silent, call.node)
			}
			if !g.decided {
				requests = append(requests, g.state.handleReply(attempt, nil)...)
			}
		}
	})
	g.c.Work.Add(1)
	defer g.c.Work.Done()
	g.advance(now, requests, false)
	g.c.ReportUnresponsive(silent)
}
