package quorum

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/flow/admission"
	"github.com/cambiumdb/cambium/distrib/internal/flow/peerstats"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
	"github.com/cambiumdb/cambium/distrib/internal/model/vclock"
	"github.com/cambiumdb/cambium/distrib/node/internal/coord/coordinator"
)

// Overview of a quorum get
//
// readState makes the decisions, and getOp performs the I/O. With N=3 and R=2:
//
//	coordinator        owner A       owner B
//	     |--- read ------>|             |
//	     |--- read digest ------------->|
//	     |<-- record -----|             |
//	     |<-- dots ---------------------|
//	     |--- read -------------------->|    only if B has a version that A lacks
//	     |<-- record -------------------|
//	  result to the caller
//	     |--- merge ----->|             |    read repair of stale replicas
//
// The steps are:
//
//  1. The coordinator admits the get, pins a view and sorts the owners by latency and liveness.
//  2. It asks one replica for the record, and R-1 others for a digest: the dots of their versions.
//     The record normally comes from the key's first replica; see preferFirstReplica.
//  3. If a replica fails or is slow, the coordinator asks the next owner. A token bucket also lets
//     a few reads be hedged before they count as slow. Replacing a slow replica that still answers
//     other requests takes a retry token. Fallbacks are asked only if so many owners are down, have
//     failed or have timed out that fewer than R remain.
//  4. Once R replicas have replied, it fetches the record from each one whose digest has a version
//     that the records received so far neither contain nor supersede.
//  5. It merges all records and returns the result. If an owner has accepted a linearizable write
//     that the records lack, it first reads the key's register; see unlearned.go.
//  6. It sends the merged record to the replicas that were stale. This happens in the background,
//     or before step 5 returns if ReadOptions.Repair is set.
//
// Invariants:
//
//   - The result contains or supersedes every version of the R replicas that it counts.
//   - If R is a majority and no fallback counts, the result also contains or supersedes every write
//     that the key's register acknowledged before the get began. With R=1 of several owners, the
//     get never uses the register.
//   - An owner and its fallbacks count as at most one of the R.
//   - A fallback that has no hint for the key does not count, so it cannot cause a "not found".
//   - A get never has an unknown outcome.
//   - The view stays pinned until read repair has finished.

// ReadOptions configures a get.
type ReadOptions struct {
	R      int  // replies required: 1 to N, All, or 0 for a majority of N
	Strict bool // use only the key's owners, never fallbacks
	Repair bool // wait for read repair, and fail if it fails
	// MaxBytes, if not 0, makes the get fail with a *core.WithheldError instead of fetching a
	// larger record from a replica.
	MaxBytes int
	// OmitValues lets the replicas leave out the bytes of the values. Such a record must never be
	// stored, so the get performs no read repair and ignores Repair.
	OmitValues bool

	fromFirstReplica bool   // see preferFirstReplica
	avoid            uint64 // an owner that the get leaves out if the others suffice, or 0
}

// ReadResult is the result of a successful get. Concurrent gets may share it, so the caller must
// not modify it.
type ReadResult struct {
	// Record holds all siblings, including deleted and expired ones. It is empty if the key was
	// never written.
	Record core.Record
	// Context is the causal context with which a put overwrites all of Record.
	Context vclock.Clock
	// Acks lists the replicas that replied.
	Acks []Ack
	// Stale lists those that lacked part of Record.
	Stale []Ack

	hasRegister bool  // a replica reported that the key has a register
	unasked     []Ack // the other owners, if Record came from the register
}

// Get reads key from R replicas and merges their versions. It repairs stale replicas in the
// background, unless o.Repair makes it wait.
func (c *Coordinator) Get(ctx context.Context, key []byte, o ReadOptions) (*ReadResult, error) {
	return coordinator.Await(ctx, func(done func(*ReadResult, error)) func(error) { return c.StartGet(ctx, key, o, done) })
}

// StartGet is the non-blocking form of Get. ctx, done and cancel work as in StartPut, except that
// the outcome of a canceled get is always Failed. Replicas do not start a read after the deadline
// of ctx, unless the get is part of a batch; see coalesce.go.
func (c *Coordinator) StartGet(ctx context.Context, key []byte, o ReadOptions, done func(*ReadResult, error)) (cancel func(cause error)) {
	if err := distrib.CheckKey(key); err != nil {
		return reject(done, fmt.Errorf("get: %w", err))
	}
	isContinuation := admission.IsContinuation(ctx)
	slot, err := c.Admit(key, len(key), isContinuation)
	if err != nil {
		return reject(done, fmt.Errorf("get %q: %w", key, err))
	}
	end := func(r *ReadResult, err error) {
		slot.Release()
		done(r, err)
	}
	if slot.Others >= coalesceFrom && !isContinuation { // a peer could shed the register read of a batch
		return c.startCoalescedGet(key, o, end)
	}
	o.fromFirstReplica = slot.Others == 0 // the reads of a hot key stay spread over its owners
	return c.startGet(ctx, key, o, end)
}

