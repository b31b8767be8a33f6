package clienttest

import (
	"fmt"
	"testing"
	"time"

	"github.com/kvtools/valkeyrie/store"
	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/client"
	"github.com/cambiumdb/cambium/distrib/valkeyriestore"
)

func TestDeleteTreeDeletesRenewedKey(t *testing.T) {
	simulate(t, 1, func(t *testing.T, s *simulatedCluster) {
		ctx := t.Context()
		kv, err := valkeyriestore.Open(s.openArgs(ctx, client.Options{Namespace: orderedNamespace}))
		require.NoError(t, err)
		defer kv.Close()
		for i := range time.Second / simulatedFsync { // deleting these takes several renewals
			require.NoError(t, kv.Put(ctx, fmt.Sprintf("d/%d", i), nil, nil))
		}
		alive := &store.WriteOptions{TTL: time.Second, KeepAlive: true}
		for _, key := range []string{"d/changed", "d/persisted", "d/renewed"} {
			require.NoError(t, kv.Put(ctx, key, nil, alive))
		}
		deleted := make(chan error, 1)
		go func() { deleted <- kv.DeleteTree(ctx, "d") }()
		time.Sleep(alive.TTL / 2)
		require.NoError(t, kv.Put(ctx, "d/changed", []byte("later"), alive))
		require.NoError(t, kv.Put(ctx, "d/persisted", nil, nil))
		require.NoError(t, <-deleted)

		pairs, err := kv.List(ctx, "d", nil)
		require.NoError(t, err)
		var left []string
		for _, pair := range pairs {
			left = append(left, pair.Key)
		}
		require.Equal(t, []string{"d/changed", "d/persisted"}, left)
	})
}
