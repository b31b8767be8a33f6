package node

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/internal/core"
)

// blackholeTransport never responds to a request.
type blackholeTransport struct{}

func awaitCancel(ctx context.Context) error {
	<-ctx.Done()
	return ctx.Err()
}

func (blackholeTransport) Put(ctx context.Context, _ uint64, _ *core.PutRequest) (*core.PutReply, error) {
	return nil, awaitCancel(ctx)
}
func (blackholeTransport) Merge(ctx context.Context, _ uint64, _ *core.MergeRequest) error {
	return awaitCancel(ctx)
}
func (blackholeTransport) Read(ctx context.Context, _ uint64, _ *core.ReadRequest) (*core.ReadReply, error) {
	return nil, awaitCancel(ctx)
}
func (blackholeTransport) RangeHashes(ctx context.Context, _ uint64, _ *core.RangeHashesRequest) ([]core.RangeHash, error) {
	return nil, awaitCancel(ctx)
}
func (blackholeTransport) Keys(ctx context.Context, _ uint64, _ *core.KeysRequest) ([]core.KeyDots, error) {
	return nil, awaitCancel(ctx)
}

// TestBackgroundRequestsTimeOut checks that a lost request does not block the work that follows it.
func TestBackgroundRequestsTimeOut(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, p := context.Background(), timeoutTransport{blackholeTransport{}}
		for name, call := range map[string]func() error{
			"put":   func() error { _, err := p.Put(ctx, 1, nil); return err },
			"merge": func() error { return p.Merge(ctx, 1, nil) },
			"read":  func() error { _, err := p.Read(ctx, 1, nil); return err },
			"parts": func() error { _, err := p.RangeHashes(ctx, 1, nil); return err },
			"keys":  func() error { _, err := p.Keys(ctx, 1, nil); return err },
		} {
			began := time.Now()
			require.ErrorIs(t, call(), context.DeadlineExceeded, name)
			require.Equal(t, backgroundTimeout, time.Since(began), name)
		}
	})
}

// TestThrottle checks the rate, including for a request that is larger than the burst.
func TestThrottle(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		wait, began := newThrottle(800), time.Now()
		require.NoError(t, wait(t.Context(), 100))
		require.Zero(t, time.Since(began), "the burst is an eighth of a second")
		require.NoError(t, wait(t.Context(), 1600))
		require.Equal(t, 2*time.Second, time.Since(began).Round(10*time.Millisecond))
		ctx, cancel := context.WithCancel(t.Context())
		cancel()
		require.ErrorIs(t, wait(ctx, 1), context.Canceled)
	})
}