// startGet pins a view and starts a get that has been admitted.
func (c *Coordinator) startGet(ctx context.Context, key []byte, o ReadOptions, done func(*ReadResult, error)) (cancel func(cause error)) {
	view, release := c.View()
	token := ring.TokenOf(key)
	nodes := c.readCandidates(view, token, o.Strict)
	need, err := quorumSize(o.R, len(nodes.owners), "R")
	if err != nil {
		release()
		return reject(done, fmt.Errorf("get %q: %w", key, err))
	}
	if o.fromFirstReplica && !o.OmitValues {
		// A cache hit is not worth an additional round trip, or the transfer of a large value.
		c.preferFirstReplica(nodes, view.ReadRing(), token, need == 1 || o.MaxBytes > peerstats.MaxSampleBytes)
	}
	acceptors := acceptorQuery(need, len(nodes.owners))
	if o.avoid != 0 && nodes.reachable > need {
		nodes = nodes.without([]uint64{o.avoid})
	}
	g := c.newGet(ctx, key, nodes, need)
	g.state.acceptors = acceptors
	g.maxBytes = o.MaxBytes
	g.omitValues = o.OmitValues
	if o.Repair && !o.OmitValues {
		return g.startWithRepair(release, done)
	}
	g.notify = func() {
		if g.outcome == coordinator.OK && len(g.result.Stale) > 0 && !o.OmitValues {
			c.startRepair(key, &g.result, false, release, nil)
		} else {
			release()
		}
		done(g.callerResult(nil))
	}
	g.start(true)
	return g.cancel
}

// startWithRepair starts a get that calls done only after read repair has finished.
func (g *getOp) startWithRepair(release func(), done func(*ReadResult, error)) (cancel func(cause error)) {
	var mu sync.Mutex // guards r and ended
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
	g.start(true)
	return func(cause error) {
		g.cancel(cause)
		mu.Lock()
		begun := r
		mu.Unlock()
		end(begun, cause) // cancels the wait for the repair; a no-op if done has already been called
	}
}

// cancel fails the get with cause, unless its outcome is already decided.
func (g *getOp) cancel(cause error) {
	g.mu.Lock()
	if g.state.registerBusy {
		cause = unconfirmed(cause)
	}
	if !g.decided {
		g.decide(coordinator.Failed, &g.state.quorumTracker, cause)
	}
	started := g.cancelRegister
	g.unlock()
	for _, abandon := range started {
		abandon(cause)
	}
}

// callerResult returns the result of a decided get. r is the read repair that the caller waited
// for, or nil.
func (g *getOp) callerResult(r *readRepair) (*ReadResult, error) {
	if g.outcome == coordinator.OK && len(r.failures()) == 0 {
		return &g.result, nil
	}
	return nil, g.failure(r, g.err)
}

func (g *getOp) failure(r *readRepair, cause error) *coordinator.Error {
	e := &coordinator.Error{
		Op:       "get",
		Key:      g.key,
		Outcome:  coordinator.Failed,
		Need:     g.state.need[0],
		Owners:   g.state.ownerIDs(),
		Replicas: g.replicas,
		Err:      cause,
		NodeName: g.c.NodeName,
	}
	if g.outcome != coordinator.OK {
		e.Replicas = append(e.Replicas, coordinator.DownReplicas(g.state.downOwners())...)
	}
	e.Replicas = append(e.Replicas, r.failures()...)
	return e
}

// newGet returns a get that is ready to start. It reads only the replicas' records, unless the
// caller sets state.acceptors.
func (c *Coordinator) newGet(ctx context.Context, key []byte, nodes candidates, need int) *getOp {
	c.hedges.Earn()
	c.Work.Add(1)
	return &getOp{baseOp: baseOp{c: c, ctx: ctx, localSlow: &c.slowLocalReads}, key: key, state: newReadState(nodes, need)}
}

// start sends the first requests. See storeOp.advance for inline.
func (g *getOp) start(inline bool) {
	now := g.c.Clock.Now()
	g.deadline = g.requestDeadline(now)
	g.mu.Lock()
	g.advance(now, g.state.start(), inline)
}

// getOp is a get in flight. Replies that arrive after it is decided update only the peer
// statistics.
type getOp struct {
	baseOp
	key             []byte
	deadline        time.Time
	allowIncomplete bool // as in core.ReadRequest
	omitValues      bool // likewise
	maxBytes        int  // likewise

	// Guarded by mu.
	state  readState
	result ReadResult
	// cancelRegister cancels the register operations that the get has started.
	cancelRegister []func(cause error)
}

