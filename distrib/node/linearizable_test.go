package node

import (
	"bytes"
	"context"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/client"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/vclock"
	"github.com/cambiumdb/cambium/internal/testing/testenv"
)

var (
	linearizable      = client.Level{Consistency: client.Linearizable}
	linearizableProto = &api.Level{Consistency: api.Consistency_LINEARIZABLE}
)

// TestLargeRegisters checks that a register holds values up to the largest size.
func TestLargeRegisters(t *testing.T) {
	testenv.Acceptance(t)
	if testing.Short() {
		t.Skip("under the race detector, copying values of this size exceeds the replica timeout")
	}
	c := &testCluster{adjust: func(o *Config) { o.hooks.openStore = nil }} // the real storage engine
	c.init(t, 3)
	c.awaitRegisters()
	kv := c.client()
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute) // allows for a busy machine
	defer cancel()
	for i, size := range []int{4 << 20, 7 << 20, distrib.MaxValueBytes, distrib.MaxValueBytes - 1} {
		value := bytes.Repeat([]byte{byte(size >> 20)}, size)
		began := time.Now() // the gRPC stub does not retry, so it hides no failure
		_, err := c.kv(fmt.Sprintf("n%d", 1+i%3)).Put(ctx, &api.PutRequest{Key: []byte("large"), Value: value, Level: linearizableProto})
		require.NoError(t, err, "%d bytes", size)
		t.Logf("a put of %d bytes took %v", size, time.Since(began))
		item, err := kv.Get(ctx, []byte("large"), client.GetOptions{Level: linearizable})
		require.NoError(t, err)
		require.True(t, len(item.Siblings) == 1 && bytes.Equal(value, item.Siblings[0].Value.Data), "%d bytes", size)
	}
}

// TestOversizedRegister checks that every node refuses a key whose siblings do not fit in a
// register, and that the overwrite which the error suggests repairs the key.
func TestOversizedRegister(t *testing.T) {
	testenv.Acceptance(t)
	if testing.Short() {
		t.Skip("under the race detector, reading 70 MiB of siblings exceeds the replica timeout")
	}
	c := newTestCluster(t, 3)
	c.awaitRegisters()
	overwriteOversized(t, c, []byte("quorum"), client.Level{})
	overwriteOversized(t, c, []byte("linearizable"), linearizable)
}

func overwriteOversized(t *testing.T, c *testCluster, key []byte, level client.Level) {
	ctx, kv := t.Context(), c.client()
	_, err := kv.Put(ctx, key, []byte("first"), client.PutOptions{Level: linearizable})
	require.NoError(t, err)
	var record core.Record
	for i := range uint64(7) {
		dot := vclock.Dot{Node: 9 + i, Counter: 1}
		record = append(record, distrib.Sibling{Dot: dot, Value: distrib.Value{Data: make([]byte, distrib.MaxValueBytes)}})
	}
	for _, n := range c.nodes {
		_, err := n.server.Data.Merge(key, record, core.SyncNow)
		require.NoError(t, err)
	}
	_, err = kv.PutIfAbsent(ctx, key, nil, client.SwapOptions{})
	require.ErrorIs(t, err, client.ErrTooLarge)
	for name := range c.nodes {
		_, err := c.kv(name).Get(ctx, &api.GetRequest{Key: key, Level: linearizableProto})
		require.ErrorContains(t, err, "overwrite or delete the key without a context", name)
	}
	// The proposer reads all siblings, which can exceed the replica timeout on a busy machine.
	require.EventuallyWithT(t, func(t *assert.CollectT) {
		_, err := kv.Put(ctx, key, []byte("small"), client.PutOptions{Level: level})
		assert.NoError(t, err)
	}, 2*time.Minute, time.Second)
	require.Equal(t, []string{"small"}, c.values("n2", string(key)))
	_, err = kv.Get(ctx, key, client.GetOptions{Level: linearizable})
	require.NoError(t, err)
}

// TestPutsRaceWithSwap has plain puts race with the first compare-and-swap of each key. All of
// them must succeed on a healthy cluster.
func TestPutsRaceWithSwap(t *testing.T) {
	testenv.Acceptance(t) // on a saturated machine, a reply can be slow enough to end as UNKNOWN
	c := newTestCluster(t, 3)
	c.awaitRegisters()
	ctx, kv := t.Context(), c.client()
	nodes := []api.KVClient{c.kv("n1"), c.kv("n2"), c.kv("n3")}
	for i := range 100 {
		key := fmt.Appendf(nil, "key%d", i)
		var writers sync.WaitGroup
		for w := range 16 {
			writers.Go(func() {
				for j := range 4 {
					var err error
					if i%2 == 0 {
						_, err = kv.Put(ctx, key, []byte("plain"), client.PutOptions{})
					} else { // the client would send all puts of a key to one node
						_, err = nodes[w%3].Put(ctx, &api.PutRequest{Key: key, Value: []byte("plain")})
					}
					assert.NoError(t, err)
					if w == 0 && j == i%3 {
						_, err := kv.PutIfAbsent(ctx, key, []byte("swap"), client.SwapOptions{})
						assert.NoError(t, err)
					}
				}
			})
		}
		writers.Wait()
	}
}

