package model

import (
	"math"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/internal/tool/cli"
	"github.com/cambiumdb/cambium/perf/internal/report"
	"github.com/cambiumdb/cambium/perf/internal/workload"
)

func configOf(keys int64, value, memtable cli.Size) workload.Config {
	c := workload.DefaultConfig()
	c.Keys, c.ValueSize, c.Memtable = keys, value, memtable
	return c
}

func TestSimplePredictions(t *testing.T) {
	// A pair has 84 B + 16 B, so a 1 MB memtable holds 10,000 pairs.
	one := configOf(10_000, 84, 1_000_000)
	load, over, ok := predict("leveled", one, inputs{Tables: 0.5, Log: 1, Peer: true})
	require.True(t, ok)
	require.InDelta(t, 0.5, load.Flush, 1e-9, "each byte is flushed once")
	require.Zero(t, load.Compaction)
	require.InDelta(t, 1.5, load.Factor, 1e-9, "each byte is also written to the WAL once")
	require.InDelta(t, 0.5, load.Space, 1e-9)
	require.InDelta(t, 0.5*0.632, over.Flush, 1e-3, "n draws from n keys hit a fraction 1 - 1/e of them")

	_, over2, _ := predict("leveled", one, inputs{Tables: 0.5, L0: 0.6, Log: 1, Peer: true})
	require.InDelta(t, 0.6*0.632, over2.Flush, 1e-3, "flushes may compress less than the levels below")
	tables, _, _ := predict("leveled", configOf(40_000, 84, 1_000_000), inputs{Tables: 0.5, L0: 0.6, Table: 600_000, Peer: true})
	require.InDelta(t, 0.6, tables.Flush, 1e-9)
	require.InDelta(t, 0.5, tables.Compaction, 1e-9, "a 600 KB flushed table holds 10,000 pairs")

	four := configOf(40_000, 84, 1_000_000)
	for _, policy := range []string{"leveled", "tiered", "lazy", "universal"} {
		load, _, _ = predict(policy, four, inputs{Tables: 1, Log: 1, Peer: true})
		require.InDelta(t, map[string]float64{"leveled": 1, "tiered": 0, "lazy": 0, "universal": 1}[policy], load.Compaction, 1e-9,
			"%s: only policies with an L0 trigger of four merge the four tables", policy)
		require.InDelta(t, 1, load.Space, 1e-9)
	}
	_, _, ok = predict("", four, inputs{Tables: 1})
	require.False(t, ok)
}

func TestPredictionsOrderPolicies(t *testing.T) {
	deep := configOf(2_000_000, 500, 4<<20)
	measured := inputs{Tables: 1.01, Log: 1, Peer: true}
	factors := map[string][2]float64{}
	for _, policy := range []string{"leveled", "tiered", "lazy"} {
		load, over, ok := predict(policy, deep, measured)
		require.True(t, ok)
		factors[policy] = [2]float64{load.Factor, over.Factor}
		require.InDelta(t, 1.01, load.Space, 0.001, "a load has no garbage")
		limit := 1.2
		if policy == "tiered" {
			limit = 1.75
		}
		require.Less(t, over.Space, limit, policy)
		require.Greater(t, over.Space, 1.01, policy)
		more, _, _ := predict(policy, configOf(2_000_000, 500, 16<<20), measured)
		require.Less(t, more.Factor, load.Factor, "larger memtables write less")
	}
	for step := range 2 {
		require.Less(t, factors["tiered"][step], factors["lazy"][step])
		require.Less(t, factors["lazy"][step], factors["leveled"][step])
	}
	require.InDelta(t, 8.5, factors["leveled"][0], 0.3, "the value measured for RocksDB with this configuration")

	load, over, _ := predict("universal", deep, measured)
	require.InEpsilon(t, 9.6, load.Factor, 0.05, "the value measured for RocksDB at a sustainable 25,000 writes per second")
	require.Greater(t, over.Factor, load.Factor)

	measured.Flush, measured.Peer = 64<<20, false
	for policy, f := range factors {
		load, over, _ := predict(policy, deep, measured)
		require.Less(t, load.Factor, 0.75*f[0], "%s: larger flushes write less", policy)
		require.Less(t, over.Factor, 0.95*f[1], policy)
	}
}

func TestPredictionUsesMeasuredWALAndBlobBytes(t *testing.T) {
	load, over, ok := predict("leveled", configOf(10_000, 84, 1_000_000), inputs{Tables: 0.01, Log: 0.5, Blob: 0.6, Peer: true})
	require.True(t, ok)
	require.InDelta(t, 1.11, load.Factor, 1e-9)
	require.InDelta(t, 1.1+over.Flush, over.Factor, 1e-9)
}

func TestLaggingTieredCompaction(t *testing.T) {
	deep := configOf(2_000_000, 500, 4<<20)
	predictAt := func(policy string, speed float64) (load, over report.Prediction) {
		load, over, ok := predict(policy, deep, inputs{Tables: 1.01, Log: 1, Flush: 64 << 20, Table: 58 << 20, CompactionSpeed: [2]float64{speed, speed}})
		require.True(t, ok)
		return load, over
	}
	for _, policy := range []string{"tiered", "lazy"} {
		kept, keptOver := predictAt(policy, 0)
		fast, fastOver := predictAt(policy, 1e6)
		require.InEpsilon(t, kept.Factor, fast.Factor, 1e-9, "%s: very fast compaction equals unlimited compaction", policy)
		require.InEpsilon(t, keptOver.Factor, fastOver.Factor, 1e-9, policy)
		before := math.Inf(1)
		for _, speed := range []float64{1e6, 4, 2, 1.5, 1.2, 1} {
			_, over := predictAt(policy, speed)
			require.LessOrEqual(t, over.Factor, before, "%s: slower compaction makes larger merges and writes less", policy)
			require.InDelta(t, keptOver.Space, over.Space, 0.02, "%s: the settled space does not depend on compaction speed", policy)
			before = over.Factor
		}
	}
	_, kept := predictAt("lazy", 0)
	_, lagging := predictAt("lazy", 1.2)
	require.Less(t, lagging.Factor, 0.65*kept.Factor, "lazy leveling rewrites the last level less often when compaction lags")
}

