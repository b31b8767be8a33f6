package node

import (
	"context"
	"fmt"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/node/internal/local/damage"
	"github.com/cambiumdb/cambium/internal/testing/testenv"
)

// tableBytesAfterPuts writes keys with values of 1,000 bytes on three nodes, each key twice. It
// returns the size of the tables after a compaction.
func tableBytesAfterPuts(t *testing.T, level api.Consistency) (total int64) {
	const keys, writers = 1600, 16
	c := &testCluster{adjust: func(o *Config) {
		o.hooks.openStore = nil // the real storage engine
		o.hooks.replicaTimeout = time.Minute
	}}
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute) // replaces the default timeout of a request
	defer cancel()
	c.init(t, 3)
	c.awaitRegisters()
	for _, n := range c.nodes { // the index counts towards the size
		c.eventually("the index of versions is complete", func() bool { return len(n.server.Data.Versions.Unindexed()) == 0 })
	}
	kv := c.kv("n1")
	var g errgroup.Group
	for writer := range writers {
		g.Go(func() error {
			random, value := rand.NewChaCha8([32]byte{byte(writer)}), make([]byte, 1000)
			for i := writer; i < 2*keys; i += writers {
				_, _ = random.Read(value) // never fails
				key := fmt.Append(nil, "key", i%keys)
				if _, err := kv.Put(ctx, &api.PutRequest{Key: key, Value: value, Level: &api.Level{Consistency: level}}); err != nil {
					return err
				}
			}
			return nil
		})
	}
	require.NoError(t, g.Wait())
	for _, n := range c.nodes {
		n.server.Linear.Wait()
	}
	for _, n := range c.nodes {
		s := n.server.Store().(*damage.Guard).Unguarded().(*engineStore)
		require.NoError(t, s.compact(t.Context()))
		metrics, _ := s.Stats()
		for _, l := range metrics.Levels {
			total += l.Bytes
		}
	}
	return total
}

func TestLinearizableKeysTakeLittleMoreDisk(t *testing.T) {
	testenv.Slow(t)
	eventual, linearizable := tableBytesAfterPuts(t, api.Consistency_QUORUM), tableBytesAfterPuts(t, api.Consistency_LINEARIZABLE)
	t.Logf("eventual keys take %d bytes, linearizable ones %d", eventual, linearizable)
	require.Greater(t, eventual, int64(3*1600*1000))
	require.LessOrEqual(t, float64(linearizable), 1.2*float64(eventual))
}