// advance sends requests, and decides the get if its outcome is known. The caller must hold g.mu,
// which advance releases. See storeOp.advance for inline.
func (g *getOp) advance(now time.Time, requests []readRequest, inline bool) {
	// All requests share one hedge delay, because the get needs the slowest reply anyway.
	hedge := peerstats.MinHedgeDelay
	for _, a := range requests {
		hedge = max(hedge, peerstats.HedgeFactor*g.c.Peers.Get(a.Node).ReadP95())
	}
	for _, a := range requests {
		g.beginCall(a.attempt, a.Node, now, min(hedge, peerstats.MaxHedgeDelay),
			peerstats.SlowThreshold(g.c.Peers.Get(a.Node).ReadP99(), 0, g.c.ReplicaTimeout), g.c.ReplicaTimeout)
	}
	step := registerNone
	if !g.decided {
		if step = g.state.nextRegisterStep(); step != registerNone {
			g.pending++
		}
	}
	var toProbe []uint64
	if outcome := g.state.outcome(); !g.decided && outcome != coordinator.Pending {
		if outcome == coordinator.OK {
			g.result = ReadResult{
				Record:      g.state.record,
				Context:     vclock.Context(g.state.record),
				Acks:        g.state.acks(),
				Stale:       g.state.stale(),
				hasRegister: g.state.hasRegister,
				unasked:     g.state.unasked(),
			}
		}
		if toProbe = g.state.nodesToProbe(outcome); len(toProbe) == 0 {
			g.decide(outcome, &g.state.quorumTracker, nil)
		}
	}
	if g.awaitReplies(now, &g.state.quorumTracker, g) {
		g.c.Work.Done()
	}
	g.unlock()
	if step != registerNone {
		g.readRegister(step == registerBarrier)
	}
	for _, node := range toProbe {
		g.c.Probe(node, g.key, func(up bool) { g.handleProbe(node, up) })
	}
	for _, a := range requests {
		if a.Node != g.c.Self {
			g.c.Transport.StartRead(g.deadline, a.Node, g.request(a), func(reply *core.ReadReply, err error) { g.handleReply(a, reply, err, false) })
		}
	}
	for _, a := range requests {
		switch {
		case a.Node != g.c.Self:
		case inline && g.inlineLocalCalls():
			g.sendLocal(a, true)
		default:
			g.c.Go(func() { g.sendLocal(a, false) })
		}
	}
}

// handleProbe handles the result of probing an owner.
func (g *getOp) handleProbe(node uint64, up bool) {
	g.mu.Lock()
	g.advance(g.c.Clock.Now(), g.state.handleProbe(node, up && !g.decided), false)
}

func (g *getOp) request(a readRequest) *core.ReadRequest {
	return &core.ReadRequest{
		Key: g.key, HintFor: a.FallbackFor, Digest: a.digest, OmitValues: g.omitValues && !a.digest,
		AllowIncomplete: g.allowIncomplete, Acceptor: g.state.acceptors, MaxBytes: g.maxBytes,
	}
}

// sendLocal reads from the local replica.
func (g *getOp) sendLocal(a readRequest, inline bool) {
	reply, err := g.c.Transport.Read(g.ctx, a.Node, g.request(a))
	g.handleReply(a, reply, err, inline)
}

// handleReply handles a replica's reply or error.
func (g *getOp) handleReply(a readRequest, reply *core.ReadReply, err error, inline bool) {
	now := g.c.ObserveReply(a.Node, err)
	g.mu.Lock()
	began := g.endCall(a.attempt)
	if err != nil {
		reply = nil
	} else if reply.Withheld > 0 {
		if !g.decided {
			g.decide(coordinator.Failed, &g.state.quorumTracker, &core.WithheldError{Bytes: reply.Withheld})
		}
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

var errEmptyFallback = fmt.Errorf("fallback node has no hint for the key: %w", core.ErrRefused)

// onTimer handles requests that have reached their hedge delay, slow threshold or timeout.
func (g *getOp) onTimer() {
	now := g.c.Clock.Now()
	g.mu.Lock()
	g.timerAt = time.Time{}
	if g.pending == 0 { // the get has finished
		g.mu.Unlock()
		return
	}
	var requests []readRequest
	var silent []uint64
	g.forEachElapsed(now, func(attempt int, s stage) {
		switch s {
		case beforeHedge:
			g.c.Peers.Get(g.calls[attempt].node).RecordOverdueRead()
			if g.c.hedges.Take() {
				more := g.state.handleSlow(attempt)
				requests = append(requests, more...)
				if len(more) == 0 {
					g.c.hedges.Refund()
				} else {
					g.c.hedged.Add(1)
				}
			}
		case beforeSlow:
			// The node may never reply, so sample it as slow now, unless the reply can be large.
			call := &g.calls[attempt]
			if !g.state.contents[attempt].full || (g.maxBytes > 0 && g.maxBytes <= peerstats.MaxSampleBytes) {
				g.c.Peers.Get(call.node).RecordUnansweredRead(now.Sub(call.began))
			}
			requests = append(requests, g.state.handleSlow(attempt)...)
		case beforeTimeout:
			if call := &g.calls[attempt]; g.c.Peers.Get(call.node).SilentSince(call.began) {
				silent = append(silent, call.node)
			}
			t := g.state.attempts[attempt].target
			if !g.decided {
				g.replicas = noteState(g.replicas, coordinator.ReplicaState{Node: t.Node, FallbackFor: t.FallbackFor, State: coordinator.NoAnswer})
				requests = append(requests, g.state.handleReply(attempt, nil)...)
			}
		}
	})
	g.c.Work.Add(1)
	defer g.c.Work.Done()
	g.advance(now, requests, false)
	g.c.ReportUnresponsive(silent)
}
