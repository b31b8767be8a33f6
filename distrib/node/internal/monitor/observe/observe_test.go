package observe

import (
	"context"
	"flag"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/testutil/promlint"
	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/node/internal/monitor/health"
)

var update = flag.Bool("update", false, "rewrite docs/reference/metrics.md")

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// fullRegistry returns a registry that has every metric.
func fullRegistry() (*prometheus.Registry, *Operations) {
	r := clusterRegistry()
	Register(r, Sources{
		Storage: func() Storage {
			return Storage{
				DiskTotal: 9,
				FileBytes: map[string]int64{"wal": 1},
				StallTime: map[string]time.Duration{"debt": time.Second / 2},
				Levels:    []LevelSize{{}, {Bytes: 8}},
			}
		},
		Health: func() Health {
			return Health{Problems: []health.Problem{health.New(health.DiskFull, "full")}, LastRepair: time.Now().Add(-time.Hour)}
		},
		SuppressedLogs: func() uint64 { return 3 },
		Versions:       func() (int64, float64) { return 6, 0.5 },
		ReplicaReads:   func() int64 { return 5 },
		Transactions:   func() Transactions { return Transactions{Conflicts: 1, Pushes: 2} },
		RedisFallbacks: func() int64 { return 3 },
		Watches:        func() Watches { return Watches{Waiters: 1, Targets: 2, Reads: 3, Notifications: 4, Rejected: 5} },
		ReadReplicas:   func() ReadReplicas { return ReadReplicas{Copies: 1, Bytes: 2, Hits: 3, Refreshes: 4} },
	})
	return r, NewOperations(r)
}

// clusterRegistry returns a registry with the metrics about requests and peers.
func clusterRegistry() *prometheus.Registry {
	r := prometheus.NewRegistry()
	Register(r, Sources{
		Hints: func() []Hints {
			return []Hints{{Target: "n2", Bytes: 700, Oldest: 90 * time.Second, Stored: 9, Delivered: 4, Rejected: 2}, {Target: "n3", Bytes: 1}}
		},
		DirtySlots:           func() int { return 12 },
		Epoch:                func() uint64 { return 7 },
		Members:              func() map[core.Liveness]int { return map[core.Liveness]int{core.Up: 2, core.Down: 1} },
		GRPCBytes:            func() int64 { return 900 },
		PeerRequests:         func() uint64 { return 60 },
		RejectedPeerRequests: func() uint64 { return 6 },
		Load: func() Load {
			return Load{Operations: 3, Background: 4, Repairs: 1, Bytes: 300, BackgroundBytes: 400, Hedged: 9}
		},
		Clock: func() Clock {
			return Clock{Skewed: true, MaxOffset: time.Second / 2, Peers: []PeerClock{{"n2", -45 * time.Second, time.Millisecond}}}
		},
		CertificateExpiry: func() time.Time { return time.Unix(1_800_000_000, 0) },
	})
	return r
}

func scrape(r *prometheus.Registry) string {
	response := httptest.NewRecorder()
	newHandler(Options{Registry: r}).ServeHTTP(response, httptest.NewRequest("GET", "/metrics", nil))
	return response.Body.String()
}

func TestHealthAndStorageMetrics(t *testing.T) {
	r, operations := fullRegistry()
	operations.Found(1)
	operations.Found(3)
	metrics := scrape(r)
	for _, want := range []string{
		`problems{kind="disk_full",severity="critical"} 1`, `problems{kind="node_down",severity="warning"} 0`, "ready 0",
		"repair_age_seconds 36", "backup_age_seconds +Inf", `read_siblings_bucket{le="2"} 1`, `read_siblings_bucket{le="4"} 2`,
		`engine_write_stall_seconds_total{cause="debt"} 0.5`, `engine_write_stall_seconds_total{cause="wal"} 0`, `engine_level_bytes{level="1"} 8`,
		"replica_values_loaded_total 6", "replica_unindexed_ratio 0.5",
		"watches 1", "watch_targets 2", "watch_reads_total 3", "watch_notifications_total 4", "watches_rejected_total 5",
		"read_replica_copies 1", "read_replica_bytes 2", "read_replica_hits_total 3", "read_replica_refreshes_total 4", "replica_reads_total 5",
	} {
		require.Contains(t, metrics, "\ncambium_"+want)
	}
}

