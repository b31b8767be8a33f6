package scorecard

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/perf/internal/report"
	"github.com/cambiumdb/cambium/perf/internal/workload"
)

func TestPlan(t *testing.T) {
	plan := func(names string) (workloads []string) {
		rows, err := FindRows(names)
		require.NoError(t, err)
		for _, s := range Plan(rows) {
			for _, stage := range s.Stages {
				workloads = append(workloads, s.Name+" "+stage.Workload)
			}
		}
		return workloads
	}
	require.Equal(t, []string{"base fillrandom", "base overwrite", "base readrandom"}, plan("reads,load"))
	require.Equal(t, []string{"base fillrandom", "base-512 fillrandom"}, plan("load-512"))
	require.Equal(t, setups, Plan(Rows()), "every workload belongs to a row")
	for _, r := range Rows() {
		require.Contains(t, plan(r.Name), r.setup+" "+r.workload)
	}
	_, err := FindRows("reads,writes")
	require.ErrorContains(t, err, `unknown row "writes"`)
}

func TestSetupsAreValidAtEveryScale(t *testing.T) {
	for _, s := range append(Growth(), setups...) {
		require.Equal(t, s, s.Scaled(1))
		for _, scale := range []float64{1e-9, 0.01, 0.1, 1} {
			require.NoError(t, s.Scaled(scale).Config(workload.DefaultConfig()).Validate(), "%s at %g", s.Name, scale)
		}
	}
}

func TestEvaluate(t *testing.T) {
	var runs []report.Run
	add := func(setup, engine string, round int, phases ...report.Phase) {
		runs = append(runs, report.Run{Setup: setup, Round: round, Config: workload.Config{Engine: engine}, Phases: phases})
	}
	phase := func(name string, ops int64, tail time.Duration) report.Phase {
		return report.Phase{
			Workload: name, Ops: ops, Elapsed: time.Second, Throughput: float64(ops),
			Latency: []report.Latency{{P999: tail, Max: 100 * tail}},
		}
	}
	// The machine's speed differs between the rounds, and Cambium's last round is an outlier.
	for round, ops := range [][2]int64{{130, 100}, {260, 200}, {50, 400}} {
		add("base", "cambium", round, phase("fillrandom", ops[0], 2*time.Millisecond))
		add("base", "pebble", round, phase("fillrandom", ops[1]/2, time.Millisecond))
		add("base", "rocksdb", round, phase("fillrandom", ops[1], time.Microsecond))
		add("base-512", "cambium", round, phase("fillrandom", ops[1], 0))
	}
	slow := phase("fillrandom", 200, 0)
	slow.Settle = 3 * time.Second
	add("large", "cambium", 0, slow)
	add("large", "rocksdb", 0, phase("fillrandom", 100, 0))
	add("cold", "cambium", 0, phase("readrandom", 160, 0), phase("multiget", 10, 0))
	add("cached", "cambium", 0, phase("readrandom", 7, 0))

	score := func(name string) report.Score {
		rows, err := FindRows(name)
		require.NoError(t, err)
		return Evaluate(rows, runs)[0]
	}
	for _, want := range []struct {
		row, best string
		ratio     float64
		met       bool
	}{
		{"load", "rocksdb", 1.3, true},
		{"load-512", "rocksdb", 1, false},
		{"load-p99.9", "pebble", 2, true},
		{"load-max", "rocksdb", 2000, false},
		{"large-load", "rocksdb", 0.5, false},
	} {
		s := score(want.row)
		require.Equal(t, want.best, s.Best, want.row)
		require.InDelta(t, want.ratio, s.Ratio.Ratio, 1e-9, want.row)
		require.Equal(t, &want.met, s.Met, want.row)
	}
	multiGet := score("multiget")
	require.Equal(t, "readrandom", multiGet.Best)
	require.InDelta(t, 4, multiGet.Ratio.Ratio, 1e-9)
	require.Nil(t, multiGet.Met, "the row has no target")
	alone := score("cached-reads")
	require.Equal(t, 7.0, alone.Value)
	require.Nil(t, alone.Met, "a ratio's target is undecided without peers")
}
