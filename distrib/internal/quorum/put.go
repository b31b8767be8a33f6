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

// Overview of a quorum put
//
// writeState makes the decisions, and putOp performs the I/O. With N=3 and W=2:
//
//	coordinator        owner A       owner B       owner C
//	     |--- put ------->|             |             |    first write: A assigns the dot
//	     |<-- dot --------|             |             |
//	     |--- merge ------------------->|             |
//	     |--- merge --------------------------------->|
//	     |<-- ack ----------------------|             |
//	  result to the caller
//	     |<-- ack ------------------------------------|    background replication
//
// The steps are:
//
//  1. The coordinator admits the put and pins a view. Each owner of the key has one slot.
//  2. It sends the first write to one replica, preferably the local one. That replica stores the
//     value and assigns its dot, the name of the new version. If the replica fails or is slow, the
//     next candidate gets a first write too.
//  3. It sends the version to all other owners, which merge it. If the first replica is local, this
//     overlaps with the local fsync.
//  4. If an owner is down, fails or is slow, a fallback stores a hint for it and fills its slot. If
//     no fallback is available, a replica that has the write also stores the hint, which fills no
//     slot.
//  5. When W slots are filled, the caller gets its result. While the key's owners are changing, W
//     slots are needed in both the outgoing and the incoming configuration. Fallbacks count only
//     once too many owners are down, have failed or have timed out.
//  6. Replication continues in the background. If the write ends up incomplete, or is shed because
//     too many are in the background, the key is marked dirty for anti-entropy.
//
// If a replica reports in step 2 or 3 that the key is linearizable, the put is routed to the key's
// register instead; see route.go. Overwrites and retries have an additional phase before step 2;
// see overwrite.go.
//
// Invariants:
//
//   - The outcome is Failed only if no replica has stored the write or can still store it, or
//     if the key's register has aborted it.
//   - No first write is sent if a quorum is already impossible.
//   - A slot counts once, even if both the owner and a fallback acknowledge.
//   - A fallback that fills a slot fsyncs the hint before it acknowledges.
//   - Several first writes can give one put several dots. The coordinator then flags the write as
//     retried, and replicates each copy that it learns of.
//   - An incomplete write is marked dirty before its view is released. A shed write marks its key
//     dirty at the time it is shed.

// WriteOptions configures a put or a delete.
type WriteOptions struct {
	W       int                  // acknowledgements required: 1 to N, All, or 0 for a majority of N
	Strict  bool                 // use only the key's owners, never fallbacks
	Context vclock.CausalContext // the versions that this write overwrites
	// Overwrite replaces all acknowledged versions, in addition to those in Context.
	Overwrite bool
	Op        distrib.OpID      // identifies the write across retries; generated if zero
	Retried   bool              // an earlier attempt with this Op may have been stored
	Since     distrib.Timestamp // a time before the first attempt, the same in all attempts; 0 if unknown
	Now       int64             // as in core.PutRequest
	Sync      core.Sync

	arrived time.Time // when StartPut was called; a batch may start the put later
}

// WriteResult is the result of a successful put or delete.
type WriteResult struct {
	OpID distrib.OpID
	Dot  vclock.Dot
	// Context covers this write and the versions that it overwrote. If the write has itself been
	// overwritten, Context is the one from WriteOptions, and Dot is zero.
	Context vclock.CausalContext
	// Siblings is the number of versions on the first replica, including this write.
	Siblings int
	// Acks lists the replicas that counted toward the quorum.
	Acks []Ack
	// Linearizable is set if the key is linearizable and its register applied the write. Acks is
	// then empty, unless W is more than a majority. UnmergedWrites and Version are as in
	// register.Result.
	Linearizable   bool
	UnmergedWrites int
	Version        uint64
}

// Put stores value on W replicas. It keeps using key and value in the background, so the caller
// must not modify them afterwards.
//
// If a replica reports that the key is linearizable before W replicas have stored the write, the
// key's register applies it instead. An error from that path wraps core.ErrLinearizable, unless the
// register rejected the write itself, for example because of too many siblings.
func (c *Coordinator) Put(ctx context.Context, key []byte, value distrib.Value, o WriteOptions) (*WriteResult, error) {
	return coordinator.Await(ctx, func(done func(*WriteResult, error)) func(error) { return c.StartPut(ctx, key, value, o, done) })
}

