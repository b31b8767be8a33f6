package quorum

import (
	"cmp"
	"math"
	"slices"
	"strconv"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
	"github.com/cambiumdb/cambium/distrib/internal/model/vclock"
)

// TestScanFilter scans for a few keys among so many others that the replicas end their replies
// early. The replicas hold different keys, so their replies end at different tokens.
func TestScanFilter(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newClusterOf(t, 1, 2)
		var err error
		c.ring, err = ring.New(ring.Options{VNodes: ring.MinVNodes}, []ring.Node{{ID: 1, Name: "n1"}, {ID: 2, Name: "n2"}})
		require.NoError(t, err)
		record := core.Record{{Dot: vclock.Dot{Actor: vclock.Actor{Node: 1, ActorEpoch: 1}, Counter: 1}, Value: value("v")}}
		var want []string
		// A request covers one segment of the ring, so all keys must be in the same one.
		segment := slices.MaxFunc(c.ring.Segments(), func(a, b ring.Segment) int { return cmp.Compare(a.Last.Hi-a.First.Hi, b.Last.Hi-b.First.Hi) })
		for i, stored := 0, 0; stored < 6000; i++ {
			key, node := "other "+strconv.Itoa(i), uint64(1)
			if i%10 == 0 {
				key, node = "wanted "+strconv.Itoa(i), 1+uint64(i/10%2)
			}
			if token := ring.TokenOf([]byte(key)).Hi; token <= segment.First.Hi || token >= segment.Last.Hi {
				continue
			}
			stored++
			if i%10 == 0 {
				want = append(want, key)
			}
			_, err := c.nodes[node].Data.Merge([]byte(key), record, core.SyncLater)
			require.NoError(t, err)
		}
		filter := core.KeyFilter{Prefix: "wanted"}
		page, err := c.nodes[1].Data.Keys(&core.KeysRequest{Last: math.MaxUint64, Limit: 1000, Filter: filter})
		require.NoError(t, err)
		require.NotNil(t, page.End)
		require.Less(t, len(page.Entries), 1000)
		for _, k := range page.Entries {
			require.True(t, filter.Match(k.Key), "the replica must not send %q", k.Key)
		}
		co := c.coordinator(1)
		require.ElementsMatch(t, want, scanned(t, co, ScanOptions{R: 2, Filter: filter, PageKeys: 1000}))
		require.Empty(t, scanned(t, co, ScanOptions{R: 2, Filter: core.KeyFilter{Prefix: "none"}}))
		co.Wait()
	})
}
