package chaos

import (
	"context"
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/api"
)

// TestKillAllKeepsWrites kills all nodes right after they have acknowledged some puts, with the
// default settings. It writes each key once, so that no later write can hide a loss.
func TestKillAllKeepsWrites(t *testing.T) {
	const keys = 100
	ctx, o := t.Context(), quickOptions(t, 3, keys, 1)
	c, err := startCluster(ctx, &o)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, c.close()) })
	require.NoError(t, poll(ctx, c.recovered))

	kv := api.NewKVClient(c.nodes[0].conn)
	levels := []api.Consistency{api.Consistency_ONE, api.Consistency_QUORUM, api.Consistency_ALL}
	for i := range keys {
		put := &api.PutRequest{Key: fmt.Append(nil, "key", i), Value: []byte("v"), Level: &api.Level{Consistency: levels[i%len(levels)]}}
		_, err := kv.Put(ctx, put)
		require.NoError(t, err)
	}
	require.NoError(t, c.killAndRestartAll(ctx))
	require.NoError(t, poll(ctx, c.recovered))

	var lost []string
	for i := range keys {
		get := &api.GetRequest{Key: fmt.Append(nil, "key", i), Level: &api.Level{Consistency: api.Consistency_ALL}}
		var got *api.GetResponse
		require.NoError(t, poll(ctx, func(ctx context.Context) []string { // n1 may be waiting to reconnect to a peer
			if got, err = kv.Get(ctx, get); err != nil {
				return []string{err.Error()}
			}
			return nil
		}))
		if len(got.Siblings) == 0 {
			lost = append(lost, string(get.Key))
		}
	}
	require.Empty(t, lost, "acknowledged puts are gone")
}
