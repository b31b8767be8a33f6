package service

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/api"
)

// staleGet returns a get of the key "k" from a client that treats the node as a read replica.
func staleGet(boundMillis uint32) *api.GetRequest {
	return &api.GetRequest{Key: []byte("k"), MaxStalenessMs: boundMillis, Spread: 5}
}

// forEachReadReplica runs test against a node that keeps copies. write stores a value under "k",
// and read returns the value and the age in a response.
func forEachReadReplica(
	t *testing.T, test func(t *testing.T, c *cluster, write func(value string, ttlMillis uint64), read func(*api.GetRequest) (string, int)),
) {
	forEachTransport(t, 3, Limits{}, func(t *testing.T, c *cluster, do sender) {
		write := func(value string, ttlMillis uint64) {
			q := &api.PutRequest{Key: []byte("k"), Value: []byte(value), TtlMs: ttlMillis, Level: &api.Level{Consistency: api.Consistency_ALL}}
			require.Nil(t, do(put(q)).GetFailure())
		}
		test(t, c, write, func(q *api.GetRequest) (value string, ageMillis int) {
			r := do(get(q))
			require.Nil(t, r.GetFailure())
			for _, s := range r.GetGet().GetSiblings() {
				value += string(s.Value)
			}
			return value, int(r.GetGet().GetAgeMs())
		})
	})
}

func TestReadReplica(t *testing.T) {
	forEachReadReplica(t, func(t *testing.T, c *cluster, write func(string, uint64), read func(*api.GetRequest) (string, int)) {
		expect := func(q *api.GetRequest, want string, wantAge int, why string) {
			t.Helper()
			value, age := read(q)
			require.Equal(t, []any{want, wantAge}, []any{value, age}, why)
		}
		cold := staleGet(1000)
		cold.Spread = 0
		expect(cold, "", 0, "the key is absent")
		require.Zero(t, c.server.ReadReplicas().Copies, "the key is not hot")

		expect(staleGet(1000), "", 0, "the key is absent")
		write("a", 0)
		c.advance(400 * time.Millisecond)
		expect(staleGet(1000), "", 400, "an absent key has a copy too")
		expect(staleGet(0), "a", 0, "a get without a bound uses no copy")
		for _, level := range []*api.Level{{Strict: true}, {Nodes: 3}, {Consistency: api.Consistency_ALL}} {
			q := staleGet(1000)
			q.Level = level
			expect(q, "a", 0, "each level has its own copy")
		}
		expect(staleGet(399), "a", 0, "the copy is too old")

		write("b", 2000)
		c.advance(501 * time.Millisecond)
		expect(staleGet(1000), "b", 0, "one get refreshes the copy early")
		c.advance(1498 * time.Millisecond)
		write("c", 0)
		expect(staleGet(5000), "b", 1498, "the value has not expired")
		c.advance(time.Millisecond)
		expect(staleGet(5000), "c", 0, "a value that was replaced in time neither expires nor outlives its TTL")

		other := staleGet(5000)
		other.Namespace = "plain"
		expect(other, "", 0, "each namespace has its own copy")
		other.Namespace = "always"
		expect(other, "", 0, "the key is absent")
		c.advance(time.Millisecond)
		expect(other, "", 0, "a linearizable namespace has no copies")

		c.advance(maxCopyAge)
		c.server.DropOldCopies()
		stats := c.server.ReadReplicas()
		require.Zero(t, stats.Copies+stats.Bytes)
		require.EqualValues(t, 2, stats.Hits)
	})
}

// TestFailedRefresh checks that a get uses the copy that it has failed to refresh, and that a later
// get refreshes it.
func TestFailedRefresh(t *testing.T) {
	forEachReadReplica(t, func(t *testing.T, c *cluster, write func(string, uint64), read func(*api.GetRequest) (string, int)) {
		write("a", 0)
		read(staleGet(1000))
		write("b", 0)
		c.advance(600 * time.Millisecond)
		c.set(c.unreachable, 2, 3)
		value, age := read(staleGet(1000))
		require.Equal(t, []any{"a", 600}, []any{value, age})
		c.mu.Lock()
		clear(c.unreachable)
		c.mu.Unlock()
		value, age = read(staleGet(1000))
		require.Equal(t, []any{"b", 0}, []any{value, age})
	})
}

// TestReadReplicaOfLargeValue checks that a copy waits for the memory of its response, and that a
// node keeps no copy above its limit.
func TestReadReplicaOfLargeValue(t *testing.T) {
	forEachReadReplica(t, func(t *testing.T, c *cluster, write func(string, uint64), read func(*api.GetRequest) (string, int)) {
		for size, wantAge := range map[int]int{2 * unreservedBytes: 1, readReplicaBytes / 4: 0} {
			c.advance(time.Minute)
			write(string(make([]byte, size)), 0)
			read(staleGet(1000))
			c.advance(time.Millisecond)
			value, age := read(staleGet(1000))
			require.Equal(t, []int{size, wantAge}, []int{len(value), age})
		}
	})
}

func TestInvalidStalenessBound(t *testing.T) {
	forEachTransport(t, 3, Limits{}, func(t *testing.T, _ *cluster, do sender) {
		for want, q := range map[string]*api.GetRequest{
			"must be 0 with LINEARIZABLE": {Key: []byte("k"), MaxStalenessMs: 1, Level: linearLevel},
			"must be 0 with repair":       {Key: []byte("k"), MaxStalenessMs: 1, Repair: true},
		} {
			f := do(get(q)).GetFailure()
			require.Equal(t, api.ReasonInvalidArgument, f.GetReason())
			require.Contains(t, f.GetMessage(), want)
		}
	})
}

func TestReadReplicasFor(t *testing.T) {
	for rate, want := range map[float64]uint32{0: 0, 999: 0, 1000: 2, 1999: 2, 2000: 3, 100_000: 8, 1_000_000: 11} {
		require.Equal(t, want, readReplicasFor(rate, DefaultHotReadRate), "%v gets per second", rate)
	}
}