// StartPut is the non-blocking form of Put. It calls done exactly once, possibly before it returns.
// done runs on goroutines that deliver replies, so it must not block.
//
// ctx applies only to requests to the local replica. When ctx ends, the caller must call cancel. If
// the put is still undecided, done then receives an error that wraps cause. Its outcome is Failed
// if no replica can have stored the write, and Unknown otherwise.
func (c *Coordinator) StartPut(
	ctx context.Context, key []byte, value distrib.Value, o WriteOptions, done func(*WriteResult, error),
) (cancel func(cause error)) {
	if err := errors.Join(distrib.CheckKey(key), distrib.CheckValue(value.Data)); err != nil {
		return reject(done, fmt.Errorf("%s: %w", verb(value.Deleted), err))
	}
	if o.Op == (distrib.OpID{}) {
		_, _ = rand.Read(o.Op[:]) // never fails
	}
	bytes := len(key) + len(value.Data)
	others, err := c.Admit(key, bytes)
	if err != nil {
		return reject(done, fmt.Errorf("%s %q: %w", verb(value.Deleted), key, err))
	}
	o.arrived = c.Clock.Now()
	if others >= c.opts.CoalesceFrom && canBatch(&o) {
		w := &overwrite{value: value, opts: o}
		w.refs.Store(1)
		return c.startBatchedPut(ctx, key, w, func(r *WriteResult, err error) {
			c.unref(key, w)
			done(r, err)
		})
	}
	return c.startPut(ctx, key, value, o, func(r *WriteResult, err error) {
		c.Release(key, bytes)
		done(r, err)
	})
}

// startPut starts a put that has been admitted.
func (c *Coordinator) startPut(
	ctx context.Context, key []byte, value distrib.Value, o WriteOptions, done func(*WriteResult, error),
) (cancel func(cause error)) {
	p, err := c.newPut(ctx, key, value, o)
	if err != nil {
		return reject(done, err)
	}
	p.notify = func() {
		p.detachCaller()
		done(p.callerResult())
	}
	return p.start()
}

// start sends the first requests. p.notify must be set.
func (p *putOp) start() (cancel func(cause error)) {
	p.mu.Lock()
	p.advance(p.c.Clock.Now(), p.state.start(), true)
	return p.cancel
}

// cancel ends the put for its caller. A put that was routed to the register ends when the register
// reports the outcome, and any other put ends immediately.
func (p *putOp) cancel(cause error) {
	p.mu.Lock()
	if !p.decided && !p.routed {
		p.decidePut(p.state.failureOutcome(), cause)
	}
	p.cancelCause = cause
	routed := p.cancelRouted
	p.unlock()
	for _, abandon := range routed {
		abandon(cause)
	}
}

// newPut pins a view for a put that has been admitted.
func (c *Coordinator) newPut(ctx context.Context, key []byte, value distrib.Value, o WriteOptions) (*putOp, error) {
	op := verb(value.Deleted)
	view, release := c.View()
	// Check after pinning the view, so that the check sees this topology or a later one.
	if err := c.opts.CanAcceptWrites(); err != nil {
		release()
		return nil, fmt.Errorf("%s %q: %w", op, key, err)
	}
	nodes := c.writeCandidates(view, ring.TokenOf(key), o.Strict)
	need, err := writeQuorums(o.W, nodes.ownerCount())
	if err != nil {
		release()
		return nil, fmt.Errorf("%s %q: %w", op, key, err)
	}
	state := newWriteState(nodes, need, o.Retried)
	switch {
	case mayBeReaped(view.Floor(), &o, value.Time):
		state.phase = phaseRead
	case o.Overwrite && !o.Retried && c.canOffer(&nodes, need):
		state.phase = phaseOffer
	case o.Overwrite || o.Retried:
		state.phase = phaseRead
	}
	c.Work.Add(1)
	return &putOp{
		baseOp:      baseOp{c: c, ctx: ctx},
		releaseView: release,
		key:         key,
		bytes:       len(key) + len(value.Data),
		opts:        o,
		state:       state,
		view:        view,
		past:        o.Context,
		value:       value,
		isDelete:    value.Deleted,
	}, nil
}

// verb returns the name of a write for error messages.
func verb(isDelete bool) string {
	if isDelete {
		return "delete"
	}
	return "put"
}

// callerResult returns the result of a decided put.
func (p *putOp) callerResult() (*WriteResult, error) {
	if p.outcome == coordinator.OK {
		return new(p.result), nil
	}
	e := &coordinator.Error{
		Op:       verb(p.isDelete),
		Key:      p.key,
		OpID:     p.opts.Op,
		Outcome:  p.outcome,
		Need:     max(p.state.need[0], p.state.need[1]),
		Owners:   p.state.ownerIDs(),
		Replicas: append(p.replicas, coordinator.DownReplicas(p.state.downOwners())...),
		Err:      p.err,
		NodeName: p.c.NodeName,
	}
	if r := p.routedErr; r != nil {
		e.Need, e.Owners, e.Replicas = r.Need, r.Owners, r.Replicas
	}
	return nil, e
}

