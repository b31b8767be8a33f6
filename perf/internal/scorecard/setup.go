package scorecard

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"github.com/cambiumdb/cambium/internal/tool/cli"
	"github.com/cambiumdb/cambium/perf/internal/runner"
	"github.com/cambiumdb/cambium/perf/internal/workload"
)

// Setup is a configuration and a sequence of workloads that run on one new database.
type Setup struct {
	Name   string
	Stages []runner.Stage

	keys                      int64
	valueSize, memory, budget cli.Size
	threads                   int    // 2 if zero
	sync                      string // "none" if empty
	only                      string // if set, only peers with this name prefix run the setup
	peersFrom                 string // if set, the peers' results come from that setup
}

const (
	mib = 1 << 20
	gib = 1 << 30
	// smallBudget leaves 20 MiB for the memtables and the cache. The rest has to hold kvbench
	// itself too, because the report compares the RSS of the whole process with the budget.
	smallBudget = 80 * mib
)

var (
	load          = runner.Stage{Workload: "fillrandom"}
	unsettledLoad = runner.Stage{Workload: "fillrandom", Unsettled: true}
	overwrite     = runner.Stage{Workload: "overwrite"}
	reads         = runner.Stage{Workload: "readrandom", Duration: 10 * time.Second}
	firstReads    = runner.Stage{Workload: "readrandom", Ops: 100_000}
	scans         = runner.Stage{Workload: "seekrandom", Duration: 10 * time.Second}
	multiGets     = runner.Stage{Workload: "multiget", Duration: 10 * time.Second}
	timedWrites   = runner.Stage{Workload: "overwrite", Duration: 5 * time.Second}
)

func stages(list ...runner.Stage) []runner.Stage { return list }

// setups lists the setups of the scorecard in the order in which they run.
var setups = []Setup{
	{Name: "base", keys: 1e6, valueSize: 1000, memory: gib, budget: 856 * mib, Stages: stages(load, overwrite, reads, scans)},
	{Name: "base-512", keys: 1e6, valueSize: 1000, memory: gib, budget: 512 * mib, only: workload.Cambium, peersFrom: "base", Stages: stages(load, overwrite)},
	{Name: "first", keys: 1e6, valueSize: 1000, memory: gib, budget: 856 * mib, Stages: stages(load, overwrite, firstReads)},
	{Name: "fresh", keys: 3e6, valueSize: 100, memory: gib, budget: 768 * mib, Stages: stages(unsettledLoad, reads, scans)},
	synced("sync-1", 1),
	synced("sync-16", 16),
	synced("sync-64", 64),
	{Name: "large", keys: 10e6, valueSize: 1000, memory: gib, budget: 856 * mib, only: "rocksdb", Stages: stages(load, reads, scans)},
	{Name: "cached", keys: 200_000, valueSize: 1000, memory: 4 * gib, budget: 2 * gib, Stages: stages(load, reads, scans)},
	// The budget is so small that more than nine gets in ten miss the cache.
	{Name: "cold", keys: 1e6, valueSize: 1000, memory: gib, budget: smallBudget, threads: 1, only: workload.Cambium, Stages: stages(load, reads, multiGets)},
}

func synced(name string, writers int) Setup {
	return Setup{
		Name:      name,
		keys:      20_000,
		valueSize: 1000,
		memory:    gib,
		budget:    856 * mib,
		threads:   writers,
		sync:      "per-write",
		Stages:    stages(load, timedWrites),
	}
}

// Growth returns the setups of "kvbench growth".
func Growth() []Setup {
	sized := func(name string, bytes int64) Setup {
		return Setup{Name: name, keys: bytes / (16 + 1000), valueSize: 1000, memory: gib, budget: 856 * mib, Stages: stages(load, reads)}
	}
	return []Setup{
		sized("1GiB", gib), sized("4GiB", 4*gib), sized("16GiB", 16*gib),
		// The filters and indexes of these keys are about twice the size of the block cache. The
		// peers are left out, because they would keep theirs in the page cache.
		{Name: "metadata", keys: 23e6, valueSize: 100, memory: gib, budget: smallBudget, only: workload.Cambium, Stages: stages(load, reads)},
	}
}

// FindGrowth looks up setups of Growth by name. Each argument may be a comma-separated list.
// Without names, it returns all of them.
func FindGrowth(names ...string) ([]Setup, error) {
	return find("size", Growth(), func(s Setup) string { return s.Name }, names)
}

// find returns the items with the given names, in the order of all.
func find[T any](kind string, all []T, nameOf func(T) string, names []string) ([]T, error) {
	wanted := workload.SplitList(strings.Join(names, ","))
	var known []string
	var found []T
	for _, item := range all {
		known = append(known, nameOf(item))
		if len(wanted) == 0 || slices.Contains(wanted, nameOf(item)) {
			found = append(found, item)
		}
	}
	for _, name := range wanted {
		if !slices.Contains(known, name) {
			return nil, cli.Usagef("unknown %s %q: want one of %s", kind, name, strings.Join(known, ", "))
		}
	}
	return found, nil
}

// Engines returns those of the given engines that run the setup. Cambium runs every setup.
func (s Setup) Engines(engines []string) []string {
	return slices.DeleteFunc(slices.Clone(engines), func(e string) bool {
		return e != workload.Cambium && !strings.HasPrefix(e, s.only)
	})
}

// Config returns base with the parameters of the setup.
func (s Setup) Config(base workload.Config) workload.Config {
	base.Keys, base.ValueSize, base.Memory, base.Budget = s.keys, s.valueSize, s.memory, s.budget
	base.Threads, base.Sync = cmp.Or(s.threads, 2), cmp.Or(s.sync, "none")
	return base
}

// Scaled returns the setup with its keys, memory and durations multiplied by scale. The memory
// stays at or above the engines' minimums.
func (s Setup) Scaled(scale float64) Setup {
	s.keys = max(1, int64(float64(s.keys)*scale))
	s.memory = max(workload.MinMemory, cli.Size(float64(s.memory/mib)*scale)*mib)
	s.budget = max(workload.MinBudget, cli.Size(float64(s.budget/mib)*scale)*mib)
	s.Stages = slices.Clone(s.Stages)
	for i, stage := range s.Stages {
		if stage.Ops > 0 {
			s.Stages[i].Ops = max(1, int64(float64(stage.Ops)*scale))
		}
		if stage.Duration > 0 {
			s.Stages[i].Duration = max(50*time.Millisecond, time.Duration(float64(stage.Duration)*scale))
		}
	}
	return s
}
