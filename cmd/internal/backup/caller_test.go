package backup

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cambiumdb/cambium/distrib/api"
)

func TestSlowCallLastsWhileNodeAnswers(t *testing.T) {
	for _, probe := range []error{nil, status.Error(codes.DeadlineExceeded, "no answer")} {
		synctest.Test(t, func(t *testing.T) {
			c := newCaller(hookedCluster{roomCluster{"n1": 0}, func(any) error { return probe }}, Options{}.withDefaults())
			require.ErrorIs(t, c.call(t.Context(), func(ctx context.Context, _ api.BackupClient) error {
				select {
				case <-time.After(5 * time.Minute):
				case <-ctx.Done():
				}
				return ctx.Err()
			}), probe)
		})
	}
}
