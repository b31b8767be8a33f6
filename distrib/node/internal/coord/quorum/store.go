package quorum

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/cambiumdb/cambium/distrib/internal/flow/admission"
	"github.com/cambiumdb/cambium/distrib/internal/flow/peerstats"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/node/internal/coord/coordinator"
	"github.com/cambiumdb/cambium/internal/testing/mutants"
)

// Overview of a store
//
// A store merges a reserved version into the replicas. Merging is idempotent, so any node can
// repeat it. writeState makes the decisions, and storeOp performs the I/O. The steps are:
//
//  1. The coordinator admits the write and pins a view. Each owner of the key has one slot.
//  2. It sends the version to all owners.
//  3. If an owner is down, fails or times out, a fallback stores a hint for it and fills its slot.
//     If no fallback is available, a replica that has the write also stores the hint, which fills
//     no slot. Until the store has its quorum, a slow owner gets a fallback too.
//  4. When W slots are filled, the caller gets its result. While the key's owners are changing, W
//     slots are needed in both the outgoing and the incoming configuration. Fallbacks count only
//     once too many owners are down, have failed or have timed out.
//  5. Replication continues in the background. If the write ends up incomplete, or is shed because
//     too many are in the background, the key is marked dirty for anti-entropy.
//
// Invariants:
//
//   - The outcome is Failed only if no request of this store has taken effect or still can. It says
//     nothing about other stores of the same ticket.
//   - No request is sent if a quorum is impossible from the start.
//   - A slot counts once, even if both the owner and a fallback acknowledge.
//   - A fallback that fills a slot fsyncs the hint before it acknowledges.
//   - An incomplete write is marked dirty before its view is released. A shed write marks its key
//     dirty at the time it is shed.
//   - A ticket from before the floor's epoch is refused. Its version may have been deleted, and the
//     tombstone may have been reaped. A later ticket is younger than every tombstone that the
//     reaping round has marked, and the round waits for the stores that have pinned older views.

// ErrTicketExpired means that the topology has changed too much since a ticket was issued. This
// store has had no effect, but another store of the ticket may have had one.
var ErrTicketExpired = errors.New("the ticket is older than the latest round of tombstone reaping or change of owners")

// ErrTicketLevel means that a store asks for more acknowledgements than its ticket allows.
var ErrTicketLevel = errors.New("the ticket is for a lower consistency level: repeat the write with the level of its reservation")

// StartStore stores the version of a ticket, with data as the bytes of its value. Every call with
// that ticket must pass the same key and data. ctx, done and cancel work as in StartPut.
func (c *Coordinator) StartStore(
	ctx context.Context, key []byte, t *Ticket, data []byte, o WriteOptions, done func(*WriteResult, error),
) (cancel func(cause error)) {
	value := t.Version.Value
	value.Data = data
	w, err := c.admitWrite(ctx, key, value, o)
	if err != nil {
		return reject(done, err)
	}
	if w.exceedsLevel(t) {
		w.release()
		return reject(done, fmt.Errorf("%s %q: %w", w.verb(), key, ErrTicketLevel))
	}
	if w.isExpired(t) && !mutants.Enabled(mutants.StoreExpiredTicket) {
		w.release()
		return reject(done, fmt.Errorf("%s %q: %w", w.verb(), key, ErrTicketExpired))
	}
	return w.store(t, true, done)
}

// exceedsLevel reports whether the write asks for a larger quorum than t allows.
func (w *write) exceedsLevel(t *Ticket) bool {
	n := candidates{owners: w.owners()}.ownerCount()
	allowed, _ := writeQuorums(min(t.W, max(n[0], n[1])), n) // cannot fail: the size is 0 or 1 to N
	return !allowed.reaches(w.need)
}