func TestTieredPace(t *testing.T) {
	m := &tieredModel{treeModel: &treeModel{keys: 100, unit: 1}, speed: 1.5}
	m.columns = [][]float64{{10, 100}}
	require.InDelta(t, 1.5, m.pace(0), 1e-9, "without a backlog, writes are not throttled")
	m.l0 = make([]float64, 12)
	require.InDelta(t, 1.5, m.pace(0), 1e-9, "halfway between 12 and 16 runs, writes are admitted at the rate at which L0 drains")
	m.merged, m.fromL0 = 6, 2
	require.InDelta(t, 3, m.pace(0), 1e-9, "only a third of the compaction work drains L0")
	require.InDelta(t, 9, m.pace(1), 1e-9, "three quarters of the way to the stop threshold, the admitted rate falls to a third")
	m.l0, m.columns = nil, [][]float64{{90, 100}}
	require.InDelta(t, 3, m.pace(0), 1e-9, "space amplification of 1.9 is halfway between the thresholds 1.6 and 2.2")
	m.unit = 50
	require.InDelta(t, 1.5, m.pace(0), 1e-9, "a small tree is not throttled for space")
}

func TestCheapestMergeDepth(t *testing.T) {
	require.Equal(t, 2, cheapestMergeDepth([]float64{1, 1, 1, 9, 100}), "including the run of 9 costs too much for one freed level")
	require.Equal(t, 4, cheapestMergeDepth([]float64{5, 5, 5, 5, 8}), "data merged into the last run is not charged")
}

func TestInputsFromJobs(t *testing.T) {
	const s = time.Second
	p := &report.Phase{Elapsed: 10 * s, Threads: 2, Settled: &report.Amplification{UserBytes: 800}, Jobs: []report.Job{
		{Kind: "flush", Written: 90, At: 0, Duration: s}, {Kind: "flush", Written: 100, At: 3 * s, Duration: s},
		{Kind: "flush", Written: 10, At: 9 * s, Duration: 2 * s},
		{Kind: "compaction", Written: 1000, At: -2 * s, Duration: 3 * s},
		{Kind: "compaction", Written: 200, At: 1 * s, Duration: 4 * s},
		{Kind: "compaction", Written: 100, At: 2 * s, Duration: 2 * s},
		{Kind: "move", At: 3 * s, Duration: s},
		{Kind: "compaction", Written: 60, At: 6 * s, Duration: 2 * s},
		{Kind: "compaction", Written: 1000, At: 9 * s, Duration: 3 * s},
	}}
	require.InDelta(t, 90, medianFlushSize(p.Jobs), 1e-9)
	p.Stalls.ByCause = map[string]time.Duration{"l0files": 3 * s, "debt": s, "wal": 5 * s}
	// Compactions wrote 360 bytes in 6 busy seconds. The writers produced 400 table bytes in 8
	// seconds, after subtracting the 4 seconds of compaction stalls averaged over both writers.
	require.InDelta(t, 60./50, compactionSpeed(p, 0.5), 1e-9)
	require.Zero(t, compactionSpeed(&report.Phase{Elapsed: s, Settled: &report.Amplification{UserBytes: 1}}, 1), "an engine that reports no jobs")
	require.Zero(t, medianFlushSize(nil))
}

func TestUniversalPick(t *testing.T) {
	for _, pick := range []struct {
		runs     []float64
		from, to int
		why      string
	}{
		{[]float64{1, 1, 1}, 0, 0, "three runs are below the trigger"},
		{[]float64{1, 1, 1, 1}, 0, 4, "the newer runs are more than twice as large as the oldest"},
		{[]float64{1, 1, 2, 100}, 0, 3, "runs of similar size"},
		{[]float64{1, 5, 5, 100}, 1, 3, "runs of similar size after a small run"},
		{[]float64{1, 5, 20, 100}, 0, 0, "four runs, each much larger"},
		{[]float64{1, 5, 20, 100, 500}, 0, 2, "one run too many"},
	} {
		from, to := universalPick(pick.runs)
		require.Equal(t, []int{pick.from, pick.to}, []int{from, to}, pick.why)
	}
}

func TestOnlyTwoStepsArePredicted(t *testing.T) {
	run := report.Run{Config: configOf(1000, 100, 64<<10), Phases: make([]report.Phase, 4)}
	for i := range run.Phases {
		run.Phases[i].Space = report.Space{Live: 116_000, Tables: 120_000}
		run.Phases[i].Settled = &report.Amplification{UserBytes: 116_000}
	}
	run.Phases[2].Workload = "overwrite"
	Annotate(&run)
	require.NotNil(t, run.Phases[0].Predicted)
	require.Nil(t, run.Phases[1].Predicted)
	require.NotNil(t, run.Phases[2].Predicted)

	run.Phases[2].Workload, run.Phases[2].Predicted = "overwrite-zipfian", nil
	Annotate(&run)
	require.Nil(t, run.Phases[2].Predicted, "the model covers only uniformly distributed keys")
}
