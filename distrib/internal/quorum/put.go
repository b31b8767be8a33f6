package quorum

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"time"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/coordinator"
	"github.com/cambiumdb/cambium/distrib/internal/core"
	"github.com/cambiumdb/cambium/distrib/internal/peerstats"
	"github.com/cambiumdb/cambium/distrib/internal/register"
	"github.com/cambiumdb/cambium/distrib/internal/ring"
	"github.com/cambiumdb/cambium/distrib/internal/vclock"
)

// WriteOptions of a put or a delete.
type WriteOptions struct {
	W       int                  // how many nodes must have stored it, 1 to N, or All; 0 is a majority of N
	Strict  bool                 // only the key's own nodes count and are asked
	Context vclock.CausalContext // what the writer has seen: it is overwritten
	Op      distrib.OpID         // names the operation where it is tried more than once; zero: it is given a name
	Retried bool                 // an earlier try of Op may have stored it
	Sync    core.Sync
}

// WriteResult is a write that has succeeded.
type WriteResult struct {
	OpID     distrib.OpID
	Dot      vclock.Dot
	Context  vclock.CausalContext // what its writer has seen now: its own write and what it overwrote
	Siblings int                  // how many the first node to store it held then, the write included
	Acks     []Ack                // that had stored it when the answer was given
	// Linearizable: the key is, and its register has carried the write out: W does not count, a majority of the key's own
	// nodes has it, and Places is empty. Strays are as in register.Result. Without a context the write has replaced what was there.
	Linearizable   bool
	UnmergedWrites int
}

// Put stores value. Where a node says that the key is linearizable before any has stored it, the key's register carries it out; an Error
// of that is core.ErrLinearizable.
func (c *Coordinator) Put(ctx context.Context, key []byte, value distrib.Value, o WriteOptions) (*WriteResult, error) {
	return coordinator.Await(ctx, func(done func(*WriteResult, error)) func(error) { return c.StartPut(ctx, key, value, o, done) })
}

// StartPut is Put without a goroutine that waits: done hears of its end, once, maybe before StartPut returns. Others wait for
// whoever calls it, so it must not wait. ctx is that of requests to this node. When it ends giveUp is to be called: where the put
// has not ended yet, done is told that it is UNKNOWN, or FAILED where nothing was sent, because of why.
func (c *Coordinator) StartPut(ctx context.Context, key []byte, value distrib.Value, o WriteOptions, done func(*WriteResult, error)) (cancel func(cause error)) {
	p, err := c.newPut(ctx, key, value, o)
	if err != nil {
		done(nil, err)
		return func(error) {}
	}
	p.notify = func() {
		p.detachCaller()
		done(p.callerResult())
	}
	now := c.Clock.Now()
	p.mu.Lock()
	p.advance(now, p.state.start(), true)
	return p.cancel
}

// cancel ends the put for its caller, at once or when its register has said what is known.
func (p *putOp) cancel(cause error) {
	p.mu.Lock()
	if !p.decided && !p.routed {
		p.decidePut(p.state.failureOutcome(), cause)
	}
	p.cancelCause = cause
	abandon := p.cancelRouted
	p.unlock()
	if abandon != nil {
		abandon(cause)
	}
}

// newPut is a put that can begin.
func (c *Coordinator) newPut(ctx context.Context, key []byte, value distrib.Value, o WriteOptions) (*putOp, error) {
	op := verb(value.Deleted)
	if err := errors.Join(distrib.CheckKey(key), distrib.CheckValue(value.Data)); err != nil {
		return nil, fmt.Errorf("%s: %w", op, err)
	}
	if o.Op == (distrib.OpID{}) {
		_, _ = rand.Read(o.Op[:]) // it never fails
	}
	bytes := len(key) + len(value.Data)
	if err := c.Admit(bytes); err != nil {
		return nil, fmt.Errorf("%s %q: %w", op, key, err)
	}
	view, release := c.View()
	if err := c.opts.CanAcceptWrites(); err != nil { // by the topology of the view, or a later one
		release()
		c.Release(bytes)
		return nil, fmt.Errorf("%s %q: %w", op, key, err)
	}
	nodes := c.writeCandidates(view, ring.TokenOf(key), o.Strict)
	need, err := writeQuorums(o.W, nodes.ownerCount())
	if err != nil {
		release()
		c.Release(bytes)
		return nil, fmt.Errorf("%s %q: %w", op, key, err)
	}
	c.Work.Add(1)
	return &putOp{
		baseOp:      baseOp{c: c, ctx: ctx},
		releaseView: release,
		key:         key,
		bytes:       bytes,
		opts:        o,
		state:       newWriteState(nodes, need, o.Retried),
		value:       value,
		isDelete:    value.Deleted,
	}, nil
}