func TestMetrics(t *testing.T) {
	metrics, _, _ := strings.Cut(scrape(clusterRegistry()), "# HELP promhttp")
	require.Equal(t, strings.TrimPrefix(`
# HELP cambium_background_writes Acknowledged writes that are still being sent to their remaining replicas.
# TYPE cambium_background_writes gauge
cambium_background_writes 4
# HELP cambium_background_writes_bytes Bytes of keys and values in background writes.
# TYPE cambium_background_writes_bytes gauge
cambium_background_writes_bytes 400
# HELP cambium_certificate_expiry_timestamp_seconds Earliest expiry of this node's certificate and its CAs, in seconds since the Unix epoch.
# TYPE cambium_certificate_expiry_timestamp_seconds gauge
cambium_certificate_expiry_timestamp_seconds 1.8e+09
# HELP cambium_clock_max_offset_seconds The max-clock-offset setting.
# TYPE cambium_clock_max_offset_seconds gauge
cambium_clock_max_offset_seconds 0.5
# HELP cambium_clock_offset_seconds The peer's wall clock minus this node's.
# TYPE cambium_clock_offset_seconds gauge
cambium_clock_offset_seconds{peer="n2"} -45
# HELP cambium_clock_offset_uncertainty_seconds Largest possible error of the measured clock offset.
# TYPE cambium_clock_offset_uncertainty_seconds gauge
cambium_clock_offset_uncertainty_seconds{peer="n2"} 0.001
# HELP cambium_clock_skewed 1 while this node does not coordinate requests because its clock is wrong, and otherwise 0.
# TYPE cambium_clock_skewed gauge
cambium_clock_skewed 1
# HELP cambium_dirty_slots Token ranges whose replicas may differ and are waiting for repair.
# TYPE cambium_dirty_slots gauge
cambium_dirty_slots 12
# HELP cambium_grpc_bytes_total Bytes received and sent on the gRPC port.
# TYPE cambium_grpc_bytes_total counter
cambium_grpc_bytes_total 900
# HELP cambium_hints_bytes Bytes of keys and values stored as hints for the target node.
# TYPE cambium_hints_bytes gauge
cambium_hints_bytes{target="n2"} 700
cambium_hints_bytes{target="n3"} 1
# HELP cambium_hints_delivered_total Hints delivered to the target node, or to the current owners of their keys.
# TYPE cambium_hints_delivered_total counter
cambium_hints_delivered_total{target="n2"} 4
cambium_hints_delivered_total{target="n3"} 0
# HELP cambium_hints_oldest_age_seconds Age of the oldest hint for the target node.
# TYPE cambium_hints_oldest_age_seconds gauge
cambium_hints_oldest_age_seconds{target="n2"} 90
# HELP cambium_hints_rejected_total Hints rejected because the backlog for the target node was too large or too old.
# TYPE cambium_hints_rejected_total counter
cambium_hints_rejected_total{target="n2"} 2
cambium_hints_rejected_total{target="n3"} 0
# HELP cambium_hints_stored_total Hints stored for the target node while it was unreachable.
# TYPE cambium_hints_stored_total counter
cambium_hints_stored_total{target="n2"} 9
cambium_hints_stored_total{target="n3"} 0
# HELP cambium_members Number of nodes in each liveness state, as seen by this node.
# TYPE cambium_members gauge
cambium_members{state="down"} 1
cambium_members{state="suspect"} 0
cambium_members{state="up"} 2
# HELP cambium_operations_in_progress In-flight client operations.
# TYPE cambium_operations_in_progress gauge
cambium_operations_in_progress 3
# HELP cambium_operations_in_progress_bytes Bytes of keys and values in in-flight client operations.
# TYPE cambium_operations_in_progress_bytes gauge
cambium_operations_in_progress_bytes 300
# HELP cambium_peer_requests_rejected_total Requests from other nodes that were rejected because the queue was full.
# TYPE cambium_peer_requests_rejected_total counter
cambium_peer_requests_rejected_total 6
# HELP cambium_peer_requests_total Requests from other nodes, except pings and clock probes.
# TYPE cambium_peer_requests_total counter
cambium_peer_requests_total 60
# HELP cambium_read_repairs_in_progress In-flight read repairs.
# TYPE cambium_read_repairs_in_progress gauge
cambium_read_repairs_in_progress 1
# HELP cambium_reads_hedged_total Reads that were sent to an additional replica because one replica was unusually slow.
# TYPE cambium_reads_hedged_total counter
cambium_reads_hedged_total 9
# HELP cambium_ring_epoch Epoch of this node's current topology.
# TYPE cambium_ring_epoch gauge
cambium_ring_epoch 7
`, "\n"), metrics)

	empty := prometheus.NewRegistry()
	Register(empty, Sources{})
	families, err := empty.Gather()
	require.NoError(t, err)
	require.Empty(t, families, "nil sources must export no metrics")
}

