package clienttest

import (
	"bytes"
	"context"
	"fmt"
	"net"
	"testing"
	"time"

	"github.com/kvtools/valkeyrie/store"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/client"
	"github.com/cambiumdb/cambium/distrib/internal/base/testhooks"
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

// TestDeleteTreeKeepsPersistedKey renews a key before the first delete, and removes its TTL before
// the second.
func TestDeleteTreeKeepsPersistedKey(t *testing.T) {
	simulate(t, 1, func(t *testing.T, s *simulatedCluster) {
		ctx, o := s.openArgs(t.Context(), client.Options{Namespace: orderedNamespace})
		writer := s.openWith(o)
		ttls := []time.Duration{time.Minute, time.Minute, 0}
		write := func() {
			_, err := writer.Put(ctx, []byte("d/key"), []byte("v"), client.PutOptions{Level: linearLevel, TTL: ttls[0]})
			assert.NoError(t, err)
			ttls = ttls[1:]
		}
		write()
		dial := func(ctx context.Context, addr string) (net.Conn, error) {
			conn, err := s.dial(ctx, addr)
			return keyObserver{conn, "d/key", write}, err
		}
		kv, err := valkeyriestore.Open(testhooks.With(ctx, testhooks.Hooks{Dial: dial}), o)
		require.NoError(t, err)
		defer kv.Close()
		require.NoError(t, kv.DeleteTree(ctx, "d"))
		require.Empty(t, ttls)
		pairs, err := kv.List(ctx, "d", nil)
		require.NoError(t, err)
		require.Len(t, pairs, 1)
	})
}

// keyObserver calls before whenever a client is about to send key.
type keyObserver struct {
	net.Conn
	key    string
	before func()
}

func (c keyObserver) Write(b []byte) (int, error) {
	if bytes.Contains(b, []byte(c.key)) {
		c.before()
	}
	return c.Conn.Write(b)
}
