package clienttest

import (
	"math/rand/v2"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/client"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/vclock"
)

// TestOnlyWriterWithPauses delays some of a client's requests for longer than its hedge delay. They
// reach the production write path after many later writes, and must not add a version.
func TestOnlyWriterWithPauses(t *testing.T) {
	const puts = 200
	for seed, consistency := range []client.Consistency{client.Quorum, client.One} {
		simulate(t, 3, func(t *testing.T, s *simulatedCluster) {
			var mu sync.Mutex // guards the variables below
			random := rand.New(rand.NewPCG(uint64(seed), 0))
			dots, stores := map[string]map[vclock.Dot]bool{}, map[[2]any]bool{}
			s.beforeSend = func() {
				mu.Lock()
				pause := time.Duration(random.IntN(400)) * time.Millisecond
				paused := random.IntN(20) == 0
				mu.Unlock()
				if paused {
					time.Sleep(pause)
				}
			}
			s.onMerge = func(coordinator uint64, r core.Record) {
				mu.Lock()
				defer mu.Unlock()
				value := string(r[0].Value.Data)
				if dots[value] == nil {
					dots[value] = map[vclock.Dot]bool{}
				}
				dots[value][r[0].Dot], stores[[2]any{coordinator, value}] = true, true
			}
			c, key := s.open(), []byte("k")
			for i := range puts {
				_, err := c.Put(t.Context(), key, []byte(strconv.Itoa(i)), client.PutOptions{Level: client.Level{Consistency: consistency}})
				require.NoError(t, err)
			}
			time.Sleep(10 * time.Second) // for the delayed requests
			for _, n := range s.nodes {
				record, err := n.handler.Data.Read(key)
				require.NoError(t, err)
				require.Len(t, record, 1)
				require.Equal(t, strconv.Itoa(puts-1), string(record[0].Value.Data))
			}
			mu.Lock()
			defer mu.Unlock()
			require.Greater(t, len(stores), puts, "no store was hedged")
			for value, set := range dots {
				require.Len(t, set, 1, "the dots of value %s", value)
			}
		})
	}
}
