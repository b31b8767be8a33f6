package peerstats

import (
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
)

// TestQuantile checks that the estimate follows the distribution when it changes.
func TestQuantile(t *testing.T) {
	for _, p := range []float64{0.95, 0.99} {
		rng := rand.New(rand.NewPCG(1, 1))
		var q quantile
		require.Equal(t, InitialEstimate, q.get())
		for _, mean := range []time.Duration{time.Millisecond, 50 * time.Millisecond, 3 * time.Millisecond} {
			var all []time.Duration
			for range 20_000 {
				d := time.Duration(rng.ExpFloat64() * float64(mean))
				all = append(all, d)
				q.add(d, p)
			}
			slices.Sort(all)
			want := all[int(p*float64(len(all)))]
			require.InEpsilon(t, want, q.get(), 0.35, "p%g of samples with mean %s", 100*p, mean)
		}
	}
}

func TestSlowThreshold(t *testing.T) {
	for want, of := range map[time.Duration]struct {
		usual time.Duration
		bytes int
	}{
		20 * time.Millisecond:  {time.Millisecond, 0},
		40 * time.Millisecond:  {10 * time.Millisecond, 0},
		140 * time.Millisecond: {10 * time.Millisecond, 5_000_000},
		2 * time.Second:        {time.Second, 0},
	} {
		require.Equal(t, want, SlowThreshold(of.usual, of.bytes, 2*time.Second))
	}
}

// TestSortForReads checks that peers are ordered by ID from the local node on, and that a much
// slower peer comes last until it recovers.
func TestSortForReads(t *testing.T) {
	var table Table
	first := func() map[uint64]int { // counts how often each peer comes first
		asked := map[uint64]int{}
		for range 10 * reverseEvery {
			owners := []ring.Replica{{Node: 9}, {Node: 2}, {Node: 5}}
			table.SortForReads(5, owners)
			require.Equal(t, uint64(5), owners[0].Node)
			asked[owners[1].Node]++
		}
		return asked
	}
	recordReads := func(node uint64, took time.Duration) {
		for range 2 * minReadSamples {
			table.Get(node).RecordUnansweredRead(took)
		}
	}
	const most = 10 * (reverseEvery - 1)
	require.Equal(t, map[uint64]int{9: most, 2: 10}, first(), "no samples yet")
	recordReads(9, 9*time.Millisecond)
	require.Equal(t, map[uint64]int{9: most, 2: 10}, first(), "node 9 is below the latency floor")
	recordReads(9, 40*time.Millisecond)
	require.Equal(t, map[uint64]int{2: most, 9: 10}, first(), "node 9 is slow and node 2 has no samples")
	recordReads(2, 30*time.Millisecond)
	require.Equal(t, map[uint64]int{9: most, 2: 10}, first(), "both peers are slow")
	recordReads(2, time.Millisecond)
	require.Equal(t, map[uint64]int{2: most, 9: 10}, first())
	recordReads(9, time.Millisecond)
	require.Equal(t, map[uint64]int{9: most, 2: 10}, first())
}
