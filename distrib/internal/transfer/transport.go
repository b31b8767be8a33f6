package transfer

import (
	"context"
	"time"

	"github.com/cambiumdb/cambium/distrib/internal/core"
	"github.com/cambiumdb/cambium/distrib/internal/sched"
)

const (
	// yieldFactor is the pause after a request to a busy node, relative to the request's duration.
	// The concurrent ranges of a copy then have at most one request in flight on average.
	yieldFactor = Concurrency - 1
	// maxYield limits that pause, because a request may also be slow for other reasons.
	maxYield = 250 * time.Millisecond
)

// Transport is a core.Transport for requests that no client is waiting for. It limits the duration
// of each, because one lost reply would otherwise block a background loop forever.
//
// It also yields to clients. After a request for a page or for hashes, it pauses if the local node
// or the source of the page is serving a client at that moment. The pauses therefore grow with the
// load, and a few clients hardly slow a copy down.
type Transport struct {
	Peers     core.Transport
	Scheduler sched.Scheduler
	Timeout   time.Duration
	Busy      func() bool // as in core.Page, for the local node
}

// Yield pauses after a request that was sent at began.
func (t Transport) Yield(ctx context.Context, began time.Time, peerBusy bool) {
	if peerBusy || t.Busy() {
		_ = sched.Sleep(ctx, t.Scheduler, min(yieldFactor*t.Scheduler.Now().Sub(began), maxYield)) // the next request checks ctx
	}
}

// Reserve implements core.Transport.
func (t Transport) Reserve(ctx context.Context, to uint64, r *core.ReserveRequest) (*core.Reservation, error) {
	return send(ctx, t, t.Peers.Reserve, to, r)
}

// Merge implements core.Transport.
func (t Transport) Merge(ctx context.Context, to uint64, r *core.MergeRequest) (siblings int, err error) {
	return send(ctx, t, t.Peers.Merge, to, r)
}

// Read implements core.Transport.
func (t Transport) Read(ctx context.Context, to uint64, r *core.ReadRequest) (*core.ReadReply, error) {
	return send(ctx, t, t.Peers.Read, to, r)
}

// RangeHashes implements core.Transport.
func (t Transport) RangeHashes(ctx context.Context, to uint64, r *core.RangeHashesRequest) ([]core.RangeHash, error) {
	defer t.Yield(ctx, t.Scheduler.Now(), false)
	return send(ctx, t, t.Peers.RangeHashes, to, r)
}

// Keys implements core.Transport.
func (t Transport) Keys(ctx context.Context, to uint64, r *core.KeysRequest) (core.Page, error) {
	began := t.Scheduler.Now()
	page, err := send(ctx, t, t.Peers.Keys, to, r)
	t.Yield(ctx, began, page.Busy)
	return page, err
}

// MergePage implements core.Transport.
func (t Transport) MergePage(ctx context.Context, to uint64, r *core.MergePageRequest) (changed int, err error) {
	defer t.Yield(ctx, t.Scheduler.Now(), false)
	return send(ctx, t, t.Peers.MergePage, to, r)
}

// send calls a method of t.Peers with the timeout.
func send[Q, A any](ctx context.Context, t Transport, method func(context.Context, uint64, Q) (A, error), to uint64, r Q) (A, error) {
	ctx, cancel := t.Scheduler.WithTimeout(ctx, t.Timeout)
	defer cancel()
	return method(ctx, to, r)
}
