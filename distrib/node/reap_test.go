package node

import (
	"crypto/sha256"
	"math"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
)

// TestReaping deletes one key and lets another expire while a node is down. Once the node returns,
// all nodes must remove both keys, an expired lock, and a register whose value had a plain delete.
// A removed key must be writable again, but not with an old ticket. The version of the lock must
// keep growing.
func TestReaping(t *testing.T) {
	t.Parallel()
	c := &testCluster{adjust: func(o *Config) { o.hooks.reapAfter = 500 * time.Millisecond }}
	c.init(t, 3)
	c.put("n1", "lives", "1", nil)
	before := c.put("n1", "deleted", "1", nil)
	c.eventually("n3 has the key", func() bool { return c.holds("n3", "deleted", "1") })
	c.crash("n3")
	_, err := c.kv("n1").Delete(t.Context(), &api.DeleteRequest{Key: []byte("deleted"), Context: before.Context})
	require.NoError(t, err)
	_, err = c.kv("n1").Put(t.Context(), &api.PutRequest{Key: []byte("expires"), Value: []byte("1"), TtlMs: 1})
	require.NoError(t, err)
	level := &api.Level{Consistency: api.Consistency_LINEARIZABLE}
	lock := func(ttlMillis uint64) uint64 {
		r, err := c.kv("n1").Put(t.Context(), &api.PutRequest{Key: []byte("lock"), Level: level, TtlMs: ttlMillis})
		require.NoError(t, err)
		return r.Version
	}
	first := lock(1)
	_, err = c.kv("n1").Put(t.Context(), &api.PutRequest{Key: []byte("mixed"), Level: level})
	require.NoError(t, err)
	digest := sha256.Sum256(nil)
	reserved, err := c.kv("n1").Reserve(t.Context(), &api.ReserveRequest{Key: []byte("mixed"), ValueSha256: digest[:]})
	require.NoError(t, err)
	retry := &api.PutRequest{Key: []byte("mixed"), Ticket: reserved.Ticket}
	_, err = c.kv("n1").Put(t.Context(), retry)
	require.NoError(t, err)
	_, err = c.kv("n1").Delete(t.Context(), &api.DeleteRequest{Key: []byte("mixed")})
	require.NoError(t, err)
	c.start("n3")
	c.eventually("every node has only the live key", func() bool {
		for _, n := range c.nodes {
			if page, err := n.server.Data.Keys(&core.KeysRequest{Last: math.MaxUint64, Limit: 9}); err != nil || len(page.Entries) != 1 {
				return false
			}
			registers := &core.KeysRequest{Last: math.MaxUint64, Limit: 9, Content: core.ListRegisters}
			if page, err := n.server.Data.Keys(registers); err != nil || len(page.Entries) > 0 {
				return false
			}
		}
		return true
	})
	require.Equal(t, []string{"1"}, c.values("n3", "lives"))
	_, err = c.kv("n3").Put(t.Context(), retry)
	require.Equal(t, api.ReasonTicketExpired, api.FailureOf(err).GetReason())
	require.Empty(t, c.values("n2", "mixed"))
	absent, err := c.kv("n2").Get(t.Context(), &api.GetRequest{Key: []byte("lock"), Level: level})
	require.NoError(t, err)
	require.Positive(t, first)
	require.GreaterOrEqual(t, absent.Version, first)
	require.Greater(t, lock(0), absent.Version)
	c.put("n1", "deleted", "2", nil)
	require.Equal(t, []string{"2"}, c.values("n3", "deleted"))
}
