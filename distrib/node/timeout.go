package node

import (
	"context"
	"time"

	"golang.org/x/time/rate"

	"github.com/cambiumdb/cambium/distrib/internal/core"
)

// backgroundTimeout limits each peer request that no client is waiting for.
const backgroundTimeout = 5 * time.Second

// timeoutTransport applies backgroundTimeout to every request. Without it, one lost response would
// block a background loop forever.
type timeoutTransport struct{ core.Transport }

func withTimeout[A any](ctx context.Context, call func(ctx context.Context) (A, error)) (A, error) {
	ctx, cancel := context.WithTimeout(ctx, backgroundTimeout)
	defer cancel()
	return call(ctx)
}

func (p timeoutTransport) Put(ctx context.Context, to uint64, r *core.PutRequest) (*core.PutReply, error) {
	return withTimeout(ctx, func(ctx context.Context) (*core.PutReply, error) { return p.Transport.Put(ctx, to, r) })
}

func (p timeoutTransport) Merge(ctx context.Context, to uint64, r *core.MergeRequest) error {
	_, err := withTimeout(ctx, func(ctx context.Context) (struct{}, error) { return struct{}{}, p.Transport.Merge(ctx, to, r) })
	return err
}

func (p timeoutTransport) Read(ctx context.Context, to uint64, r *core.ReadRequest) (*core.ReadReply, error) {
	return withTimeout(ctx, func(ctx context.Context) (*core.ReadReply, error) { return p.Transport.Read(ctx, to, r) })
}

func (p timeoutTransport) RangeHashes(ctx context.Context, to uint64, r *core.RangeHashesRequest) ([]core.RangeHash, error) {
	return withTimeout(ctx, func(ctx context.Context) ([]core.RangeHash, error) { return p.Transport.RangeHashes(ctx, to, r) })
}

func (p timeoutTransport) Keys(ctx context.Context, to uint64, r *core.KeysRequest) ([]core.KeyDots, error) {
	return withTimeout(ctx, func(ctx context.Context) ([]core.KeyDots, error) { return p.Transport.Keys(ctx, to, r) })
}

// newThrottle returns a function that blocks its caller as needed to limit throughput to
// bytesPerSecond.
func newThrottle(bytesPerSecond int64) func(ctx context.Context, bytes int) error {
	l := rate.NewLimiter(rate.Limit(bytesPerSecond), int(max(bytesPerSecond/8, 1)))
	return func(ctx context.Context, bytes int) error {
		for bytes > 0 {
			n := min(bytes, l.Burst())
			if err := l.WaitN(ctx, n); err != nil {
				return err
			}
			bytes -= n
		}
		return nil
	}
}
