package cluster

import (
	"bytes"
	"os"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/perf/internal/loadgen"
	perfreport "github.com/cambiumdb/cambium/perf/internal/report"
)

// step returns a result whose latencies are derived from p99.
func step(name string, rate, perSecond float64, p99 time.Duration) stepResult {
	ok := int64(perSecond * 10)
	cpu := time.Duration(ok) * 80 * time.Microsecond
	m := stepResult{Name: name, ServerCPU: &cpu,
		Op: loadgen.OpLoad, Mix: Mix{Name: name[:3]}, Rate: rate, Duration: 10 * time.Second,
		Elapsed: 10 * time.Second, OK: ok, Throughput: perSecond,
		MaxGap: 5 * p99, MedianGap: 3 * p99, ClientCPU: cpu / 4}
	l := &perfreport.Latency{Op: m.Mix.Name, Count: ok, P50: p99 / 8, P90: p99 / 3, P99: p99, P999: 2 * p99, Max: 4 * p99}
	if m.Mix.Name == "put" {
		m.Puts = l
	} else {
		m.Gets = l
	}
	return m
}

func sample() *report {
	cfg := DefaultConfig()
	cfg.Sync = "per-second"
	cfg.Nodes, cfg.Peers, cfg.Rounds = 3, []string{loadgen.Etcd, loadgen.Redis}, 2
	cfg.Chaos = []event{{"kill", "n3", 2 * time.Second, time.Second}}
	r := newReport(cfg, []string{"kvbench", "cluster"}, os.TempDir(), time.Unix(0, 0))
	for round, faster := range []float64{1, 1.1} {
		half := step("put-half", 4500*faster, 4500*faster, 15*time.Millisecond)
		half.Unknown, half.Failed, half.SiblingsCreated, half.Siblings, half.Stale = 2, 1, 1, 3, 0
		half.Errors, half.Example = map[string]int64{"timeout": 2, "unavailable": 1}, "put \"k\": needs 2"
		half.Recovery = &recovery{AllUp: 40 * time.Millisecond, Drained: 900 * time.Millisecond, Converged: 2 * time.Second, PeakHintBytes: 3 << 20}
		half.Recovery.Verified = true
		half.Wakeups = &perfreport.Latency{P99: 4 * time.Millisecond}
		peer := step("put-half", 1000, 1000, 30*time.Millisecond)
		peer.Recovery = &recovery{Verified: true}
		unknown := step("get", 0, 60_000, time.Millisecond)
		unknown.ServerCPU = nil
		r.Runs = append(r.Runs,
			engineRun{
				Round:  round,
				Engine: loadgen.Redis,
				Steps:  []stepResult{step("put", 0, 9100, 4*time.Millisecond), step("put-half", 4550, 4550, time.Millisecond), unknown},
			},
			engineRun{
				Round:  round,
				Engine: loadgen.Cambium,
				Steps: []stepResult{
					step("put", 0, 9000*faster, 20*time.Millisecond), half, step("get", 0, 25_000*faster, 8*time.Millisecond),
					step("get-half", 12_500, 12_500, 11*time.Millisecond),
				},
			},
			engineRun{
				Round:  round,
				Engine: loadgen.Etcd,
				Steps:  []stepResult{step("put", 0, 2000, 60*time.Millisecond), peer, step("get", 0, 5000, 30*time.Millisecond)},
			},
		)
	}
	r.computeVerdicts()
	return r
}

func TestText(t *testing.T) {
	var b bytes.Buffer
	sample().print(perfreport.NewText(&b))
	const golden = "testdata/report.txt"
	if os.Getenv("UPDATE") != "" {
		require.NoError(t, os.WriteFile(golden, b.Bytes(), 0o666))
	}
	want, err := os.ReadFile(golden)
	require.NoError(t, err)
	require.Equal(t, string(want), b.String())
}

func TestVerdicts(t *testing.T) {
	r := sample()
	require.Equal(t, []string{"get: throughput / etcd is 5.5, want >= 6"}, func() []string {
		r.Verdicts = []verdict{
			{Step: "get", Figure: "throughput / etcd", Got: 5.5, Target: 6},
			{Step: "get", Got: 1},
			{Step: "put", Got: 7, Target: 6, Met: true},
		}
		return r.missedTargets()
	}())
	r.computeVerdicts()
	require.Empty(t, r.missedTargets())

	for sync, want := range map[string]float64{"per-second": 4, "per-write": 2} {
		r.Config.Sync = sync
		require.Equal(t, want, r.ratioTarget("put", loadgen.Etcd))
	}
	r.Config.Consistency = "one"
	r.computeVerdicts()
	for _, v := range r.Verdicts {
		require.Zero(t, v.Target, "consistency one should have no targets")
	}
}

func TestProblems(t *testing.T) {
	r := sample()
	require.Empty(t, r.problems())
	r.Runs[1].Steps[0].Wrong = 3
	r.Runs[1].Steps[1].Recovery.Lost = 2
	r.Runs[2].Steps[0].OK = 0
	r.Runs[2].Steps[0].Example = "refused"
	require.Equal(t, []string{
		"cambium, round 1, put: 3 gets returned a value that was never written to their key",
		"cambium, round 1, put-half: 2 keys lost an acknowledged write",
		"etcd, round 1, put: no operation succeeded: refused",
	}, r.problems())
}

func TestPlainPuts(t *testing.T) {
	mixes, err := ParsePhases("shared-put,plain-put,put")
	require.NoError(t, err)
	run := engineRun{Engine: loadgen.Cambium}
	for i, mix := range mixes {
		run.Steps = append(run.Steps, stepResult{Name: mix.Name, Mix: mix, OK: 1, Throughput: []float64{50, 70, 100}[i]})
	}
	run.Steps[0].Unsettled, run.Steps[1].Unsettled = new(int64(2)), new(int64(0))
	r := &report{Config: DefaultConfig(), Runs: []engineRun{run}}
	r.computeVerdicts()
	require.Equal(t, []string{"plain-put: throughput / put is 0.7, want >= 0.8"}, r.missedTargets())
	require.Equal(t, []string{"cambium, round 1, shared-put: 2 keys did not have one value after a final put"}, r.problems())
}

// TestHotKeyVerdicts checks that the ratios are paired by round, and that only the errors on other
// keys invalidate a run.
func TestHotKeyVerdicts(t *testing.T) {
	r := newReport(Config{HotKey: true}, nil, os.TempDir(), time.Unix(0, 0))
	for round, p99 := range []time.Duration{9, 1, 5} {
		hot := step("get-hot", 500, 500, p99*time.Millisecond)
		hot.Failed, hot.Hot = 7+int64(round/2), &loadgen.Result{Failed: 7}
		r.Runs = append(r.Runs, engineRun{Round: round, Engine: loadgen.Cambium, Steps: []stepResult{
			step("get-even", 500, 500, time.Duration(3-round)*time.Millisecond), hot,
		}})
	}
	r.computeVerdicts()
	require.Equal(t, []verdict{
		{Step: "get-hot", Figure: "other keys' p99 / even", Got: 3, Low: 0.5, High: 5, Target: 2, AtMost: true},
	}, r.Verdicts)
	require.Equal(t, []string{"cambium, round 3, get-hot: 1 operations on other keys than the hot one did not succeed"}, r.problems())
}
