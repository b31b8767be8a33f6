package clienttest

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/client"
)

// simulatedHotReadRate is the rate at which a key of a simulatedCluster gains read replicas.
const simulatedHotReadRate = 200

var hotKey = []byte("hot")

func (s *simulatedCluster) put(c *client.Client, value string, ttl time.Duration) {
	_, err := c.Put(s.t.Context(), hotKey, []byte(value), client.PutOptions{TTL: ttl, Level: client.Level{Consistency: client.Linearizable}})
	require.NoError(s.t, err)
}

func (s *simulatedCluster) get(c *client.Client, bound time.Duration) (value string, age time.Duration) {
	item, err := c.Get(s.t.Context(), hotKey, client.GetOptions{MaxStaleness: bound})
	require.NoError(s.t, err)
	data, _ := item.Value() // an absent key has the empty value
	return string(data), item.Age
}

// load reads hotKey at a rate for a while, and returns the number of nodes that then have a copy.
func (s *simulatedCluster) load(c *client.Client, perSecond int, d time.Duration) (nodes int) {
	for end := time.Now().Add(d); time.Now().Before(end); time.Sleep(time.Second / time.Duration(perSecond)) {
		s.get(c, time.Second)
	}
	for _, n := range s.nodes {
		n.service.DropOldCopies()
		nodes += n.service.ReadReplicas().Copies
	}
	return nodes
}

// TestReadReplicasFollowTheLoad heats a key up and lets it cool.
func TestReadReplicasFollowTheLoad(t *testing.T) {
	simulate(t, 7, func(t *testing.T, s *simulatedCluster) {
		c := s.open()
		s.put(s.open(), "v", 0)
		require.Zero(t, s.load(c, simulatedHotReadRate/10, 5*time.Second))
		require.GreaterOrEqual(t, s.load(c, 3*simulatedHotReadRate/2, 15*time.Second), 5)
		require.Equal(t, 7, s.load(c, 8*simulatedHotReadRate, 4*time.Second))
		require.Zero(t, s.load(c, simulatedHotReadRate/20, 20*time.Second))
	})
}

// TestStalenessDoesNotAddUp reads through a client's cache and the read replicas, while another
// client writes. That client must read its own writes.
func TestStalenessDoesNotAddUp(t *testing.T) {
	const bound = 400 * time.Millisecond
	simulate(t, 7, func(t *testing.T, s *simulatedCluster) {
		flood, writer, reader := s.open(), s.openWith(client.Options{CacheBytes: 1 << 20}), s.openWith(client.Options{CacheBytes: 1 << 20})
		s.put(writer, "", 0)
		require.GreaterOrEqual(t, s.load(flood, 2*simulatedHotReadRate, 5*time.Second), 5)
		stale := 0
		for _, want := range []string{"a", "b", "c", "d", "e", "f"} {
			s.put(writer, want, 0)
			for written := time.Now(); time.Since(written) < 2*bound; {
				got, _ := s.get(writer, time.Hour)
				require.Equal(t, want, got)
				elapsed := time.Since(written)
				got, age := s.get(reader, bound)
				require.LessOrEqual(t, age, bound)
				if got != want {
					stale++
					require.LessOrEqual(t, elapsed, age)
				}
				s.load(flood, 2*simulatedHotReadRate, 20*time.Millisecond)
			}
		}
		require.Positive(t, stale)
	})
}

// TestCachedValueExpires checks that the cache does not extend a TTL, and does not report a value
// as absent that was renewed in time.
func TestCachedValueExpires(t *testing.T) {
	simulate(t, 3, func(t *testing.T, s *simulatedCluster) {
		writer, reader := s.open(), s.openWith(client.Options{CacheBytes: 1 << 20})
		expect := func(after time.Duration, want string) {
			t.Helper()
			time.Sleep(after)
			got, _ := s.get(reader, time.Hour)
			require.Equal(t, want, got)
		}
		s.put(writer, "first", time.Second)
		expect(500*time.Millisecond, "first")
		s.put(writer, "renewed", time.Second)
		expect(0, "first")
		expect(500*time.Millisecond, "renewed")
		expect(500*time.Millisecond, "")
	})
}
