package sim

import (
	"flag"
	"fmt"
	"os"
	"runtime/debug"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/internal/testing/testenv"
)

var (
	largeNodes    = flag.Int("nodes", 0, "run TestLargeCluster in full for this number of nodes only, with the seed given by -seed")
	largeDowntime = flag.Duration("downtime", 10*time.Minute, "the longest downtime of a node with -nodes")
)

// TestLargeCluster changes the members and reaps while 1 % of the nodes are down. Only make soak
// and the flag -nodes simulate 1,000 nodes. The first two tiers have shorter downtimes, because
// those determine the simulated time.
func TestLargeCluster(t *testing.T) {
	defer debug.SetGCPercent(debug.SetGCPercent(400))
	if *largeNodes != 0 {
		runLarge(t, LargeOptions{Seed: max(1, *oneSeed), Nodes: *largeNodes, Keys: 10_000, MaxDowntime: *largeDowntime, Progress: os.Stdout})
		return
	}
	o := LargeOptions{Keys: testenv.Size(100, 1000, 10_000), MaxDowntime: time.Duration(testenv.Size(20, 30, 600)) * time.Second}
	for seed := range testenv.Size(1, 1, 1, 3) {
		o.Seed = uint64(seed) + 1
		idle := map[int]float64{}
		for o.Nodes = 10; o.Nodes <= testenv.Size(10, 100, 100, 1000); o.Nodes *= 10 {
			t.Run(fmt.Sprintf("nodes=%d,seed=%d", o.Nodes, o.Seed), func(t *testing.T) { idle[o.Nodes] = runLarge(t, o).IdleMessages })
		}
		if idle[100] > 0 && idle[1000] > 0 {
			require.LessOrEqual(t, idle[1000], 10*idle[100], "idle messages per node and second, seed %d", o.Seed)
		}
	}
}

func runLarge(t *testing.T, o LargeOptions) *LargeResult {
	r := RunLarge(o)
	t.Logf("%d nodes, %d keys, seed %d, downtimes of up to %v\n%v", o.Nodes, o.Keys, o.Seed, o.MaxDowntime, r)
	require.Empty(t, r.Violations[:min(len(r.Violations), 10)])
	require.NotZero(t, r.Deletes)
	return r
}
