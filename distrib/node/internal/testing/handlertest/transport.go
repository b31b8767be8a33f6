package handlertest

import (
	"context"
	"time"

	"github.com/cambiumdb/cambium/distrib/internal/model/core"
)

// Async implements core.AsyncTransport with one goroutine per request.
type Async struct{ core.Transport }

// StartReserve implements core.AsyncTransport.
func (g Async) StartReserve(deadline time.Time, to uint64, r *core.ReserveRequest, done func(*core.Reservation, error)) {
	go func() {
		ctx, cancel := context.WithDeadline(context.Background(), deadline)
		defer cancel()
		done(g.Reserve(ctx, to, r))
	}()
}

// StartMerge implements core.AsyncTransport.
func (g Async) StartMerge(deadline time.Time, to uint64, r *core.MergeRequest, done func(int, error)) {
	go func() {
		ctx, cancel := context.WithDeadline(context.Background(), deadline)
		defer cancel()
		done(g.Merge(ctx, to, r))
	}()
}

// StartRead implements core.AsyncTransport.
func (g Async) StartRead(deadline time.Time, to uint64, r *core.ReadRequest, done func(*core.ReadReply, error)) {
	go func() {
		ctx, cancel := context.WithDeadline(context.Background(), deadline)
		defer cancel()
		done(g.Read(ctx, to, r))
	}()
}
