package sched

import (
	"context"
	"io"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

// TestThrottle checks the rate, including for a request that is larger than the burst.
func TestThrottle(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		wait, began := NewThrottle(system{}, 800), time.Now()
		require.NoError(t, wait(t.Context(), 100))
		require.Zero(t, time.Since(began), "the burst is an eighth of a second")
		require.NoError(t, wait(t.Context(), 1600))
		require.Equal(t, 2*time.Second, time.Since(began).Round(10*time.Millisecond))
		ctx, cancel := context.WithCancel(t.Context())
		cancel()
		require.ErrorIs(t, wait(ctx, 1), context.Canceled)
	})
}

// TestGroup checks the limit, and that the first error cancels the other goroutines.
func TestGroup(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g, ctx := NewGroup(t.Context(), system{}, 2)
		began := time.Now()
		g.Go(func() error { return Sleep(ctx, system{}, time.Hour) })
		g.Go(func() error { return Sleep(ctx, system{}, time.Second) })
		g.Go(func() error { return io.EOF })
		require.Equal(t, io.EOF, g.Wait())
		require.Equal(t, time.Second, time.Since(began))
	})
}
