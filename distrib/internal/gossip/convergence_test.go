package gossip

import (
	"math"
	"math/rand/v2"
	"testing"

	"github.com/stretchr/testify/require"
)

// TestConvergence counts the rounds that an update needs to reach all nodes. It models the protocol
// and does not run memberlist. In each round, every informed node sends the update to two random
// nodes, until it reaches memberlist's retransmit limit of 4 * ceil(log10(n+1)) messages.
func TestConvergence(t *testing.T) {
	const seeds = 50
	for _, n := range []int{10, 100, 1000} {
		worst, sum := 0, 0
		for seed := range uint64(seeds) {
			rounds := spread(n, rand.New(rand.NewPCG(seed, uint64(n))))
			worst, sum = max(worst, rounds), sum+rounds
		}
		log2 := math.Log2(float64(n))
		t.Logf("%4d nodes: %.1f rounds on average, at most %d over %d seeds; log2 N is %.1f", n, float64(sum)/seeds, worst, seeds, log2)
		require.LessOrEqual(t, float64(worst), 2*log2+3)
		require.GreaterOrEqual(t, float64(sum)/seeds, log2/math.Log2(3), "a round can at most triple the number of informed nodes")
	}
}

func spread(n int, rng *rand.Rand) (rounds int) {
	limit := 4 * int(math.Ceil(math.Log10(float64(n+1)))) // in messages; a node sends two per round
	sent := make([]int, n)
	informed := make([]bool, n)
	informed[0] = true
	for known := 1; known < n; rounds++ {
		var recipients []int
		for node := range n {
			if !informed[node] || sent[node] >= limit {
				continue
			}
			first := rng.IntN(n - 1)
			for _, to := range []int{first, (first + 1 + rng.IntN(n-2)) % (n - 1)} {
				if to >= node {
					to++ // skip the sender
				}
				recipients = append(recipients, to)
			}
			sent[node] += 2
		}
		if len(recipients) == 0 {
			return math.MaxInt // the update died out
		}
		for _, to := range recipients {
			if !informed[to] {
				informed[to] = true
				known++
			}
		}
	}
	return rounds
}
