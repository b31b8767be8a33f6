package backup

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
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

// version13 is a cluster that answers every call with an empty response. That is how a node of
// 0.3.0 accepts a restore before its upgrade is finalized.
type version13 struct{ grpc.ClientConnInterface }

func (version13) Members() []*api.Member { return []*api.Member{{Name: "n1"}} }

func (c version13) ConnTo(string) (grpc.ClientConnInterface, error) { return c, nil }

func (version13) Invoke(context.Context, string, any, any, ...grpc.CallOption) error { return nil }

func TestRestoreNeedsVersion14(t *testing.T) {
	_, err := Restore(t.Context(), version13{}, Dir("testdata/ea3b47fd"), "", Options{})
	require.ErrorContains(t, err, "finalize-upgrade")
}
