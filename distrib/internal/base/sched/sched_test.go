package sched

import (
	"io"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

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
