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
func (c *Coordinator) StartGet(ctx context.Context, key []byte, o ReadOptions, done func(*ReadResult, error)) (giveUp func(why error)) {
	nodes, need, release, err := c.beginGet(key, o)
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
		return g.startRepairing(release, end)
	}
	g.tell = func() {
		if g.outcome == coordinator.OK && len(g.result.Stale) > 0 {
			c.repair(key, &g.result, false, release, nil)
		} else {
			release()
		}
		end(g.told(nil))
	}
	g.start()
	return g.giveUp
}

// startRepairing starts a get whose caller waits until the nodes that miss something have it.
func (g *getting) startRepairing(release func(), done func(*ReadResult, error)) (giveUp func(why error)) {
	var mu sync.Mutex // guards what follows
	var r *repairing
	ended := false
	end := func(r *repairing, why error) {
		mu.Lock()
		was := ended
		ended = true
		mu.Unlock()
		switch {
		case was:
		case why != nil:
			done(nil, g.failure(r, why))
		default:
			done(g.told(r))
		}
	}
	g.tell = func() {
		if g.outcome != coordinator.OK || len(g.result.Stale) == 0 {
			release()
			end(nil, nil)
			return
		}
		begun := g.c.repair(g.key, &g.result, true, release, func(r *repairing) { end(r, nil) })
		mu.Lock()
		defer mu.Unlock()
		r = begun
	}
	g.start()
	return func(why error) {
		g.giveUp(why)
		mu.Lock()
		begun := r
		mu.Unlock()
		end(begun, why) // of the repair: what was not settled before has told already
	}
}

// giveUp ends the get for its caller, unless it is settled.
func (g *getting) giveUp(why error) {
	g.mu.Lock()
	if !g.settled {
		g.settle(coordinator.Failed, &g.r.seats, why)
	}
	g.release()
}

// beginGet finds whom a get may ask, of whom need must answer. It is admitted then, and holds a view.
func (c *Coordinator) beginGet(key []byte, o ReadOptions) (nodes keyNodes, need int, release func(), err error) {
	if err := distrib.CheckKey(key); err != nil {
		return keyNodes{}, 0, nil, fmt.Errorf("get: %w", err)
	}
	if err := c.Admit(len(key)); err != nil {
		return keyNodes{}, 0, nil, fmt.Errorf("get %q: %w", key, err)
	}
	view, release := c.View()
	nodes = c.readersOf(view, ring.TokenOf(key), o.Strict)
	if need, err = quorumSize(o.R, len(nodes.owners), "R"); err != nil {
		release()
		c.Release(len(key))
		return keyNodes{}, 0, nil, fmt.Errorf("get %q: %w", key, err)
	}
	return nodes, need, release, nil
}

// told is what the caller of a get that is settled is told, after a repair that it waited for, if any.
func (g *getting) told(r *repairing) (*ReadResult, error) {
	if g.outcome == coordinator.OK && len(r.refused()) == 0 {
		return &g.result, nil
	}
	return nil, g.failure(r, g.err)
}

func (g *getting) failure(r *repairing, why error) *coordinator.Error {
	e := &coordinator.Error{Op: "get", Key: g.key, Outcome: coordinator.Failed, Need: g.r.need[0], Owners: g.r.nodes(), Replicas: g.replicas, Err: why, NodeName: g.c.NodeName}
	if g.outcome != coordinator.OK {
		e.Replicas = append(e.Replicas, coordinator.DownReplicas(g.r.down())...)
	}
	e.Replicas = append(e.Replicas, r.refused()...)
	return e
}

// newGet is a get that can begin.
func (c *Coordinator) newGet(ctx context.Context, key []byte, nodes keyNodes, need int) *getting {
	c.hedges.earn()
	c.Work.Add(1)
	return &getting{operation: operation{c: c, ctx: ctx}, key: key, r: newRead(nodes, need)}
}

// start sends the first requests.
func (g *getting) start() {
	now := g.c.Clock.Now()
	g.deadline = now.Add(g.c.BackgroundTimeout)
	if d, ok := g.ctx.Deadline(); ok && d.Before(g.deadline) {
		g.deadline = d
	}
	g.mu.Lock()
	g.advance(now, g.r.start(), true)
}

// ask reads a key and returns when that is settled.
func (c *Coordinator) ask(ctx context.Context, key []byte, nodes keyNodes, need int) *getting {
	g := c.newGet(ctx, key, nodes, need)
	settled := make(chan struct{})
	g.tell = func() { close(settled) }
	g.start()
	select {
	case <-settled:
	case <-ctx.Done():
		g.giveUp(context.Cause(ctx))
	}
	return g
}

// getting is a get under way. Answers that come when it is settled are not needed.
type getting struct {
	operation
	key      []byte
	deadline time.Time

	// Guarded by mu.
	r      read
	result ReadResult
}

