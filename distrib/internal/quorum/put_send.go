package quorum

import (
	"context"
	"time"

	"github.com/cambiumdb/cambium/distrib/internal/core"
	"github.com/cambiumdb/cambium/distrib/internal/vclock"
)

func (p *putOp) putRequest(s writeRequest, w payload) *core.PutRequest {
	return &core.PutRequest{
		Key: p.key, Op: p.opts.Op, Past: vclock.WithUnstored(w.past, p.replaces), Value: w.value, Sync: p.syncMode(s),
		HintFor: s.FallbackFor, Retried: s.retried, Since: p.opts.Since, Now: p.opts.Now,
		Overwrite: p.opts.Overwrite, PartialPast: w.partialPast, HistoryChecked: w.historyChecked,
	}
}

func (p *putOp) mergeRequest(s writeRequest, w payload) *core.MergeRequest {
	return &core.MergeRequest{
		Key: p.key, Record: w.record, Sync: p.syncMode(s), HintFor: s.FallbackFor,
		Conditional: s.kind == kindOffer, Eventual: s.kind == kindMerge && !w.ordered,
	}
}

// syncMode returns the durability that a replica must provide before it acknowledges s. A fallback
// that counts toward the quorum always fsyncs. After a crash, a node recovers lost writes to its
// own keys through anti-entropy, but it cannot recover lost hints.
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

// sendLocal executes a request on the local replica.
func (p *putOp) sendLocal(s writeRequest, w payload, inline bool) {
	ctx := p.ctx
	if !inline { // the request may outlive the caller's context
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(context.WithoutCancel(ctx), p.c.BackgroundTimeout)
		defer cancel()
	}
	switch {
	case s.kind == kindReserve:
		p.reserve(s, w, inline)
		return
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

// storeAndSyncAsync performs the first write on the local replica, and replicates it while the
// local fsync is in progress. If this node crashes before the fsync completes, other replicas hold
// a dot that it has forgotten. That is safe, because each incarnation uses new actor epochs and so
// never reassigns the dot (see package replica).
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
	s.kind = kindMerge // the dot is known, so the fsync is acknowledged like a merge
	p.c.opts.SyncAsync(func(err error) { p.handleReply(s, nil, err, false) })
}