// verb is what a write is called in errors.
func verb(remove bool) string {
	if remove {
		return "delete"
	}
	return "put"
}

// callerResult is what the caller of a put that is settled is told.
func (p *putOp) callerResult() (*WriteResult, error) {
	if p.outcome == coordinator.OK {
		return new(p.result), nil
	}
	e := &coordinator.Error{Op: verb(p.isDelete), Key: p.key, OpID: p.opts.Op, Outcome: p.outcome, Need: max(p.state.need[0], p.state.need[1]), Owners: p.state.ownerIDs(), Replicas: append(p.replicas, coordinator.DownReplicas(p.state.downOwners())...),
		Err: p.err, NodeName: p.c.NodeName}
	if r := p.routedErr; r != nil {
		e.Need, e.Owners, e.Replicas = r.Need, r.Owners, r.Replicas
	}
	return nil, e
}

// detachCaller is that the caller goes, with what is known.
func (p *putOp) detachCaller() {
	defer p.c.Release(p.bytes)
	p.mu.Lock()
	defer p.mu.Unlock()
	switch limits := &p.c.opts; {
	case p.pending == 0:
	case p.c.background.TryAcquire(p.bytes, limits.MaxBackgroundWrites, limits.MaxBackgroundBytes):
		p.mode = modeBackground
	default:
		p.mode, p.value, p.record = modeShed, distrib.Value{}, nil
		p.notify = nil // it leads to the value too
		p.c.MarkDirtyAsync(p.key)
	}
}

// putOp is a put under way. It goes on when its caller has been told until no answer is to come.
type putOp struct {
	baseOp
	releaseView func() // releases it
	key         []byte
	bytes       int // of key and value
	opts        WriteOptions

	// Guarded by mu.
	state    writeState
	value    distrib.Value
	record   core.Record // what nodes must merge: the write, or where several stored it first what stands of these
	result   WriteResult
	mode     putMode
	isDelete bool // value is a delete, also when it is not needed any more

	// Of a key that is linearizable:
	routed       bool               // its register was asked
	cancelRouted func(cause error)  // gives that up; nil: not yet
	cancelCause  error              // of giveUp, where the register is to say what is known
	routedErr    *coordinator.Error // what it said
}

// putMode is how a put goes on.
type putMode uint8

const (
	modeForeground putMode = iota // its caller waits
	modeBackground                // counted as such
	modeShed                      // too many do: what is under way ends, and nothing follows
)

// payload is stored.
type payload struct {
	value  distrib.Value
	record core.Record
}

// advance sends what is to be sent now, and settles the put when its outcome is known. p.mu is held, and released.
// mine says that whoever brought it calls, who may carry out requests to this node.
func (p *putOp) advance(now time.Time, sends []writeRequest, inline bool) {
	slowAfter := time.Duration(0)
	for _, s := range sends {
		slowAfter = peerstats.SlowThreshold(p.c.Peers.Get(s.Node).WriteP99(), p.bytes, p.c.ReplicaTimeout)
		p.beginCall(s.attempt, s.Node, now, 0, slowAfter, p.c.TimeoutFor(p.bytes))
	}
	var toProbe []uint64
	if outcome := p.state.outcome(); !p.decided && outcome != coordinator.Pending {
		if toProbe = p.state.nodesToProbe(outcome); len(toProbe) == 0 {
			p.decidePut(outcome, nil)
		}
	}
	var routedOp *register.Operation
	if p.state.linearizable && !p.routed && !p.decided {
		p.routed = true
		p.pending++ // its answer is awaited too
		routedOp = &register.Operation{Kind: register.Put, If: register.CausalMerge, ID: p.opts.Op, Context: p.opts.Context, Value: p.value, Retried: p.opts.Retried || p.state.mayHaveUnknownDot()}
	}
	w := payload{p.value, p.record}
	switch {
	case p.pending > 0:
		p.armTimer(now, p)
	case p.state.pendingProbes == 0:
		p.finish()
	}
	p.unlock()
	if routedOp != nil {
		p.routeToRegister(routedOp)
	}
	for _, node := range toProbe {
		p.c.Probe(node, p.key, func(up bool) { p.handleProbe(node, up) })
	}
	deadline := now.Add(p.c.BackgroundTimeout)
	for _, s := range sends {
		if s.Node != p.c.Self {
			p.sendRemote(deadline, s, w)
		}
	}
	for _, s := range sends {
		switch {
		case s.Node != p.c.Self:
		case inline && p.c.inlineLocalCalls():
			p.sendLocal(s, w, true)
		default:
			p.c.Go(func() { p.sendLocal(s, w, false) })
		}
	}
}

