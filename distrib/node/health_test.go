package node

import (
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/health"
	"github.com/cambiumdb/cambium/engine"
)

func TestStorageProblems(t *testing.T) {
	const gib = 1 << 30
	now := time.Now()
	failed := func(ago time.Duration, err error) *writeFailure {
		return &writeFailure{now.Add(-ago), fmt.Errorf("apply: %w", err)}
	}
	for name, test := range map[string]struct {
		storageSample
		age  time.Duration
		want []health.Kind
	}{
		"healthy":         {storageSample: storageSample{free: 50 * gib, total: 100 * gib}},
		"unknown size":    {},
		"shared disk":     {storageSample: storageSample{free: 5 * gib, total: 100 * gib}},
		"low":             {storageSample{free: 5 * gib, total: 100 * gib, engine: engine.Metrics{Space: engine.SpaceMetrics{Disk: 90 * gib}}}, 0, []health.Kind{health.DiskLow}},
		"full while idle": {storageSample{total: gib}, 0, []health.Kind{health.DiskFull}},
		"quota":           {storageSample{free: gib, total: gib, failure: failed(0, engine.ErrNoSpace)}, 0, []health.Kind{health.DiskFull}},
		"space is back":   {storageSample: storageSample{free: gib, total: gib, failure: failed(time.Minute, engine.ErrNoSpace)}},
		"I/O error":       {storageSample{failure: failed(0, syscall.EIO)}, 0, []health.Kind{health.StoreFailing}},
		"stalled":         {storageSample{failure: failed(0, engine.ErrStalled)}, 0, []health.Kind{health.WriteStall}},
		"hung disk":       {storageSample{}, time.Minute, []health.Kind{health.StoreFailing}},
		"corrupt":         {storageSample{engine: engine.Metrics{Corruptions: []engine.CorruptionInfo{{File: "7.sst"}}}}, 0, []health.Kind{health.Corruption}},
	} {
		test.at = now
		var got []health.Kind
		for _, p := range test.problems(now.Add(test.age)) {
			got = append(got, p.Kind)
		}
		require.Equal(t, test.want, got, name)
	}
}

// fillableStore reports a full disk while full is set.
type fillableStore struct {
	store
	full *atomic.Bool
}

func (s fillableStore) Stats() (engine.Metrics, *writeFailure) {
	if s.full.Load() {
		return engine.Metrics{}, &writeFailure{time.Now(), engine.ErrNoSpace}
	}
	return s.store.Stats()
}

// httpGet requests a path from a node without TLS.
func httpGet(t *testing.T, n *Node, path string) (code int, body string) {
	r, err := (&http.Client{Transport: &http.Transport{DisableKeepAlives: true}}).Get("http://" + n.HTTPAddr() + path)
	require.NoError(t, err)
	b, err := io.ReadAll(r.Body)
	require.NoError(t, errors.Join(err, r.Body.Close()))
	return r.StatusCode, string(b)
}

// TestProblemsReachEveryNode checks that n1 reports a full disk on n2, and then the quorums that
// are lost when the other nodes stop.
func TestProblemsReachEveryNode(t *testing.T) {
	t.Parallel()
	var full atomic.Bool
	c := &testCluster{}
	c.adjust = func(o *Config) {
		o.HTTP = c.host + ":0"
		if o.Name == "n2" {
			o.hooks.openStore = func(dir string) (store, error) {
				s, err := c.disks.open(dir)
				return fillableStore{s, &full}, err
			}
		}
	}
	c.init(t, 3)
	n1, n2 := c.nodes["n1"], c.nodes["n2"]
	reports := func(want ...string) {
		t.Helper()
		c.eventually(fmt.Sprint("n1 reports ", want), func() bool {
			r, err := clusterServer{Node: n1}.Status(t.Context(), &api.StatusRequest{})
			var got []string
			for _, p := range r.GetProblems() {
				if p.Severity != "notice" && p.Kind != string(health.DiskLow) {
					got = append(got, strings.TrimSpace(p.Kind+" "+p.Node))
				}
			}
			return err == nil && slices.Equal(want, got)
		})
	}
	responds := func(n *Node, path string, wantCode int, wantText string) {
		t.Helper()
		code, body := httpGet(t, n, path)
		require.Equal(t, wantCode, code, body)
		require.Contains(t, body, wantText)
	}
	reports()

	full.Store(true)
	reports("disk_full n2")
	responds(n2, "/readyz?scope=node", 503, "critical disk_full: the disk is full")
	responds(n2, "/metrics", 200, `cambium_problems{kind="disk_full",severity="critical"} 1`)
	responds(n1, "/readyz", 200, "")
	full.Store(false)
	reports()
	responds(n2, "/readyz", 200, "")

	c.stop("n2")
	c.stop("n3")
	reports("quorum_lost", "metadata_unavailable n1", "node_down n2", "node_down n3")
	require.ErrorContains(t, n1.Ready(), "n2 is down, n3 is down")
	responds(n1, "/readyz", 503, "warning metadata_unavailable")
	responds(n1, "/readyz?scope=node", 200, "")
	responds(n1, "/metrics", 200, "\ncambium_metadata_reachable 0\n")
}
