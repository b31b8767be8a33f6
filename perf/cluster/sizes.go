package cluster

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"

	"github.com/cambiumdb/cambium/internal/tool/cli"
	"github.com/cambiumdb/cambium/perf/internal/loadgen"
	perfreport "github.com/cambiumdb/cambium/perf/internal/report"
)

// configs returns one validated Config for each cluster size and number of keys.
func (c *Command) configs() (all []Config, err error) {
	sizes := c.Sizes
	if len(sizes) == 0 {
		sizes = []int{c.Config.Nodes}
	}
	if len(sizes) > 1 && c.Profile != "" {
		return nil, cli.Usagef("--profile needs a single size in --start, because the profiles of each size would replace those of the last")
	}
	keyCounts := c.KeyCounts
	if len(keyCounts) == 0 {
		keyCounts = []int64{c.Config.Keys}
	}
	if len(keyCounts) > 1 && c.Config.Scenario != upkeep {
		return nil, cli.Usagef("--keys: want one number, without commas; only --scenario %s compares several", upkeep)
	}
	if c.Profile != "" && c.Config.Scenario == upkeep {
		return nil, cli.Usagef("--profile needs steps of a fixed length, which --scenario %s does not have", upkeep)
	}
	if c.SVG != "" && c.Config.Scenario == "" {
		return nil, cli.Usagef("--svg needs --scenario")
	}
	if c.Config.Reuse && c.Config.Scenario == "" {
		return nil, cli.Usagef("--reuse needs --scenario")
	}
	if c.Config.Reuse && c.Dir == "" && c.Config.Rounds == 1 {
		return nil, cli.Usagef("--reuse needs --dir, because a temporary directory is removed after the run")
	}
	if _, err := os.Stat(filepath.Dir(c.SVG)); err != nil { // the chart is written only after a long run
		return nil, cli.Usagef("--svg: %s", err)
	}
	for _, nodes := range sizes {
		for _, keys := range keyCounts {
			cfg := c.Config
			cfg.Keys = keys
			cfg.Nodes = nodes
			if err := cfg.validate(); err != nil {
				return nil, err
			}
			all = append(all, cfg)
		}
	}
	return all, nil
}

// printSizes compares the cost and the availability of the started Cambium clusters.
func printSizes(t *perfreport.Text, reports []*report) {
	if cfg := reports[0].Config; len(cfg.Endpoints) > 0 || cfg.Scenario == upkeep {
		return
	}
	g := cli.NewGrid(0)
	g.Row("step", "nodes", "faults", "ops/s", "servers' CPU/op", "memory", "largest node", "requests", "successful")
	steps, _ := reports[0].names()
	for _, step := range steps {
		for _, r := range reports {
			list := r.stepResults(step, loadgen.Cambium)
			if len(list) == 0 {
				continue
			}
			m, _, _ := median(list)
			faults, memory, largest := "no", "-", "-"
			if m.Recovery != nil {
				faults = "yes"
			}
			if len(m.ServerRSS) > 0 {
				var total int64
				for _, bytes := range m.ServerRSS {
					total += bytes
				}
				memory, largest = cli.Bytes(total), cli.Bytes(slices.Max(m.ServerRSS))
			}
			requests, share := successShare(list)
			g.Row(step, r.Config.Nodes, faults, cli.Count(int64(m.Throughput)), m.perOp(m.ServerCPU), memory, largest, cli.Count(requests), share)
		}
	}
	t.Table("Cluster size", "Cambium only; memory is resident at the end of the median round; requests are those of all rounds", g)
}

// successShare returns the number of requests, including those that an open loop could not start,
// and the percentage that succeeded. It rounds down, so that 100 means that none failed.
func successShare(list []stepResult) (requests int64, percent string) {
	var ok int64
	for _, m := range list {
		ok, requests = ok+m.OK, requests+m.OK+m.Failed+m.Unknown+m.NotStarted
	}
	if requests == 0 {
		return 0, "-"
	}
	millionths := ok * 1_000_000 / requests
	return requests, fmt.Sprintf("%d.%04d %%", millionths/10_000, millionths%10_000)
}