// advance sends what is to be asked now, and settles the get when its outcome is known. g.mu is held, and released.
// mine is as in putting.advance.
func (g *getting) advance(now time.Time, asks []Ask, mine bool) {
	hedge := peerstats.MinHedgeDelay // the same for all: there is no use in an answer before the others are there
	for _, a := range asks {
		hedge = max(hedge, peerstats.HedgeFactor*g.c.Peers.Get(a.Node).ReadP95())
	}
	for _, a := range asks {
		g.begin(a.Try, a.Node, now, min(hedge, peerstats.MaxHedgeDelay), peerstats.SlowThreshold(g.c.Peers.Get(a.Node).ReadP99(), 0, g.c.ReplicaTimeout), g.c.ReplicaTimeout)
	}
	var doubted []uint64
	if outcome := g.r.outcome(); !g.settled && outcome != coordinator.Pending {
		if outcome == coordinator.OK {
			g.result = ReadResult{Record: g.r.record, Context: vclock.Context(g.r.record), Acks: g.r.places(), Stale: g.r.stale(), Linearizable: g.r.linear}
		}
		if doubted = g.r.doubt(outcome); len(doubted) == 0 {
			g.settle(outcome, &g.r.seats, nil)
		}
	}
	switch {
	case g.open > 0:
		g.arm(now, g)
	case g.r.probing == 0:
		if g.timer != nil {
			g.timer.Stop()
		}
		g.c.Work.Done()
	}
	g.release()
	for _, node := range doubted {
		g.c.Probe(node, g.key, func(up bool) { g.probed(node, up) })
	}
	for _, a := range asks {
		if a.Node != g.c.Self {
			g.c.Async.StartRead(g.deadline, a.Node, g.request(a), func(reply *core.ReadReply, err error) { g.came(a, reply, err, false) })
		}
	}
	for _, a := range asks {
		switch {
		case a.Node != g.c.Self:
		case mine && g.c.quick():
			g.local(a, true)
		default:
			g.c.Go(func() { g.local(a, false) })
		}
	}
}

// probed takes what came of a probe.
func (g *getting) probed(node uint64, up bool) {
	g.mu.Lock()
	g.advance(g.c.Clock.Now(), g.r.probed(node, up && !g.settled), false)
}

func (g *getting) request(a Ask) *core.ReadRequest {
	return &core.ReadRequest{Key: g.key, HintFor: a.FallbackFor, Digest: a.Digest}
}

// local asks this node.
func (g *getting) local(a Ask, mine bool) {
	reply, err := g.c.Async.Read(g.ctx, a.Node, g.request(a))
	g.came(a, reply, err, mine)
}

// came takes an answer.
func (g *getting) came(a Ask, reply *core.ReadReply, err error, mine bool) {
	now := g.c.ObserveReply(a.Node, err)
	g.mu.Lock()
	began := g.end(a.Try)
	if err != nil {
		reply = nil
	} else {
		if coordinator.ValueBytes(reply.Record) <= peerstats.MaxSampleBytes {
			g.c.Peers.Get(a.Node).RecordRead(began, now)
		}
		if !says(a.Ack, reply) {
			err = errKeepsNothing
		}
	}
	var asks []Ask
	if !g.settled {
		g.replicas = note(g.replicas, a.Node, a.FallbackFor, err)
		asks = g.r.answer(a.Try, reply)
	}
	g.advance(now, asks, mine)
}

var errKeepsNothing = fmt.Errorf("it stands in, and keeps nothing of the key: %w", core.ErrRefused)

// tick is what the timer does: patience with some node has ended, or nearly.
func (g *getting) tick() {
	now := g.c.Clock.Now()
	g.mu.Lock()
	g.wake = time.Time{}
	if g.open == 0 { // it has ended
		g.mu.Unlock()
		return
	}
	var asks []Ask
	var silent []uint64
	g.ended(now, func(try int, s stage) {
		switch s {
		case fresh:
			if g.c.hedges.spend() {
				more := g.r.slow(try)
				if asks = append(asks, more...); len(more) == 0 {
					g.c.hedges.refund()
				} else {
					g.c.hedged.Add(1)
				}
			}
		case usual:
			if call := &g.calls[try]; !g.r.holds[try].full { // it may never answer, and must count as slow
				g.c.Peers.Get(call.node).RecordUnansweredRead(now.Sub(call.began))
			}
			asks = append(asks, g.r.slow(try)...)
		case overdue:
			if call := &g.calls[try]; g.c.Peers.Get(call.node).SilentSince(call.began) {
				silent = append(silent, call.node)
			}
			if !g.settled {
				asks = append(asks, g.r.answer(try, nil)...)
			}
		}
	})
	g.c.Work.Add(1)
	defer g.c.Work.Done()
	g.advance(now, asks, false)
	g.c.ReportUnresponsive(silent)
}
