package coordinator

import (
	"context"
	"time"

	"github.com/cambiumdb/cambium/distrib/internal/model/core"
)

// asyncTransport returns t if it implements core.AsyncTransport, and otherwise an adapter for it.
func asyncTransport(t core.Transport) core.AsyncTransport {
	if a, ok := t.(core.AsyncTransport); ok {
		return a
	}
	return goroutineTransport{t}
}

// goroutineTransport implements core.AsyncTransport with one goroutine per request.
type goroutineTransport struct{ core.Transport }

func (g goroutineTransport) StartReserve(deadline time.Time, to uint64, r *core.ReserveRequest, done func(*core.Reservation, error)) {
	go func() {
		ctx, cancel := context.WithDeadline(context.Background(), deadline)
		defer cancel()
		done(g.Reserve(ctx, to, r))
	}()
}

func (g goroutineTransport) StartMerge(deadline time.Time, to uint64, r *core.MergeRequest, done func(int, error)) {
	go func() {
		ctx, cancel := context.WithDeadline(context.Background(), deadline)
		defer cancel()
		done(g.Merge(ctx, to, r))
	}()
}

func (g goroutineTransport) StartRead(deadline time.Time, to uint64, r *core.ReadRequest, done func(*core.ReadReply, error)) {
	go func() {
		ctx, cancel := context.WithDeadline(context.Background(), deadline)
		defer cancel()
		done(g.Read(ctx, to, r))
	}()
}