// TestPutAfterHybridClockRanAhead checks that a plain put replaces a linearizable value whose since
// comes from a hybrid clock. Such a clock is seconds ahead after every restart.
func TestPutAfterHybridClockRanAhead(t *testing.T) {
	t.Parallel()
	c := newTestCluster(t, 1)
	c.awaitRegisters()
	since := distrib.TimestampOf(time.Now().Add(30 * time.Second))
	_, err := c.kv("n1").Put(t.Context(), &api.PutRequest{Key: []byte("k"), Level: linearizableProto, OpId: []byte("0123456789abcdef"), Since: uint64(since)})
	require.NoError(t, err)
	c.put("n1", "k", "plain", nil)
	require.Equal(t, []string{"plain"}, c.values("n1", "k"))
}

// TestKeyStaysWritableAtOne checks that a linearizable operation does not make its key less
// available. Without a majority, a put at ONE must succeed, and must survive the others' return.
func TestKeyStaysWritableAtOne(t *testing.T) {
	t.Parallel()
	c := newTestCluster(t, 3)
	c.awaitRegisters()
	ctx, kv, one := t.Context(), c.kv("n1"), &api.Level{Consistency: api.Consistency_ONE}
	keys := []string{"read", "swapped"}
	for _, key := range keys {
		c.put("n1", key, "old", nil)
		_, err := kv.Get(ctx, &api.GetRequest{Key: []byte(key), Level: linearizableProto})
		require.NoError(t, err)
	}
	swap, err := kv.CompareAndSwap(ctx, &api.CompareAndSwapRequest{
		Key: []byte("swapped"), Value: []byte("swap"), Expect: &api.CompareAndSwapRequest_ExpectValue{ExpectValue: []byte("old")},
	})
	require.NoError(t, err)
	require.True(t, swap.Swapped)
	c.eventually("n1 has both values", func() bool { return c.holds("n1", "read", "old") && c.holds("n1", "swapped", "swap") })

	c.crash("n2")
	c.crash("n3")
	for _, key := range keys {
		_, err := kv.Put(ctx, &api.PutRequest{Key: []byte(key), Value: []byte("new"), Level: one})
		require.NoError(t, err, key)
		got, err := kv.Get(ctx, &api.GetRequest{Key: []byte(key), Level: one})
		require.NoError(t, err, key)
		require.Len(t, got.Siblings, 1, key)
		require.Equal(t, "new", string(got.Siblings[0].Value), key)
	}

	c.start("n2") // so n1 is in every majority
	for _, key := range keys {
		var got *api.GetResponse
		c.eventually("a linearizable get succeeds", func() bool {
			got, err = kv.Get(ctx, &api.GetRequest{Key: []byte(key), Level: linearizableProto})
			return err == nil
		})
		require.Len(t, got.Siblings, 1, key)
		require.Equal(t, "new", string(got.Siblings[0].Value), key)
	}
}

// TestReusedOperationID checks that the Go client reports a reused ID as FAILED, even in a call
// that is marked as a retry. After UNKNOWN, a status query would report the other write.
func TestReusedOperationID(t *testing.T) {
	t.Parallel()
	c := newTestCluster(t, 1)
	c.awaitRegisters()
	kv, err := client.Open(t.Context(), client.Options{Endpoints: []string{c.addrs["n1"]}, Timeout: longTimeout})
	require.NoError(t, err)
	defer kv.Close()
	key := []byte("k")
	o := client.PutOptions{Level: linearizable, OpID: distrib.OpID{1}, Since: distrib.TimestampOf(time.Now()), Retried: true}
	first, err := kv.Put(t.Context(), key, []byte("red"), o)
	require.NoError(t, err)

	_, err = kv.Put(t.Context(), key, []byte("blue"), o)
	require.ErrorIs(t, err, client.ErrIDReused)
	require.ErrorContains(t, err, "outcome FAILED")

	retry, err := kv.Put(t.Context(), key, []byte("red"), o)
	require.NoError(t, err)
	require.Equal(t, first.Version, retry.Version)
	require.Equal(t, []string{"red"}, c.values("n1", "k"))
}
