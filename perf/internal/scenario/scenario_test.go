package scenario

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/perf/internal/adapter"
	"github.com/cambiumdb/cambium/perf/internal/fake"
	"github.com/cambiumdb/cambium/perf/internal/report"
	"github.com/cambiumdb/cambium/perf/internal/runner"
	"github.com/cambiumdb/cambium/perf/internal/workload"
)

func runScenario(t *testing.T, open adapter.Opener, c workload.Config, name string, params Params) report.Run {
	t.Helper()
	b := runner.Bench{Open: open, Config: c}
	run, err := named(t, name).Run(context.Background(), &b, t.TempDir(), params)
	require.NoError(t, err)
	require.Empty(t, run.AllProblems())
	require.NotEmpty(t, run.Findings)
	return run
}

func named(t *testing.T, name string) *Scenario {
	t.Helper()
	found, err := Find(name)
	require.NoError(t, err)
	return found[0]
}

func finding(t *testing.T, run report.Run, name string) report.Finding {
	t.Helper()
	for _, f := range run.Findings {
		if strings.HasSuffix(f.Name, name) {
			return f
		}
	}
	require.Fail(t, "no finding", "%s in %+v", name, run.Findings)
	return report.Finding{}
}

func TestEveryScenarioRuns(t *testing.T) {
	c := fake.SmallConfig()
	c.Keys, c.ValueSize, c.Compressible = 10_000, 1000, 1
	c.Memtable, c.Duration = 256<<10, 60*time.Millisecond
	for _, s := range All() {
		t.Run(s.Name, func(t *testing.T) {
			c := c
			switch s.Name {
			// Enough data that empty WAL files and L0 are negligible.
			case "ttl-churn", "delete-all", "snapshot-pinned":
				c.Keys = 40_000
			case "queue": // fewer files, because each adds pages to the kernel's count
				c.Memtable = 1 << 20
			case "large-values":
				c.Keys, c.ValueSize, c.Memtable = 800, 64<<10, 1<<20
				c.Budget = 64 << 20 // the WAL's backlog file must be small relative to the data
			}
			// The scenario stops waiting as soon as the space is reclaimed, so a long Idle costs
			// nothing.
			run := runScenario(t, adapter.OpenCambium, c, s.Name, Params{TTL: time.Second, Idle: time.Minute})
			require.Equal(t, s.Name, run.Scenario)
			for _, f := range run.Findings {
				require.NotEmpty(t, f.Value, f.Name)
				require.True(t, f.Met || f.Timed, "%s: %s, want %s", f.Name, f.Value, f.Target)
			}
			switch s.Name {
			case "queue":
				require.EqualValues(t, 1000, run.Phases[1].LatencyOf(workload.ActionFirst).Count)
				require.EqualValues(t, 1000*(16+1000), run.Phases[3].Space.Live, "the queue keeps its initial length")
			case "snapshot-pinned":
				require.EqualValues(t, 20_000, run.Phases[2].Ops)
			case "policy-switch":
				require.EqualValues(t, 10_000, finding(t, run, "keys verified").Number)
			case "burst":
				require.Equal(t, "open", run.Phases[2].Loop)
				require.NotZero(t, run.Phases[2].Slowest)
			}
		})
	}
}

func TestUnsupportedScenarios(t *testing.T) {
	for scenario, why := range map[string]string{
		"ttl-churn": "no TTL support", "snapshot-pinned": "no snapshot support", "policy-switch": "cannot switch",
	} {
		c := fake.SmallConfig()
		c.Engine = "pebble"
		run := runScenario(t, fake.NewEngine().Opener(), c, scenario, Params{})
		require.Equal(t, "not supported", run.Findings[0].Name)
		require.Contains(t, run.Findings[0].Value, why)
	}
}

// The scenarios detect an engine that returns deleted or expired keys.
func TestScenariosDetectWrongResults(t *testing.T) {
	c := fake.SmallConfig()
	c.Threads = 1
	for scenario, want := range map[string]string{
		"delete-all": "full scan: found 7 keys, but all keys were deleted",
		"ttl-churn":  "after it expired",
	} {
		engine := &neverExpires{fake.NewEngine()}
		if scenario == "delete-all" {
			engine.Phantoms = 7
		}
		b := runner.Bench{Open: func(string, workload.Config) (adapter.Engine, error) { return engine, nil }, Config: c}
		run, err := named(t, scenario).Run(context.Background(), &b, t.TempDir(), Params{TTL: time.Millisecond})
		require.NoError(t, err)
		require.Contains(t, strings.Join(run.AllProblems(), "\n"), want)
	}
}

// neverExpires is an engine that ignores TTLs.
type neverExpires struct{ *fake.Engine }

func (e *neverExpires) PutTTL(key, value []byte, _ time.Duration) error { return e.Put(key, value) }

func TestMeasurements(t *testing.T) {
	c := workload.DefaultConfig()
	sizes := Measurements("large-values", c)
	require.Len(t, sizes, 3)
	require.Equal(t, "large-values 64KiB", sizes[0].Label)
	require.EqualValues(t, 10<<20, sizes[2].Config.ValueSize)
	require.EqualValues(t, c.LiveBytes()/(10<<20), sizes[2].Config.Keys)
	stages := Measurements("policy-switch", c)
	require.Len(t, stages, 4)
	require.Equal(t, "tiered", stages[1].Config.Compaction)
	require.True(t, stages[1].Continues && !stages[0].Continues)
	require.Equal(t, stages[0].Dir, stages[3].Dir)
	require.Len(t, Measurements("queue", c), 1)

	_, err := Find("queue,flood")
	require.ErrorContains(t, err, `unknown scenario "flood": want one of ttl-churn, queue`)
	_, err = Find("")
	require.Error(t, err)
}
