package runbook

import (
	"fmt"
	"math"
	"net/http"
	"testing"

	"github.com/stretchr/testify/require"
)

// waitCritical waits until kvctl doctor reports a critical problem of n through every node. It then
// requires that the node's readiness check and its metrics agree.
func (n *node) waitCritical(kind string) {
	t := n.c.t
	t.Helper()
	for _, observer := range n.c.running() {
		n.c.eventually(fmt.Sprintf("%s reports %s on %s", observer.name, kind, n.name), func() error {
			r := n.c.tryKvctl("doctor", "--endpoint", observer.addr)
			if r.code != 8 {
				return fmt.Errorf("exit code %d: %s%s", r.code, r.stdout, r.stderr)
			}
			return contains(r.stdout, fmt.Sprintf("critical %s on %s: ", kind, n.name))
		})
	}
	code, body := n.get("/readyz?scope=node")
	require.Equal(t, http.StatusServiceUnavailable, code)
	require.Contains(t, body, kind)
	require.Equal(t, 1.0, n.metric(fmt.Sprintf("cambium_problems{kind=%q", kind)))
}

// TestHealthyCluster checks that a new cluster logs no warning and reports no problem, and that its
// metrics come from a real engine.
func TestHealthyCluster(t *testing.T) {
	c := startCluster(t, options{flags: []string{"--scrub-interval", "1s"}})
	c.writeDataset(300).verify(c)
	c.kvctl("doctor", "--wait", "4m")
	reads := 0.0
	for _, n := range c.nodes {
		reads += n.metric("cambium_read_siblings_count")
		require.NotRegexp(t, "level=(WARN|ERROR)", n.log())
		code, _ := n.get("/readyz")
		require.Equal(t, http.StatusOK, code)
		for _, name := range []string{
			"ready", "metadata_reachable", "disk_free_bytes", "engine_disk_bytes", "engine_write_amplification",
			"engine_cache_capacity_bytes", "repair_age_seconds", "scrub_age_seconds",
		} {
			c.eventually(name+" is positive and finite", func() error {
				if v := n.metric("cambium_" + name); v <= 0 || math.IsInf(v, 0) {
					return fmt.Errorf("it is %v on %s", v, n.name)
				}
				return nil
			})
		}
	}
	require.GreaterOrEqual(t, reads, 300.0)
}
