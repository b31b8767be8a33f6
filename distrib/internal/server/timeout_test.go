package server

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/internal/core"
	"github.com/cambiumdb/cambium/distrib/internal/sched"
)

// blackholeTransport never responds to a request.
type blackholeTransport struct{}

func awaitCancel(ctx context.Context) error {
	<-ctx.Done()
	return ctx.Err()
}

func (blackholeTransport) Reserve(ctx context.Context, _ uint64, _ *core.ReserveRequest) (*core.Reservation, error) {
	return nil, awaitCancel(ctx)
}
func (blackholeTransport) Merge(ctx context.Context, _ uint64, _ *core.MergeRequest) (int, error) {
	return 0, awaitCancel(ctx)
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
		ctx, p := context.Background(), timeoutTransport{blackholeTransport{}, sched.OrSystem(nil), time.Second}
		for name, call := range map[string]func() error{
			"reserve": func() error {
				_, err := p.Reserve(ctx, 1, nil)
				return err
			},
			"merge": func() error {
				_, err := p.Merge(ctx, 1, nil)
				return err
			},
			"read": func() error {
				_, err := p.Read(ctx, 1, nil)
				return err
			},
			"parts": func() error {
				_, err := p.RangeHashes(ctx, 1, nil)
				return err
			},
			"keys": func() error {
				_, err := p.Keys(ctx, 1, nil)
				return err
			},
		} {
			began := time.Now()
			require.ErrorIs(t, call(), context.DeadlineExceeded, name)
			require.Equal(t, time.Second, time.Since(began), name)
		}
	})
}