// handleProbe takes what came of a probe.
func (p *putOp) handleProbe(node uint64, up bool) {
	now := p.c.Clock.Now()
	p.mu.Lock()
	p.advance(now, p.state.handleProbe(node, up && !p.decided), false)
}

// finish ends the put: no answer is to come. p.mu is held.
func (p *putOp) finish() {
	if p.timer != nil {
		p.timer.Stop()
	}
	if p.mode == modeBackground {
		p.c.background.Release(p.bytes)
	}
	if p.mode != modeShed && !p.state.fullyReplicated() {
		p.c.Background(func() { // who sees that nothing goes on under the view sees what it has left undone
			defer p.releaseView()
			p.c.MarkDirty(p.key)
		})
	} else {
		p.releaseView()
	}
	p.c.Work.Done()
}

func (p *putOp) decidePut(o coordinator.Outcome, err error) {
	if p.result.OpID = p.opts.Op; o == coordinator.OK && !p.routed {
		p.result.Acks = p.state.acks()
	}
	p.decide(o, &p.state.quorumTracker, err)
}

func (p *putOp) putRequest(s writeRequest, w payload) *core.PutRequest {
	return &core.PutRequest{Key: p.key, Op: p.opts.Op, Past: p.opts.Context, Value: w.value, Sync: p.syncMode(s), HintFor: s.FallbackFor, Retried: s.retried}
}

func (p *putOp) mergeRequest(s writeRequest, w payload) *core.MergeRequest {
	return &core.MergeRequest{Key: p.key, Record: w.record, Sync: p.syncMode(s), HintFor: s.FallbackFor}
}

// syncMode is how durable a node makes the write before it says that it has it. Who stands in for an owner, and counts, has it on the device: a node
// that comes back from a crash compares what it holds itself with others, and so makes up for what was lost of that, but not what it had kept for them.
func (p *putOp) syncMode(s writeRequest) core.Sync {
	if s.FallbackFor != 0 && s.kind.countsTowardQuorum() {
		return core.SyncNow
	}
	return p.opts.Sync
}

// sendRemote sends a request to another node.
func (p *putOp) sendRemote(deadline time.Time, s writeRequest, w payload) {
	if s.kind == kindFirst {
		p.c.Async.StartPut(deadline, s.Node, p.putRequest(s, w), func(reply *core.PutReply, err error) { p.handleReply(s, reply, err, false) })
		return
	}
	p.c.Async.StartMerge(deadline, s.Node, p.mergeRequest(s, w), func(err error) { p.handleReply(s, nil, err, false) })
}

// sendLocal carries out a request to this node.
func (p *putOp) sendLocal(s writeRequest, w payload, inline bool) {
	ctx := p.ctx
	if !inline { // it may go on behind the answer
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(context.WithoutCancel(ctx), p.c.BackgroundTimeout)
		defer cancel()
	}
	switch {
	case s.kind == kindFirst && s.FallbackFor == 0 && p.opts.Sync == core.SyncNow && p.c.opts.SyncAsync != nil:
		p.storeAndSyncAsync(ctx, s, w, inline)
		return
	case s.kind == kindFirst:
		reply, err := p.c.Async.Put(ctx, s.Node, p.putRequest(s, w))
		p.handleReply(s, reply, err, inline)
		return
	}
	p.handleReply(s, nil, p.c.Async.Merge(ctx, s.Node, p.mergeRequest(s, w)), inline)
}

