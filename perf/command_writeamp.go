package perf

import (
	"context"
	"path/filepath"
	"slices"
	"strings"

	"github.com/cambiumdb/cambium/internal/tool/cli"
	"github.com/cambiumdb/cambium/perf/internal/child"
	"github.com/cambiumdb/cambium/perf/internal/host"
	"github.com/cambiumdb/cambium/perf/internal/report"
	"github.com/cambiumdb/cambium/perf/internal/workload"
)

// WriteAmpEngines is the default value of --engine for "kvbench writeamp".
const WriteAmpEngines = workload.Cambium + ",pebble,pebble-unstopped,pebble-same-memory,rocksdb,rocksdb-same-memory"

// WriteAmp implements "kvbench writeamp". It measures write amplification for each engine with each
// requested compaction policy that the engine supports. Policies go by Cambium's names. For
// RocksDB, "tiered" selects universal compaction. The other engines support only "leveled".
// distribution is the key distribution of the overwrites, "uniform" or "zipfian".
func (c *Command) WriteAmp(ctx context.Context, distribution string) error {
	over := distributions[distribution]
	if over == nil {
		return cli.Usagef("--distribution %q is not supported: want one of uniform, zipfian", distribution)
	}
	policies := workload.SplitList(c.Config.Compaction)
	if len(policies) == 0 {
		return cli.Usagef("--compaction is empty: try --compaction leveled")
	}
	for _, p := range policies {
		if err := workload.CheckOneOf("--compaction", p, workload.CompactionNames); err != nil {
			return err
		}
	}
	c.Config.Compaction = policies[0]
	return c.execute(ctx, "writeamp", len(policies), func(m *execution) error {
		for _, engine := range m.engines {
			for _, policy := range supportedPolicies(engine, policies) {
				cfg := c.Config
				cfg.Engine, cfg.Compaction = engine, policy
				if err := host.CheckSpace(m.dir, cfg.LiveBytes()); err != nil {
					return err
				}
				sub := filepath.Join(m.dir, policy)
				if len(m.engines) > 1 {
					sub = filepath.Join(m.dir, engine+"-"+policy)
				}
				m.text.Header(append(cfg.Describe(), c.describeDir(sub, m.report))...)
				run, err := m.measure(ctx, sub, cfg, child.Task{Kind: "writeamp", Names: []string{over.Name}})
				if err != nil {
					return err
				}
				m.report.Runs = append(m.report.Runs, run)
				if err := c.cleanUp(m.dir, sub); err != nil {
					return err
				}
			}
		}
		m.report.Verdicts = report.Verdicts(m.report.Runs)
		m.text.WriteAmp(m.report.Runs)
		m.text.Verdicts(m.report.Verdicts)
		m.text.Printf("\n")
		for _, run := range m.report.Runs {
			m.text.Totals(run)
		}
		return nil
	})
}

// supportedPolicies returns the requested policies that engine supports, or "leveled" if it
// supports none of them.
func supportedPolicies(engine string, asked []string) []string {
	if engine == workload.Cambium {
		return asked
	}
	has := []string{"leveled"}
	if strings.HasPrefix(engine, "rocksdb") {
		has = []string{"leveled", "tiered"}
	}
	var both []string
	for _, p := range asked {
		if slices.Contains(has, p) {
			both = append(both, p)
		}
	}
	if both == nil {
		return has[:1]
	}
	return both
}

// distributions maps the values of --distribution to the overwrite workloads.
var distributions = map[string]*workload.Workload{"uniform": workload.Overwrite, "zipfian": workload.OverwriteZipfian}
