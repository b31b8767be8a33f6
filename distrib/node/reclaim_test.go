package node

import (
	"bytes"
	"io"
	"testing"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cambiumdb/cambium/distrib/api"
)

// stores reports whether text occurs in any key or value of a node's store. That includes its
// hints, registers and indexes.
func (c *testCluster) stores(name, text string) (found bool) {
	require.NoError(c.t, c.nodes[name].store.Scan(nil, nil, func(key, value []byte) error {
		found = found || bytes.Contains(key, []byte(text)) || bytes.Contains(value, []byte(text))
		return nil
	}))
	return found
}

// TestReclaimWhileNodeIsDown lets values expire, and drops a namespace, while a node is down.
// The others must free the space without it, and it must not bring the keys back.
func TestReclaimWhileNodeIsDown(t *testing.T) {
	t.Parallel()
	ctx, c := t.Context(), newTestCluster(t, 3)
	c.awaitRegisters()
	c.eventually("etcd has three members", c.hasThreeEtcdMembers)
	c.awaitGossip()
	admin, kv := c.cluster("n1"), c.kv("n1")
	levelOf := func(c api.Consistency) *api.Level { return &api.Level{Consistency: c} }
	put := func(r *api.PutRequest) {
		t.Helper()
		_, err := kv.Put(ctx, r)
		require.NoError(t, err)
	}
	c.createNamespace(&api.Namespace{Name: "ns"})
	put(&api.PutRequest{Namespace: "ns", Key: []byte("orphan-plain"), Level: levelOf(api.Consistency_ALL)})
	put(&api.PutRequest{Namespace: "ns", Key: []byte("orphan-lock"), Level: levelOf(api.Consistency_LINEARIZABLE)})
	c.eventually("n3 has the register", func() bool { return c.stores("n3", "orphan-lock") })
	c.crashAndDetect("n3", "n1")
	put(&api.PutRequest{Namespace: "ns", Key: []byte("orphan-hinted")})
	put(&api.PutRequest{Key: []byte("expiring-plain"), Value: []byte("short-lived"), TtlMs: 500})
	put(&api.PutRequest{Key: []byte("expiring-lock"), Value: []byte("short-lived"), TtlMs: 500, Level: levelOf(api.Consistency_LINEARIZABLE)})
	put(&api.PutRequest{Key: []byte("lives"), Value: []byte("long-lived"), TtlMs: 3_600_000})

	c.eventually("etcd has a leader", func() bool { return c.nodes["n1"].probeMetadata(ctx) == nil })
	dropped, err := admin.DropNamespace(ctx, &api.DropNamespaceRequest{Name: "ns"})
	require.NoError(t, err)
	require.Contains(t, dropped.Unconfirmed, "n3")
	_, err = admin.DropNamespace(ctx, &api.DropNamespaceRequest{Name: "ns"})
	require.Equal(t, codes.NotFound, status.Code(err))
	for name := range c.nodes {
		c.eventually(name+" drops the expired values", func() bool { return !c.stores(name, "short-lived") })
		require.True(t, c.stores(name, "expiring-plain"), "the version must stay until n3 is back")
		c.eventually(name+" deletes the dropped keys", func() bool { return !c.stores(name, "orphan-") })
	}

	c.start("n3")
	c.awaitGossip()
	c.createNamespace(&api.Namespace{Name: "ns"})
	put(&api.PutRequest{Namespace: "ns", Key: []byte("fresh")})
	for name := range c.nodes {
		for _, level := range []api.Consistency{api.Consistency_ONE, api.Consistency_QUORUM, api.Consistency_LINEARIZABLE} {
			for _, key := range []string{"orphan-plain", "orphan-lock", "orphan-hinted"} {
				r, err := c.kv(name).Get(ctx, &api.GetRequest{Namespace: "ns", Key: []byte(key), Level: levelOf(level)})
				require.NoError(t, err)
				require.Empty(t, r.Siblings, "%s at %s on %s", key, level, name)
			}
		}
		require.Equal(t, []string{"fresh"}, c.scanKeys(name, "ns"))
		require.Equal(t, []string{"long-lived"}, c.values(name, "lives"))
		require.Empty(t, c.values(name, "expiring-plain"))
	}
	for name := range c.nodes { // the linearizable reads may have left registers in the new namespace
		c.eventually(name+" has nothing of the dropped namespace", func() bool { return !c.stores(name, "namespace/ns/") })
	}
}

func (c *testCluster) scanKeys(name, namespace string) (keys []string) {
	c.t.Helper()
	stream, err := c.kv(name).Scan(c.t.Context(), &api.ScanRequest{Namespace: namespace})
	for err == nil {
		var r *api.ScanResponse
		r, err = stream.Recv()
		for _, e := range r.GetEntries() {
			keys = append(keys, string(e.Key))
		}
	}
	require.ErrorIs(c.t, err, io.EOF)
	return keys
}