// storeAndSyncAsync has this node store the write first, and make it durable while it goes to the others already. A crash
// here in between leaves the others with a dot that this node has forgotten. It never gives that dot to another write:
// the next run of a node begins births of its own (package replica).
func (p *putOp) storeAndSyncAsync(ctx context.Context, s writeRequest, w payload, inline bool) {
	q := p.putRequest(s, w)
	q.Sync = core.SyncLater
	reply, err := p.c.Async.Put(ctx, s.Node, q)
	if err != nil {
		p.handleReply(s, nil, err, inline)
		return
	}
	now := p.c.Clock.Now()
	p.mu.Lock()
	var sends []writeRequest
	if p.mode != modeShed {
		sends = p.recordDot(s, reply, p.state.handleUnsynced(s.attempt))
	}
	p.advance(now, sends, false)
	s.kind = kindMerge // what the others do is left: make it durable
	p.c.opts.SyncAsync(func(err error) { p.handleReply(s, nil, err, false) })
}

// handleReply takes an answer.
func (p *putOp) handleReply(s writeRequest, reply *core.PutReply, err error, inline bool) {
	now := p.c.ObserveReply(s.Node, err)
	p.mu.Lock()
	if began := p.endCall(s.attempt); err == nil && p.bytes <= peerstats.MaxSampleBytes {
		p.c.Peers.Get(s.Node).RecordWrite(began, now)
	}
	if !p.decided && s.kind.countsTowardQuorum() {
		p.replicas = noteReply(p.replicas, s.Node, s.FallbackFor, err)
	}
	var sends []writeRequest
	switch {
	case p.mode == modeShed:
	case err == nil && s.kind == kindFirst:
		sends = p.recordDot(s, reply, p.state.handleReply(s.attempt, replyOK))
	case err == nil:
		sends = p.state.handleReply(s.attempt, replyOK)
	case errors.Is(err, core.ErrTooManySiblings):
		sends = p.state.handleReply(s.attempt, replyTooManySiblings)
	case errors.Is(err, core.ErrLinearizable):
		sends = p.state.handleReply(s.attempt, replyLinearizable)
	case errors.Is(err, core.ErrRefused):
		sends = p.state.handleReply(s.attempt, replyRefused)
	default:
		sends = p.state.handleReply(s.attempt, replyLost)
	}
	p.advance(now, sends, inline)
}

// recordDot takes the dot that a node has given the write, and returns what is to be sent: sends, and what mends that
// another node has given it one before, or may have.
func (p *putOp) recordDot(s writeRequest, reply *core.PutReply, sends []writeRequest) []writeRequest {
	if p.state.linearizable {
		return sends
	}
	before, one := p.record, core.Record{reply.Sibling}
	p.record = vclock.Merge(before, one)
	if before == nil {
		if p.state.retried {
			p.record = core.Record{reply.Sibling.MarkRetried(p.opts.Op)}
		}
		p.result.Dot, p.result.Context, p.result.Siblings = reply.Sibling.Dot, p.record[0].Context(), reply.Siblings
		return append(sends, p.state.reconcile(s.attempt, !vclock.SameVersions(one, p.record), false)...)
	}
	return append(sends, p.state.reconcile(s.attempt, !vclock.SameVersions(one, p.record), !vclock.SameVersions(before, p.record))...)
}

// onTimer is what the timer does: patience with some node has ended.
func (p *putOp) onTimer() {
	now := p.c.Clock.Now()
	p.mu.Lock()
	p.timerAt = time.Time{}
	if p.pending == 0 || p.mode == modeShed {
		p.mu.Unlock()
		return
	}
	var sends []writeRequest
	var silent []uint64
	p.forEachElapsed(now, func(attempt int, s stage) {
		if s == beforeSlow {
			sends = append(sends, p.state.handleSlow(attempt)...)
			return
		}
		if call := &p.calls[attempt]; p.c.Peers.Get(call.node).SilentSince(call.began) {
			silent = append(silent, call.node)
		}
		sends = append(sends, p.state.handleTimeout(attempt)...)
	})
	p.c.Work.Add(1)
	defer p.c.Work.Done()
	p.advance(now, sends, false)
	p.c.ReportUnresponsive(silent)
}
