package perf

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"github.com/cambiumdb/cambium/internal/cli"
	"github.com/cambiumdb/cambium/perf/internal/child"
	"github.com/cambiumdb/cambium/perf/internal/host"
	"github.com/cambiumdb/cambium/perf/internal/scenario"
)

// Scenarios implements "kvbench scenario". It runs each named scenario with each engine. ttl is
// the time to live in ttl-churn, and idle limits how long a scenario waits for space to be
// reclaimed.
func (c *Command) Scenarios(ctx context.Context, ttl, idle time.Duration, names ...string) error {
	scenarios, err := scenario.Find(names...)
	if err != nil {
		return err
	}
	var measurements []scenario.Measurement
	for _, s := range scenarios {
		measurements = append(measurements, scenario.Measurements(s.Name, c.Config)...)
	}
	return c.execute(ctx, "scenario", len(measurements), func(m *execution) error {
		var missed []string
		for _, engine := range m.engines {
			for i, a := range measurements {
				cfg := a.Config
				cfg.Engine = engine
				if err := host.CheckSpace(m.dir, cfg.LiveBytes()); err != nil {
					return err
				}
				sub := filepath.Join(m.dir, engine+"-"+a.Dir)
				if used := host.DiskUsage(sub); used > 0 && !a.Continues {
					return cli.Usagef("%s already contains %s: a scenario needs an empty directory", sub, cli.Bytes(used))
				}
				m.text.Header(append(append([]string{a.Label + " with " + engine}, cfg.Describe()...), c.describeDir(sub, m.report))...)
				task := child.Task{Kind: "scenario", Names: []string{a.Scenario}, Params: scenario.Params{Stage: a.Stage, TTL: ttl, Idle: idle}}
				run, err := m.measure(ctx, sub, cfg, task)
				if err != nil {
					return fmt.Errorf("%s: %w", a.Label, err)
				}
				run.Name += " " + a.Label
				m.text.Totals(run)
				m.text.Printf("\n")
				m.text.Findings(run)
				m.report.Runs = append(m.report.Runs, run)
				for _, f := range run.Findings {
					if !f.Met {
						missed = append(missed, fmt.Sprintf("%s: %s is %s, want %s", run.Name, f.Name, f.Value, f.Target))
					}
				}
				if c.Dir == "" && !(i+1 < len(measurements) && measurements[i+1].Continues) {
					if err := os.RemoveAll(sub); err != nil {
						return err
					}
				}
			}
		}
		if c.Strict {
			m.missed = missed
		}
		return nil
	})
}
