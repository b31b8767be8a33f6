package node

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"

	"github.com/cambiumdb/cambium/distrib/client"
	"github.com/cambiumdb/cambium/internal/freeport"
	"github.com/cambiumdb/cambium/internal/testenv"
)

// TestHotKeyShare compares the busiest node's share of a hot key's reads with and without read
// replicas, on seven nodes. Run it with -v to see the figures.
func TestHotKeyShare(t *testing.T) {
	testenv.Acceptance(t)
	var off, on float64
	t.Run("off", func(t *testing.T) { off = busiestShare(t, false) })
	t.Run("on", func(t *testing.T) { on = busiestShare(t, true) })
	t.Logf("the busiest node's share is %.3f with read replicas and %.3f without: a ratio of %.2f", on, off, on/off)
	require.LessOrEqual(t, on, 0.75*off)
	require.LessOrEqual(t, on, 0.75/3, "a third is the lowest possible share with three replicas")
}

// busiestShare floods a key and returns the busiest node's share of the reads that the nodes serve,
// as coordinators or as replicas.
func busiestShare(t *testing.T, readReplicas bool) float64 {
	const nodes, clients, getsPerClient = 7, 12, 1000
	c := newTestCluster(t, 0)
	addrs, err := freeport.Find(c.host, nodes)
	require.NoError(t, err)
	started := make([]*Node, nodes)
	var starts errgroup.Group
	for i := range started {
		o := c.config(fmt.Sprintf("n%d", i+1))
		o.Listen, o.Join, o.BootstrapExpect, o.Logger, o.DisableReadReplicas = addrs[i], addrs, nodes, nil, !readReplicas
		o.hooks.hotReadRate = 200 // a busy machine may not reach the default
		starts.Go(func() (err error) {
			started[i], err = c.tryStart(o)
			return err
		})
	}
	err = starts.Wait()
	for _, n := range started {
		if n != nil {
			c.nodes[n.cfg.Name] = n
		}
	}
	require.NoError(t, err)
	c.awaitGossip()
	c.put("n1", "hot", "v", nil)

	var all []*client.Client
	for range clients {
		kv, err := client.Open(t.Context(), client.Options{Endpoints: addrs, Timeout: longTimeout})
		require.NoError(t, err)
		defer kv.Close()
		all = append(all, kv)
	}
	flood := func(gets int) {
		var g errgroup.Group
		for _, kv := range all {
			for range 4 {
				g.Go(func() error {
					for range gets / 4 {
						if _, err := kv.Get(t.Context(), []byte("hot"), client.GetOptions{MaxStaleness: time.Second}); err != nil {
							return err
						}
					}
					return nil
				})
			}
		}
		require.NoError(t, g.Wait())
	}
	for end := time.Now().Add(2 * time.Minute); readReplicas && nodesWithCopies(started) < 5; {
		require.True(t, time.Now().Before(end), "the key gains read replicas")
		flood(100)
	}

	before := readsServed(t, started)
	flood(getsPerClient)
	reads, total := readsServed(t, started), 0.0
	for i := range reads {
		reads[i] -= before[i]
		total += reads[i]
	}
	t.Logf("%d gets caused %v reads on the nodes", clients*getsPerClient, reads)
	require.GreaterOrEqual(t, total, float64(clients*getsPerClient))
	if !readReplicas {
		require.Zero(t, nodesWithCopies(started))
	}
	c.eventually("the key loses its read replicas", func() bool { return nodesWithCopies(started) == 0 })
	return slices.Max(reads) / total
}

func nodesWithCopies(nodes []*Node) (n int) {
	for _, node := range nodes {
		n += node.server.Service.ReadReplicas().Copies
	}
	return n
}

// readsServed returns the number of client operations and replica reads in each node's metrics.
func readsServed(t *testing.T, nodes []*Node) []float64 {
	reads := make([]float64, len(nodes))
	for i, n := range nodes {
		families, err := n.registry.Gather()
		require.NoError(t, err)
		for _, f := range families {
			for _, m := range f.GetMetric() {
				switch f.GetName() {
				case "cambium_operation_duration_seconds":
					reads[i] += float64(m.GetHistogram().GetSampleCount())
				case "cambium_replica_reads_total":
					reads[i] += m.GetCounter().GetValue()
				}
			}
		}
	}
	return reads
}
