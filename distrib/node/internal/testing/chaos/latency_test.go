package chaos

import (
	"context"
	"fmt"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/client"
	"github.com/cambiumdb/cambium/internal/testing/testenv"
)

// TestLinearizableLatency reports the slowest increment of a counter on three real nodes: with 64
// contending clients, and with one client while the key's first owner fails. It requires every
// increment to succeed exactly once, but sets no bound on time.
func TestLinearizableLatency(t *testing.T) {
	testenv.Acceptance(t)
	ctx, c, kv := threeNodes(t)
	key := keyWithFirstOwner(t, kv, "n3")
	total := 0
	measure := func(name string, clients int, d time.Duration, increment func(client int) error) {
		var all sync.WaitGroup
		var mu sync.Mutex // guards count and longest
		count, longest, stopAt := 0, time.Duration(0), time.Now().Add(d)
		for i := range clients {
			all.Go(func() {
				for began := time.Now(); began.Before(stopAt) && assert.NoError(t, increment(i), name); began = time.Now() {
					mu.Lock()
					count, longest = count+1, max(longest, time.Since(began))
					mu.Unlock()
				}
			})
		}
		all.Wait()
		total += count
		t.Logf("%-36s %6d increments in %s, the slowest in %s", name, count, d, longest.Round(time.Millisecond))
	}
	update := func(size int) func(int) error {
		return func(int) error {
			_, err := kv.Update(ctx, key, func(siblings []distrib.Sibling) ([]byte, error) {
				if len(siblings) == 0 {
					return incremented(nil, size), nil
				}
				return incremented(siblings[0].Value.Data, size), nil
			}, client.UpdateOptions{Level: linearizable})
			return err
		}
	}
	measure("64 contending Updates", 64, 10*time.Second, update(0))
	measure("64 loops of get and compare-and-swap", 64, 10*time.Second, func(i int) error {
		return incrementOverGRPC(ctx, api.NewKVClient(c.nodes[i%len(c.nodes)].conn), key)
	})
	for _, kind := range []Kind{Pause, Partition, DropInbound, DropOutbound} {
		fault, applied := Fault{Kind: kind, Node: 2}, make(chan error)
		time.AfterFunc(500*time.Millisecond, func() { applied <- c.apply(ctx, fault) })
		measure("failover, 8 KiB: "+kind.String(), 1, 4*time.Second, update(8<<10))
		require.NoError(t, <-applied)
		require.NoError(t, c.heal(ctx, fault))
		measure("  after healing", 1, 4*time.Second, update(8<<10))
	}
	item, err := kv.Get(ctx, key, client.GetOptions{Level: linearizable})
	require.NoError(t, err)
	require.Equal(t, strconv.Itoa(total), strings.TrimSpace(string(item.Siblings[0].Value.Data)))
}

// incremented returns the successor of a decimal value, padded to size bytes.
func incremented(value []byte, size int) []byte {
	n, _ := strconv.Atoi(strings.TrimSpace(string(value)))
	return fmt.Appendf(nil, "%-*d", size, n+1)
}

// incrementOverGRPC increments an existing key as the simplest client in any language would.
func incrementOverGRPC(ctx context.Context, kv api.KVClient, key []byte) error {
	for {
		got, err := kv.Get(ctx, &api.GetRequest{Key: key, Level: &api.Level{Consistency: api.Consistency_LINEARIZABLE}})
		if err != nil {
			return err
		}
		swap, err := kv.CompareAndSwap(ctx, &api.CompareAndSwapRequest{
			Key: key, Value: incremented(got.Siblings[0].Value, 0), Expect: &api.CompareAndSwapRequest_ExpectContext{ExpectContext: got.Context},
		})
		if err != nil || swap.Swapped {
			return err
		}
	}
}