// detachCaller lets a decided put continue in the background if requests are still outstanding. It
// sheds the put if the background limits are reached.
func (p *putOp) detachCaller() {
	p.mu.Lock()
	defer p.mu.Unlock()
	switch limits := &p.c.opts; {
	case p.pending == 0:
	case p.c.background.TryAcquire(p.bytes, limits.MaxBackgroundWrites, limits.MaxBackgroundBytes):
		p.mode = modeBackground
	default:
		p.mode, p.value, p.record = modeShed, distrib.Value{}, nil
		p.notify = nil // the caller's closure may refer to the value too
		p.c.MarkDirtyAsync(p.key)
	}
}

// putOp is a put in flight. It outlives the caller's wait, until every request has been answered.
type putOp struct {
	baseOp
	view        *ring.View
	releaseView func()
	key         []byte
	bytes       int // size of the key and value
	opts        WriteOptions
	replaces    []distrib.Sibling // the other writes of its batch; see coalesce.go

	// Guarded by mu.
	state    writeState
	value    distrib.Value
	past     vclock.CausalContext // the versions that a first write replaces
	record   core.Record          // the versions to offer or to replicate
	result   WriteResult
	mode     putMode
	isDelete bool // value.Deleted, which must outlive a shed value

	// These fields are used only by overwrites and retries.
	releaseDot                  func() // releases the reserved dot; nil if there is none
	reservedDot                 vclock.Dot
	readStarted                 bool
	readAll                     bool     // too many owners are being rebuilt for a read of W
	silent                      []uint64 // the owners that have not answered a read
	partialPast, historyChecked bool     // as in core.PutRequest

	// These fields are used only if the key is linearizable.
	routed       bool                // the put was passed to the register
	cancelRouted []func(cause error) // cancel the register operations that have started
	cancelCause  error               // set by cancel, which may run before cancelRouted is set
	routedErr    *coordinator.Error  // the register operation's error

	namedInRegister   bool // the register operation names the other writes of the batch
	appliedInRegister bool // the register's result satisfies includesThisAttempt
}

// putMode determines which limit a put counts against.
type putMode uint8

const (
	modeForeground putMode = iota // the caller is waiting
	modeBackground                // counted in Coordinator.background
	modeShed                      // over the limit: drops its value and sends no more requests
)

// payload is a snapshot of the data to send, for use without putOp.mu.
type payload struct {
	value                       distrib.Value
	past                        vclock.CausalContext
	record                      core.Record
	partialPast, historyChecked bool
	ordered                     bool // the register has decided record
}

// localWriteGrace is the least time that a put waits for a first write on the local replica. A
// shorter delay usually means that the process was not scheduled, and is not worth a duplicate.
const localWriteGrace = 250 * time.Millisecond