// isExpired reports whether t is unusable under the write's view.
func (w *write) isExpired(t *Ticket) bool {
	if t.Epoch < w.view.Floor().Epoch {
		return true
	}
	if len(t.Unread) == 0 || t.Epoch == w.view.Epoch() {
		return false
	}
	// An overwrite that has read too few owners must name a fallback. It would not if new owners
	// took the place of the unread ones.
	var others jointCount
	for _, o := range w.owners() {
		if !slices.Contains(t.Unread, o.Node) {
			others.add(o.Configs)
		}
	}
	return others.reaches(w.need)
}

// storeOp is a store in flight. It outlives the caller's wait, until every request has been
// answered.
type storeOp struct {
	baseOp
	key         []byte
	bytes       int // size of the key and value
	sync        core.Sync
	releaseView func()

	// Guarded by mu.
	state      writeState
	record     core.Record
	result     WriteResult
	background admission.Slot // held in modeBackground
	mode       storeMode
}

// storeMode determines which limit a store counts against.
type storeMode uint8

const (
	modeForeground storeMode = iota // the caller is waiting
	modeBackground                  // counted in Coordinator.background
	modeShed                        // over the limit: drops its value and sends no more requests
)

// store starts to store w under the ticket t. See advance for inline.
func (w *write) store(t *Ticket, inline bool, done func(*WriteResult, error)) (cancel func(cause error)) {
	version := t.Version
	version.Value = w.value
	p := &storeOp{
		baseOp: baseOp{c: w.c, ctx: w.ctx, localSlow: &w.c.slowLocalWrites},
		key:    w.key, bytes: w.bytes, sync: w.opts.Sync, releaseView: w.releaseView,
		state: newWriteState(w.candidates(), w.need, t.Unread), record: core.Record{version},
		result: WriteResult{Dot: version.Dot, Context: version.Context()},
	}
	p.notify = func() {
		p.detachCaller()
		w.slot.Release()
		if p.outcome != coordinator.OK {
			done(nil, w.failure(p.outcome, p.replicas, p.state.downOwners(), p.err))
			return
		}
		done(new(p.result), nil)
	}
	w.c.Work.Add(1)
	p.mu.Lock()
	p.advance(w.c.Clock.Now(), inline)
	return p.cancel
}

// cancel ends the store for its caller.
func (p *storeOp) cancel(cause error) {
	p.mu.Lock()
	defer p.unlock()
	if !p.decided {
		p.decide(p.state.failureOutcome(), &p.state.quorumTracker, cause)
	}
}

// detachCaller lets a decided store continue in the background if requests are still outstanding.
// It sheds the store if the background limits are reached.
func (p *storeOp) detachCaller() {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.pending == 0 {
		return
	}
	p.mode = modeBackground
	var err error
	if p.background, err = p.c.background.Acquire(0, p.bytes, false); err != nil {
		p.mode = modeShed
		p.record = nil
		p.c.MarkDirtyAsync(p.key)
	}
}

// advance sends requests, and decides the store if its outcome is known. The caller must hold p.mu,
// which advance releases. inline is true on the goroutine that started the operation, which is the
// only one that may block on the local replica.
func (p *storeOp) advance(now time.Time, inline bool) {
	var sends []writeRequest
	// A store that has been reported as Failed must not reach any replica later.
	if p.mode != modeShed && (!p.decided || p.outcome != coordinator.Failed) {
		sends = p.state.next()
	}
	for _, s := range sends {
		slowAfter := peerstats.SlowThreshold(p.c.Peers.Get(s.Node).WriteP99(), p.bytes, p.c.ReplicaTimeout)
		p.beginCall(s.attempt, s.Node, now, 0, slowAfter, p.c.TimeoutFor(p.bytes))
	}
	var toProbe []uint64
	if outcome := p.state.outcome(); !p.decided && outcome != coordinator.Pending {
		if toProbe = p.state.nodesToProbe(outcome); len(toProbe) == 0 {
			p.result.Acks = p.state.acks()
			p.decide(outcome, &p.state.quorumTracker, nil)
		}
	}
	if p.awaitReplies(now, &p.state.quorumTracker, p) {
		p.finish()
	}
	record := p.record
	p.unlock()
	for _, node := range toProbe {
		p.c.Probe(node, p.key, func(up bool) { p.handleProbe(node, up) })
	}
	deadline := now.Add(p.c.BackgroundTimeout)
	for _, s := range sends {
		if s.Node != p.c.Self {
			p.c.Transport.StartMerge(deadline, s.Node, p.request(s, record), func(siblings int, err error) { p.handleReply(s, siblings, err) })
		}
	}
	for _, s := range sends {
		switch {
		case s.Node != p.c.Self:
		case inline && p.inlineLocalCalls():
			p.sendLocal(p.ctx, s, record)
		default:
			p.c.Go(func() { // the request may outlive the caller's context
				ctx, cancel := context.WithTimeout(context.WithoutCancel(p.ctx), p.c.BackgroundTimeout)
				defer cancel()
				p.sendLocal(ctx, s, record)
			})
		}
	}
}

