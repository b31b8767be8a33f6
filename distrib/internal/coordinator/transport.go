package coordinator

import (
	"context"
	"time"

	"github.com/cambiumdb/cambium/distrib/internal/core"
)

// asyncTransport is the transport's own form of requests that need no goroutine, or one that starts them.
func asyncTransport(t core.Transport) core.AsyncTransport {
	if a, ok := t.(core.AsyncTransport); ok {
		return a
	}
	return goroutines{t}
}

// goroutines is a transport with a goroutine for each request.
type goroutines struct{ core.Transport }

func (g goroutines) StartPut(deadline time.Time, to uint64, r *core.PutRequest, done func(*core.PutReply, error)) {
	go func() {
		ctx, cancel := context.WithDeadline(context.Background(), deadline)
		defer cancel()
		done(g.Put(ctx, to, r))
	}()
}

func (g goroutines) StartMerge(deadline time.Time, to uint64, r *core.MergeRequest, done func(error)) {
	go func() {
		ctx, cancel := context.WithDeadline(context.Background(), deadline)
		defer cancel()
		done(g.Merge(ctx, to, r))
	}()
}

func (g goroutines) StartRead(deadline time.Time, to uint64, r *core.ReadRequest, done func(*core.ReadReply, error)) {
	go func() {
		ctx, cancel := context.WithDeadline(context.Background(), deadline)
		defer cancel()
		done(g.Read(ctx, to, r))
	}()
}
