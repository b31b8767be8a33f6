package node

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/status"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/client"
)

// TestWrongClock sets one clock of three far ahead and far behind. That node must stop
// coordinating, keep serving as a replica, harm no value, and recover once corrected.
func TestWrongClock(t *testing.T) {
	t.Parallel()
	const year = 365 * 24 * time.Hour
	c := newTestCluster(t, 3)
	c.awaitRegisters()
	ctx, wrong := t.Context(), c.nodes["n3"]
	c.eventually("all clocks are measured", func() bool {
		return len(c.nodes["n1"].server.Time.Offsets())+len(c.nodes["n2"].server.Time.Offsets())+len(wrong.server.Time.Offsets()) == 6
	})
	kv, err := client.Open(ctx, client.Options{Endpoints: []string{wrong.Addr()}, Timeout: time.Minute})
	require.NoError(t, err)
	defer kv.Close()
	lock := []byte("k")
	for owners, _ := kv.Where(lock); owners[0] != "n3"; owners, _ = kv.Where(lock) {
		lock = append(lock, 'k') // find a key for which n3 is the proposer
	}
	acquire := func(node string) bool {
		r, err := c.kv(node).CompareAndSwap(ctx, &api.CompareAndSwapRequest{
			Key: lock, Value: []byte(node), TtlMs: 3_600_000, Expect: &api.CompareAndSwapRequest_ExpectAbsent{ExpectAbsent: true},
		})
		require.NoError(t, err)
		return r.Swapped
	}
	require.True(t, acquire("n3"))

	all := client.Level{Consistency: client.All}
	for _, offset := range []time.Duration{year, -2 * time.Hour} {
		wrong.faults.SetClockOffset(offset)
		require.ErrorContains(t, wrong.Ready(), "clock is wrong")
		_, err := c.kv("n3").Put(ctx, &api.PutRequest{Key: []byte("plain")})
		require.Error(t, err)
		f := status.Convert(err).Details()[0].(*api.Failure)
		require.Equal(t, api.ReasonClockSkew, f.Reason)
		require.Equal(t, api.Failure_FAILED, f.Outcome)

		require.False(t, acquire("n1"))
		item, err := kv.Get(ctx, lock, client.GetOptions{Level: client.Level{Consistency: client.Linearizable}})
		require.NoError(t, err)
		require.True(t, item.Found())
		_, err = kv.Put(ctx, []byte("session"), []byte("v"), client.PutOptions{Level: all, TTL: time.Hour})
		require.NoError(t, err)
		item, err = kv.Get(ctx, []byte("session"), client.GetOptions{Level: all})
		require.NoError(t, err)
		require.True(t, item.Found())
	}
	c.eventually("n1 reports the wrong clock", func() bool {
		r, err := clusterServer{Node: c.nodes["n1"]}.Status(ctx, nil)
		return err == nil && r.Members[2].Clock.GetSkewed() && r.Members[2].Clock.OffsetUs < -time.Hour.Microseconds()
	})
	require.NoError(t, c.nodes["n1"].Ready())

	wrong.faults.SetClockOffset(0)
	require.NoError(t, wrong.Ready())
	require.False(t, acquire("n3"))
	for name, n := range c.nodes {
		require.Less(t, n.server.Clock.Tick().Millis(), time.Now().Add(year/2).UnixMilli(), name)
	}
}