// request returns the message for s. A fallback that counts toward the quorum always fsyncs. After
// a crash, a node recovers lost writes to its own keys through anti-entropy, but it cannot recover
// lost hints.
func (p *storeOp) request(s writeRequest, record core.Record) *core.MergeRequest {
	q := &core.MergeRequest{Key: p.key, Record: record, Sync: p.sync, HintFor: s.FallbackFor}
	if s.FallbackFor != 0 && s.kind == kindQuorum {
		q.Sync = core.SyncNow
	}
	return q
}

// sendLocal executes a request on the local replica. It does not wait for an fsync if it can avoid
// that.
func (p *storeOp) sendLocal(ctx context.Context, s writeRequest, record core.Record) {
	q := p.request(s, record)
	syncLater := q.Sync == core.SyncNow && q.HintFor == 0 && p.c.opts.SyncAsync != nil
	if syncLater {
		q.Sync = core.SyncLater
	}
	siblings, err := p.c.Transport.Merge(ctx, s.Node, q)
	if err != nil || !syncLater {
		p.handleReply(s, siblings, err)
		return
	}
	p.c.opts.SyncAsync(func(err error) { p.handleReply(s, siblings, err) })
}

// handleProbe handles the result of probing an owner.
func (p *storeOp) handleProbe(node uint64, up bool) {
	now := p.c.Clock.Now()
	p.mu.Lock()
	p.state.handleProbe(node, up && !p.decided)
	p.advance(now, false)
}

// handleReply handles a replica's reply or error.
func (p *storeOp) handleReply(s writeRequest, siblings int, err error) {
	now := p.c.ObserveReply(s.Node, err)
	p.mu.Lock()
	began := p.endCall(s.attempt)
	if err == nil && p.bytes <= peerstats.MaxSampleBytes {
		p.c.Peers.Get(s.Node).RecordWrite(began, now)
	}
	if !p.decided && s.kind == kindQuorum {
		p.replicas = noteReply(p.replicas, s.Node, s.FallbackFor, err)
		p.result.Siblings = max(p.result.Siblings, siblings)
	}
	p.state.handleReply(s.attempt, err)
	p.advance(now, false)
}

// onTimer handles requests that have reached their slow threshold or timeout.
func (p *storeOp) onTimer() {
	now := p.c.Clock.Now()
	p.mu.Lock()
	p.timerAt = time.Time{}
	if p.pending == 0 || p.mode == modeShed {
		p.mu.Unlock()
		return
	}
	silent := p.markElapsed(now, &p.state.quorumTracker)
	p.c.Work.Add(1)
	defer p.c.Work.Done()
	p.advance(now, false)
	p.c.ReportUnresponsive(silent)
}

// finish releases the store's resources after the last reply. The caller must hold p.mu.
func (p *storeOp) finish() {
	if p.mode == modeBackground {
		p.background.Release()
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
