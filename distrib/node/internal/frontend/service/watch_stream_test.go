package service

import (
	"context"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/connectivity"

	"github.com/cambiumdb/cambium/distrib/api"
)

func TestLargeWatchRequestIsRefused(t *testing.T) {
	s, err := newCluster(t, 3, Limits{}).client.Watch(t.Context())
	require.NoError(t, err)
	require.NoError(t, s.Send(&api.WatchRequest{Id: 1, Key: make([]byte, maxStreamRequestBytes)}))
	_, err = s.Recv()
	require.ErrorContains(t, err, "the request has")
}

// TestWatchBacklogsAreLimited opens watch streams that never read their failures, until the server
// closes the connection.
func TestWatchBacklogsAreLimited(t *testing.T) {
	c := newCluster(t, 3, Limits{})
	var flooding sync.WaitGroup
	defer flooding.Wait()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	var streams []api.KV_WatchClient
	for range 2 * testCallBytes / windowBytes {
		s, err := c.client.Watch(ctx)
		require.NoError(t, err)
		streams = append(streams, s)
	}
	for _, s := range streams {
		flooding.Go(func() {
			for s.Send(&api.WatchRequest{Id: 1, Namespace: "missing"}) == nil {
			}
		})
	}
	require.True(t, c.conn.WaitForStateChange(ctx, connectivity.Ready))
	c.requireIdle(t)
}
