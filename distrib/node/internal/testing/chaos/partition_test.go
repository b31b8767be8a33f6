package chaos

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/client"
)

// TestBothSidesOfAPartition writes one key on both sides of a partition. After the partition heals,
// a read returns both values with concurrent clocks. A put with that read's context replaces both,
// and a put without a context overwrites that one.
func TestBothSidesOfAPartition(t *testing.T) {
	ctx, c, kv := threeNodes(t)
	key := keyWithFirstOwner(t, kv, "n3")
	all := client.GetOptions{Level: client.Level{Consistency: client.All}}

	cut := Fault{Kind: Partition, Node: 2}
	require.NoError(t, c.apply(ctx, cut))
	// Stored by n1 and n2.
	red, err := api.NewKVClient(c.nodes[0].conn).Put(ctx, &api.PutRequest{Key: key, Value: []byte("red"), Level: &api.Level{Strict: true}})
	require.NoError(t, err)
	require.Equal(t, uint32(1), red.Siblings)
	blue, err := kv.Put(ctx, key, []byte("blue"), client.PutOptions{Level: client.Level{Consistency: client.One}})
	require.NoError(t, err)
	require.Equal(t, []client.Ack{{Node: "n3"}}, blue.Acknowledged)
	require.Equal(t, 1, blue.Siblings)
	require.NoError(t, c.heal(ctx, cut))

	var both *client.Item
	require.Eventually(t, func() bool {
		both, err = kv.Get(ctx, key, all)
		return err == nil && len(both.Siblings) == 2
	}, 2*time.Minute, 100*time.Millisecond)
	var values []string
	for i, s := range both.Siblings {
		values = append(values, string(s.Value.Data))
		require.NotZero(t, s.Dot.Node)
		require.False(t, s.Past.Contains(both.Siblings[1-i].Dot), "the two writes should be concurrent")
	}
	require.ElementsMatch(t, []string{"red", "blue"}, values)
	_, err = both.Value()
	require.ErrorIs(t, err, client.ErrSiblings)

	merged, err := kv.Put(ctx, key, []byte("violet"), client.PutOptions{Level: all.Level, Context: both.Context})
	require.NoError(t, err)
	require.Equal(t, 1, merged.Siblings)
	one, err := kv.Get(ctx, key, all)
	require.NoError(t, err)
	value, err := one.Value()
	require.NoError(t, err)
	require.Equal(t, "violet", string(value))

	blind, err := kv.Put(ctx, key, []byte("green"), client.PutOptions{Level: all.Level})
	require.NoError(t, err)
	require.Equal(t, 1, blind.Siblings, "a put without a context should overwrite")
}

// threeNodes starts a cluster and a client, which are closed when the test ends.
func threeNodes(t *testing.T) (context.Context, *cluster, *client.Client) {
	o := options(t, 3, 1, 1)
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
	t.Cleanup(cancel)
	c, err := startCluster(ctx, &o)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, c.close()) })
	kv, err := client.Open(ctx, client.Options{Endpoints: c.addresses()})
	require.NoError(t, err)
	t.Cleanup(func() { kv.Close() })
	return ctx, c, kv
}

// keyWithFirstOwner returns a key whose preference list starts with node.
func keyWithFirstOwner(t *testing.T, kv *client.Client, node string) []byte {
	for i := range 1000 {
		key := fmt.Appendf(nil, "color:%d", i)
		if owners, _ := kv.Where(key); owners[0] == node {
			return key
		}
	}
	t.Fatalf("found no key whose first owner is %s", node)
	return nil
}