func TestOperations(t *testing.T) {
	r, operations := fullRegistry()
	for range 3 {
		operations.Done(Get, Quorum, OK, 3*time.Millisecond)
	}
	operations.Done(Put, Nodes, Unknown, 20*time.Second)
	families, err := r.Gather()
	require.NoError(t, err)
	got := map[string]string{}
	for _, f := range families {
		if f.GetName() != "cambium_operation_duration_seconds" {
			continue
		}
		for _, m := range f.Metric {
			labels := ""
			for _, l := range m.Label {
				labels += l.GetName() + "=" + l.GetValue() + " "
			}
			h := m.Histogram
			got[labels] = fmt.Sprintf("%d in %.3f s, %d within %.1f s",
				h.GetSampleCount(), h.GetSampleSum(), h.Bucket[len(h.Bucket)-1].GetCumulativeCount(), h.Bucket[len(h.Bucket)-1].GetUpperBound())
		}
	}
	require.Equal(t, map[string]string{
		"consistency=quorum operation=get outcome=ok ":     "3 in 0.009 s, 3 within 6.6 s",
		"consistency=nodes operation=put outcome=unknown ": "1 in 20.000 s, 0 within 6.6 s",
	}, got)
	require.Zero(t, testing.AllocsPerRun(1000, func() { operations.Done(Get, Quorum, OK, time.Millisecond) }))
}

const referenceIntro = `# Metrics

<!-- Generated from the help strings of the metrics. Do not edit.
     To regenerate: go test ./distrib/node/internal/monitor/observe -run TestDocs -update -->

[Monitoring](../operating/monitoring.md#metrics) explains how to scrape these metrics, and lists the
values of their labels.

| Name | Type | Labels | Description |
|---|---|---|---|
`

// TestDocs checks that docs/reference/metrics.md matches the metrics, that their names pass
// Prometheus's linter, and that the monitoring guide names the values of the operations' labels.
func TestDocs(t *testing.T) {
	const path = "../../../../../docs/reference/metrics.md"
	r, operations := fullRegistry()
	operations.Done(Get, Quorum, OK, time.Millisecond)
	families, err := r.Gather()
	require.NoError(t, err)
	problems, err := promlint.NewWithMetricFamilies(families).Lint()
	require.NoError(t, err)
	require.Empty(t, problems)

	var want strings.Builder
	want.WriteString(referenceIntro)
	for _, f := range families {
		var labels []string
		for _, l := range f.Metric[0].Label {
			labels = append(labels, "`"+l.GetName()+"`")
		}
		fmt.Fprintf(&want, "| `%s` | %s | %s | %s |\n", f.GetName(), strings.ToLower(f.GetType().String()), strings.Join(labels, ", "), f.GetHelp())
	}
	if *update {
		require.NoError(t, os.WriteFile(path, []byte(want.String()), 0o644))
	}
	got, err := os.ReadFile(path)
	require.NoError(t, err)
	require.Equal(t, want.String(), string(got), "%s is stale: rerun this test with -update", path)

	guide, err := os.ReadFile("../../../../../docs/operating/monitoring.md")
	require.NoError(t, err)
	for _, of := range [][]string{kinds[:], levels[:], outcomes[:]} {
		for _, word := range of {
			require.Contains(t, string(guide), "`"+word+"`")
		}
	}
}

