package transfer

import (
	"context"

	"github.com/cambiumdb/cambium/distrib/internal/model/core"
)

// Transport is a core.Transport for requests that no client is waiting for. It marks them with
// core.WithTransfer, so they time out only if they make no progress.
//
// It also yields to clients after each request for a page or for hashes.
type Transport struct {
	Pacer
	Peers core.Transport
}

// Reserve implements core.Transport.
func (t Transport) Reserve(ctx context.Context, to uint64, r *core.ReserveRequest) (*core.Reservation, error) {
	return t.Peers.Reserve(core.WithTransfer(ctx), to, r)
}

// Merge sends the record as a page, which the receiver can tell from the write of a client (see
// core.BulkGate). It does not support hints, and does not count the siblings.
func (t Transport) Merge(ctx context.Context, to uint64, r *core.MergeRequest) (siblings int, err error) {
	page := &core.MergePageRequest{Entries: []core.PageEntry{{Key: r.Key, Record: r.Record}}, Sync: r.Sync}
	_, err = t.Peers.MergePage(core.WithTransfer(ctx), to, page)
	return 0, err
}

// Read implements core.Transport.
func (t Transport) Read(ctx context.Context, to uint64, r *core.ReadRequest) (*core.ReadReply, error) {
	return t.Peers.Read(core.WithTransfer(ctx), to, r)
}

// RangeHashes implements core.Transport.
func (t Transport) RangeHashes(ctx context.Context, to uint64, r *core.RangeHashesRequest) ([]core.RangeHash, error) {
	defer t.Yield(ctx, t.Scheduler.Now(), false)
	return t.Peers.RangeHashes(core.WithTransfer(ctx), to, r)
}

// Keys implements core.Transport.
func (t Transport) Keys(ctx context.Context, to uint64, r *core.KeysRequest) (core.Page, error) {
	began := t.Scheduler.Now()
	page, err := t.Peers.Keys(core.WithTransfer(ctx), to, r)
	t.Yield(ctx, began, page.Busy)
	return page, err
}

// MergePage implements core.Transport.
func (t Transport) MergePage(ctx context.Context, to uint64, r *core.MergePageRequest) (changed int, err error) {
	defer t.Yield(ctx, t.Scheduler.Now(), false)
	return t.Peers.MergePage(core.WithTransfer(ctx), to, r)
}
