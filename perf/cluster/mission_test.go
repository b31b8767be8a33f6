package cluster

import (
	"bytes"
	"encoding/xml"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/perf/internal/loadgen"
	perfreport "github.com/cambiumdb/cambium/perf/internal/report"
)

func missionSample() *report {
	r := newReport(ScenarioDefaults(mission).Config, nil, os.TempDir(), time.Unix(0, 0))
	run := engineRun{Engine: loadgen.Cambium}
	add := func(name string, perSecond float64, p99 time.Duration, failed int64) {
		m := step("put", perSecond, perSecond, p99)
		m.Name, m.Gets, m.Failed = name, step("get", 0, 1, p99/2).Gets, failed
		m.Seconds = []loadgen.Second{{PutP99: p99, GetP99: p99 / 2}, {PutP99: time.Hour, Errors: int(failed)}}
		run.Steps = append(run.Steps, m)
	}
	add("healthy", 3000, 16*time.Millisecond, 0)
	add("healthy-3x", 9000, 90*time.Millisecond, 0)
	add("killed", 3000, 18*time.Millisecond, 3)
	add("paused", 3000, 48*time.Millisecond, 0)
	add("overload-capacity", 10_000, 50*time.Millisecond, 0)
	add("overload", 7000, 200*time.Millisecond, 130_000)
	r.Runs = []engineRun{run}
	r.computeVerdicts()
	return r
}

func TestMissionVerdicts(t *testing.T) {
	r := missionSample()
	require.Equal(t, []string{
		"killed: errors is 3, want < 1",
		"paused: get p99 in seconds is 0.024, want < 0.01",
		"paused: put p99 in seconds is 0.048, want < 0.02",
		"overload: throughput / capacity is 0.7, want >= 0.8",
	}, r.missedTargets())
	require.Empty(t, r.problems())
	r.Runs[0].Steps[2].Stale = 2
	require.Equal(t, []string{"cambium, round 1, killed: 2 gets missed an acknowledged write"}, r.problems())
}

func TestEachLoadHasItsTable(t *testing.T) {
	r := missionSample()
	r.Runs[0].Steps[1].Wakeups = &perfreport.Latency{P99: 7 * time.Millisecond}
	var b bytes.Buffer
	r.latencies(perfreport.NewText(&b))
	first, second, _ := strings.Cut(b.String(), "Latency at three times the mission's load")
	require.Contains(t, first, "Latency at the mission's load")
	require.NotContains(t, first, "healthy-3x")
	require.Regexp(t, `healthy-3x .* 7\.00 ms\n`, second)
	require.NotContains(t, second, "killed")
}

func TestWakeupsFollowSchedule(t *testing.T) {
	h := perfreport.NewHistogram()
	began := time.Now()
	measureWakeups(h)()
	count := h.Summary("").Count
	require.Positive(t, count)
	require.LessOrEqual(t, count, int64(time.Since(began)/wakeInterval), "a sleep has ended early")
}

func TestSkippedStepMissesItsTargets(t *testing.T) {
	r := missionSample()
	r.Runs[0].Skipped = []string{"flush"}
	require.Contains(t, r.missedTargets(), "flush: skipped in round 1, so its targets were not checked")
	require.Empty(t, r.problems(), "only --strict fails")
}

func TestChartMarksSteps(t *testing.T) {
	chart := missionSample().chart()
	require.NoError(t, xml.Unmarshal(chart, new(struct{})))
	for _, name := range []string{"healthy", "killed", "paused", "overload"} {
		require.Contains(t, string(chart), ">"+name+"</text>")
	}
	require.Equal(t, 2, bytes.Count(chart, []byte("opacity")), "two seconds have errors")
}

func TestMissionComparesWithPeers(t *testing.T) {
	r := missionSample()
	r.Config.Peers = []string{loadgen.Etcd}
	healthy := step("put", 3000, 3000, 8*time.Millisecond)
	healthy.Name = "healthy"
	r.Runs = append(r.Runs, engineRun{Engine: loadgen.Etcd, Steps: []stepResult{healthy}})
	r.computeVerdicts()
	require.Contains(t, r.missedTargets(), "healthy: put p99 / etcd is 2, want < 1")
}

// A count that the nodes do not export is shown as unknown, not as 0.
func TestCosts(t *testing.T) {
	after := costs{diskReads: 22_000}
	for range 3 {
		after.addMetrics("# TYPE cambium_engine_wal_syncs_total counter\ncambium_engine_wal_syncs_total 1.006e+06\n")
		after.addMetrics("go_memstats_alloc_bytes_total 2e+08\n")
	}
	r := missionSample()
	r.Runs[0].Steps[0].Costs = after.since(costs{diskReads: 1000, fsyncs: 3e6, heapBytes: 0})
	var b bytes.Buffer
	r.printCosts(perfreport.NewText(&b))
	require.Regexp(t, `healthy +cambium +0.70 +0.60 +- +20000\n`, b.String())
}

func TestDataOfInterruptedRoundIsNotReused(t *testing.T) {
	s := &servers{dir: t.TempDir(), addrs: []string{"a:1", "a:2"}}
	require.NoError(t, s.keepData(t.Context()))
	for _, want := range [][]string{s.addrs, nil} {
		addrs, err := claimData(s.dir)
		require.NoError(t, err)
		require.Equal(t, want, addrs)
	}
}
