package server

import (
	"context"
	"time"

	"github.com/cambiumdb/cambium/distrib/internal/core"
	"github.com/cambiumdb/cambium/distrib/internal/sched"
)

// timeoutTransport limits the duration of every request. Without it, one lost response would block
// a background loop forever.
type timeoutTransport struct {
	core.Transport
	sched   sched.Scheduler
	timeout time.Duration
}

func (p timeoutTransport) Reserve(ctx context.Context, to uint64, r *core.ReserveRequest) (*core.Reservation, error) {
	ctx, cancel := p.sched.WithTimeout(ctx, p.timeout)
	defer cancel()
	return p.Transport.Reserve(ctx, to, r)
}

func (p timeoutTransport) Merge(ctx context.Context, to uint64, r *core.MergeRequest) (siblings int, err error) {
	ctx, cancel := p.sched.WithTimeout(ctx, p.timeout)
	defer cancel()
	return p.Transport.Merge(ctx, to, r)
}

func (p timeoutTransport) Read(ctx context.Context, to uint64, r *core.ReadRequest) (*core.ReadReply, error) {
	ctx, cancel := p.sched.WithTimeout(ctx, p.timeout)
	defer cancel()
	return p.Transport.Read(ctx, to, r)
}

func (p timeoutTransport) RangeHashes(ctx context.Context, to uint64, r *core.RangeHashesRequest) ([]core.RangeHash, error) {
	ctx, cancel := p.sched.WithTimeout(ctx, p.timeout)
	defer cancel()
	return p.Transport.RangeHashes(ctx, to, r)
}

func (p timeoutTransport) Keys(ctx context.Context, to uint64, r *core.KeysRequest) ([]core.KeyDots, error) {
	ctx, cancel := p.sched.WithTimeout(ctx, p.timeout)
	defer cancel()
	return p.Transport.Keys(ctx, to, r)
}
