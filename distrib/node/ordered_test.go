package node

import (
	"fmt"
	"maps"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/client"
)

// orderedClient returns a client of the ordered namespace "o", which it creates if necessary.
func (c *testCluster) orderedClient() *client.Client {
	c.createNamespace(&api.Namespace{Name: "o", Ordered: true})
	for name, n := range c.nodes {
		c.eventually(name+" knows the namespace", func() bool { return len(n.view().Topology.Namespaces) > 0 })
	}
	kv, err := client.Open(c.t.Context(), client.Options{Endpoints: slices.Collect(maps.Values(c.addrs)), Namespace: "o", Timeout: time.Minute})
	require.NoError(c.t, err)
	c.t.Cleanup(kv.Close)
	return kv
}

// putAll writes each key at ALL, with the key as its value.
func putAll(t *testing.T, kv *client.Client, keys ...string) {
	for _, key := range keys {
		_, err := kv.Put(t.Context(), []byte(key), []byte(key), client.PutOptions{Level: client.Level{Consistency: client.All}})
		require.NoError(t, err)
	}
}

func listKeys(t *testing.T, kv *client.Client, o client.ScanOptions) (keys []string) {
	for item, err := range kv.All(t.Context(), o) {
		require.NoError(t, err)
		keys = append(keys, string(item.Key))
	}
	return keys
}

func TestOrderedScan(t *testing.T) {
	t.Parallel()
	c := newTestCluster(t, 3)
	c.awaitRegisters()
	kv := c.orderedClient()
	var keys []string
	for i := range 600 {
		keys = append(keys, fmt.Sprint("p/", i))
	}
	slices.Sort(keys)
	putAll(t, kv, append([]string{"p", "p0/x", "q/1"}, keys...)...)

	// The replica that is down keeps values whose tombstones fill several pages.
	c.stop("n3")
	for _, key := range keys[5:400] {
		_, err := kv.Delete(t.Context(), []byte(key), client.DeleteOptions{})
		require.NoError(t, err)
	}
	keys = slices.Delete(keys, 5, 400)
	c.start("n3")
	c.awaitGossip()

	prefix, reversed := []byte("p/"), slices.Clone(keys)
	slices.Reverse(reversed)
	require.Equal(t, keys, listKeys(t, kv, client.ScanOptions{Prefix: prefix}))
	require.Equal(t, keys[:10], listKeys(t, kv, client.ScanOptions{Prefix: prefix, Limit: 10}))
	require.Equal(t, reversed, listKeys(t, kv, client.ScanOptions{Prefix: prefix, Reverse: true}))
	require.Equal(t, keys[3:8], listKeys(t, kv, client.ScanOptions{Start: []byte(keys[3]), End: []byte(keys[8])}))
	require.Equal(t, reversed[8:10], listKeys(t, kv, client.ScanOptions{Prefix: prefix, Reverse: true, After: []byte(reversed[7]), Limit: 2}))
	require.Len(t, listKeys(t, kv, client.ScanOptions{}), len(keys)+3)
	for _, o := range []client.ScanOptions{{Prefix: prefix, After: []byte("q/1")}, {Prefix: prefix, End: []byte("q/1")}, {Reverse: true}} {
		require.ErrorIs(t, kv.Scan(t.Context(), o, nil), client.ErrInvalid)
	}
	_, err := kv.SplitCounter([]byte("p/c")).Value(t.Context())
	require.ErrorContains(t, err, "ordered namespace")
}