func get(t *testing.T, url string) (code int, body string) {
	t.Helper()
	reply, err := http.Get(url)
	require.NoError(t, err)
	defer reply.Body.Close()
	b, err := io.ReadAll(reply.Body)
	require.NoError(t, err)
	return reply.StatusCode, string(b)
}

func TestServer(t *testing.T) {
	var problems []health.Problem
	registry := NewRegistry()
	Register(registry, Sources{Epoch: func() uint64 { return 7 }})
	s, err := Start(Options{Listen: "127.0.0.1:0", Registry: registry, Problems: func() []health.Problem { return problems }})
	require.NoError(t, err)
	url := "http://" + s.Addr()

	for _, c := range []struct {
		path string
		code int
		want string
	}{
		{"/livez", 200, "ok\n"},
		{"/healthz", 200, "ok\n"},
		{"/readyz", 200, "ok\n"},
		{"/readyz?scope=nod", 400, "want scope=node"},
		{"/metrics", 200, "\ncambium_ring_epoch 7\n"},
		{"/metrics", 200, "\ngo_goroutines "},
		{"/metrics", 200, "\nprocess_resident_memory_bytes "},
		{"/debug/pprof/", 200, "heap"},
		{"/debug/pprof/goroutine?debug=1", 200, "goroutine profile: total"},
		{"/debug/pprof/cmdline", 200, "observe.test"},
		{"/nothing", 404, "404"},
	} {
		code, body := get(t, url+c.path)
		require.Equal(t, c.code, code, c.path)
		require.Contains(t, body, c.want, c.path)
	}
	problems = []health.Problem{health.New(health.DiskLow, "little space"), health.New(health.QuorumLost, "n2 is down")}
	code, body := get(t, url+"/readyz")
	require.Equal(t, 503, code)
	require.Equal(t, "not ready\nwarning disk_low: little space\ncritical quorum_lost: n2 is down\n", body)
	code, body = get(t, url+"/readyz?scope=node")
	require.Equal(t, 200, code)
	require.Equal(t, "degraded\nwarning disk_low: little space\n", body)
	code, _ = get(t, url+"/livez")
	require.Equal(t, 200, code)

	_, err = Start(Options{Listen: s.Addr()})
	require.ErrorContains(t, err, "listen for HTTP on "+s.Addr())

	// A running profile must not delay Close.
	taken := make(chan error)
	go func() {
		reply, err := http.Get(url + "/debug/pprof/trace?seconds=600")
		if err == nil {
			_, err = io.Copy(io.Discard, reply.Body)
			reply.Body.Close()
		}
		taken <- err
	}()
	require.Eventually(t, func() bool {
		_, body := get(t, url+"/debug/pprof/goroutine?debug=1")
		return strings.Contains(body, "pprof.Trace")
	}, 10*time.Second, time.Millisecond)
	ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
	defer cancel()
	require.NoError(t, s.Close(ctx))
	require.NoError(t, <-taken)
	http.DefaultClient.CloseIdleConnections()
}

func BenchmarkDone(b *testing.B) {
	operations := NewOperations(prometheus.NewRegistry())
	b.ReportAllocs()
	for range b.N {
		operations.Done(Get, Quorum, OK, 300*time.Microsecond)
	}
}

func TestTotalsCountEachWriteOnce(t *testing.T) {
	o := NewOperations(prometheus.NewRegistry())
	o.Done(Reserve, Quorum, OK, 0)
	o.Done(Put, Quorum, OK, 0)
	o.Done(Reserve, Quorum, Failed, 0)
	o.Done(Get, One, OK, 0)
	got := o.Totals()
	require.Equal(t, []uint64{1, 2, 1, 3}, []uint64{got.Reads, got.Writes, got.Errors, got.Buckets[0]})
}
