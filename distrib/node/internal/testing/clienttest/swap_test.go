package clienttest

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/client"
)

func TestSwapExpectsEmptyValue(t *testing.T) {
	simulate(t, 1, func(t *testing.T, s *simulatedCluster) {
		c, ctx := s.openWith(client.Options{CacheBytes: 1 << 20}), t.Context()
		var items []*client.Item
		add := func(item *client.Item, err error) {
			require.NoError(t, err)
			items = append(items, item)
		}
		created, err := c.PutIfAbsent(ctx, keyA, nil, client.SwapOptions{})
		require.NoError(t, err)
		add(created.Current, nil)
		for range 2 { // the second get uses the cache
			add(c.Get(ctx, keyA, client.GetOptions{MaxStaleness: time.Hour}))
		}
		for item, err := range c.All(ctx, client.ScanOptions{}) {
			add(item, err)
		}
		for _, item := range items {
			value, err := item.Value()
			require.NoError(t, err)
			union, err := item.Resolve(distrib.SetUnion)
			require.NoError(t, err)
			custom, err := item.Resolve(func([]distrib.Sibling) distrib.Value { return distrib.Value{} })
			require.NoError(t, err)
			for _, old := range [][]byte{value, union, custom, item.Siblings[0].Value.Data, distrib.SetUnion(item.Siblings).Data} {
				swap, err := c.CompareAndSwap(ctx, keyA, client.Expected{Value: old}, nil, client.SwapOptions{})
				require.NoError(t, err)
				require.True(t, swap.Swapped)
				swap, err = c.CompareAndSwap(ctx, keyB, client.Expected{Value: old}, nil, client.SwapOptions{})
				require.NoError(t, err)
				require.False(t, swap.Swapped, "an absent key has no empty value")
			}
		}
	})
}