// advance sends requests, and decides the put if its outcome is known. The caller must hold p.mu,
// which advance releases. inline is true on the goroutine that started the put, which is the only
// one that may block on the local replica.
func (p *putOp) advance(now time.Time, sends []writeRequest, inline bool) {
	slowAfter := time.Duration(0)
	for _, s := range sends {
		slowAfter = peerstats.SlowThreshold(p.c.Peers.Get(s.Node).WriteP99(), p.bytes, p.c.ReplicaTimeout)
		if s.kind == kindFirst && s.Node == p.c.Self && !p.c.selfSlow.Load() {
			slowAfter = max(slowAfter, min(localWriteGrace, p.c.ReplicaTimeout))
		}
		p.beginCall(s.attempt, s.Node, now, 0, slowAfter, p.c.TimeoutFor(p.bytes))
	}
	var toProbe []uint64
	if outcome := p.state.outcome(); !p.decided && outcome != coordinator.Pending {
		if toProbe = p.state.nodesToProbe(outcome); len(toProbe) == 0 {
			p.decidePut(outcome, p.state.failureCause(outcome))
		}
	}
	var routedOp *register.Operation
	if p.state.linearizable && !p.routed && !p.decided {
		p.routed = true
		p.pending++ // the register's result counts as an outstanding reply
		routedOp = p.registerOperation()
	}
	read := p.state.phase == phaseRead && !p.readStarted && !p.decided
	if read {
		p.readStarted = true
		p.pending++ // so does the result of the read
	}
	w := payload{p.value, p.past, p.record, p.partialPast, p.historyChecked, p.result.Linearizable}
	if len(sends) > 0 { // a later first write may duplicate this one
		p.historyChecked = false
	}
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
	if read {
		p.startRead(readContext, inline)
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

// handleProbe handles the result of probing an owner.
func (p *putOp) handleProbe(node uint64, up bool) {
	now := p.c.Clock.Now()
	p.mu.Lock()
	p.advance(now, p.state.handleProbe(node, up && !p.decided), false)
}

// finish releases the put's resources after the last reply. The caller must hold p.mu.
func (p *putOp) finish() {
	if p.timer != nil {
		p.timer.Stop()
	}
	if p.releaseDot != nil {
		p.releaseDot()
	}
	if p.mode == modeBackground {
		p.c.background.Release(p.bytes)
	}
	if p.mode != modeShed && !p.state.fullyReplicated() {
		// Mark the key first: a topology change waits for old views to be released, and must then
		// find all dirty keys.
		p.c.Background(func() {
			defer p.releaseView()
			p.c.MarkDirty(p.key)
		})
	} else {
		p.releaseView()
	}
	p.c.Work.Done()
}

func (p *putOp) decidePut(o coordinator.Outcome, err error) {
	p.result.OpID = p.opts.Op
	if o == coordinator.OK && !p.routed {
		p.result.Acks = p.state.acks()
	}
	p.decide(o, &p.state.quorumTracker, err)
}

// handleReply handles a replica's reply or error.
func (p *putOp) handleReply(s writeRequest, reply *core.PutReply, err error, inline bool) {
	now := p.c.ObserveReply(s.Node, err)
	p.mu.Lock()
	began := p.endCall(s.attempt)
	if err == nil && p.bytes <= peerstats.MaxSampleBytes {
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
	case err == nil && s.kind == kindReserve && p.state.phase == phaseOffer:
		p.setRecord(core.Record{reply.Sibling}, reply.Siblings)
		sends = p.state.handleReply(s.attempt, replyOK)
	case err == nil:
		sends = p.state.handleReply(s.attempt, replyOK)
	case errors.Is(err, core.ErrTooManySiblings):
		sends = p.state.handleReply(s.attempt, replyTooManySiblings)
	case errors.Is(err, core.ErrLinearizable) && s.kind == kindMerge && (p.decided || p.result.Linearizable):
		sends = p.state.handleReply(s.attempt, replyOK) // the replica has stored the write
	case errors.Is(err, core.ErrLinearizable):
		sends = p.state.handleReply(s.attempt, replyLinearizable)
	case errors.Is(err, core.ErrHistoryExpired):
		sends = p.state.handleReply(s.attempt, replyHistoryExpired)
	case errors.Is(err, core.ErrConflict):
		sends = p.state.handleReply(s.attempt, replyConflict)
	case errors.Is(err, core.ErrRefused):
		sends = p.state.handleReply(s.attempt, replyRefused)
	default:
		sends = p.state.handleReply(s.attempt, replyLost)
	}
	p.advance(now, sends, inline)
}

// recordDot records the version that a first write produced. If another replica has assigned a dot
// too, or may have, recordDot appends to sends the requests that make the replicas agree.
func (p *putOp) recordDot(s writeRequest, reply *core.PutReply, sends []writeRequest) []writeRequest {
	if p.state.linearizable {
		return sends
	}
	before, one := p.record, core.Record{reply.Sibling}
	if before == nil {
		// The other first write may be stored much later, so the key must remember the operation.
		marked := reply.Sibling
		marked.Retried = marked.Retried || (p.state.retried && marked.Op == p.opts.Op)
		p.setRecord(core.Record{marked}, reply.Siblings)
		return append(sends, p.state.reconcile(s.attempt, !vclock.SameVersions(one, p.record), false)...)
	}
	p.record = vclock.Merge(before, one)
	return append(sends, p.state.reconcile(s.attempt, !vclock.SameVersions(one, p.record), !vclock.SameVersions(before, p.record))...)
}

// setRecord sets the record to replicate, which contains or overwrites the write, and derives the
// result from it.
func (p *putOp) setRecord(r core.Record, siblings int) {
	p.record, p.result.Siblings = r, siblings
	p.result.Dot, p.result.Context = vclock.Dot{}, p.opts.Context
	for i := range r {
		if r[i].Op == p.opts.Op {
			p.result.Dot, p.result.Context = r[i].Dot, r[i].Context()
		}
	}
}

// onTimer handles requests that have reached their slow threshold or timeout.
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
