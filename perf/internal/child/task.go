package child

import (
	"context"
	"fmt"
	"strings"

	"github.com/cambiumdb/cambium/internal/tool/cli"
	"github.com/cambiumdb/cambium/internal/tool/dataset"
	"github.com/cambiumdb/cambium/perf/internal/report"
	"github.com/cambiumdb/cambium/perf/internal/runner"
	"github.com/cambiumdb/cambium/perf/internal/workload"
)

// Task describes one measurement of one engine. It is sent as JSON if a child process runs it.
type Task struct {
	Kind string `json:"kind"` // "run", "ycsb", "load", "writeamp", "space", "stages"
	// Names holds the workloads for "run", the workload letters for "ycsb", or the overwrite
	// workload for "writeamp".
	Names  []string       `json:"names,omitempty"`
	Load   LoadTask       `json:"load"`
	Stages []runner.Stage `json:"stages,omitempty"`
	// Profile is the value of runner.Bench.Profile.
	Profile string `json:"profile,omitempty"`
}

// LoadTask holds the parameters of a "load" task.
type LoadTask struct {
	Path     string `json:"path,omitempty"`     // data set file
	Generate int64  `json:"generate,omitempty"` // number of records to generate if Path is empty
	Verify   bool   `json:"verify,omitempty"`
}

// Source returns the display name of the data set and a function that opens it.
func (l LoadTask) Source(seed uint64) (name string, open func() (dataset.Source, error)) {
	if l.Path != "" {
		return l.Path, func() (dataset.Source, error) { return dataset.Open(l.Path) }
	}
	name = fmt.Sprintf("%s generated records that look like a package index (seed %d)", cli.Count(l.Generate), seed)
	return name, func() (dataset.Source, error) { return dataset.Generate(l.Generate, seed), nil }
}

// Run runs the task with b in dir.
func (task Task) Run(ctx context.Context, b *runner.Bench, dir string) (report.Run, error) {
	b.Profile = task.Profile
	switch task.Kind {
	case "stages":
		return b.Stages(ctx, dir, task.Stages)
	case "space":
		return b.Space(ctx, dir)
	case "run":
		workloads, err := workload.Find(task.Names...)
		if err != nil {
			return report.Run{}, err
		}
		return b.Run(ctx, dir, workloads)
	case "ycsb":
		workloads, err := workload.FindYCSB(task.Names...)
		if err != nil {
			return report.Run{}, err
		}
		return b.YCSB(ctx, dir, workloads)
	case "load":
		name, open := task.Load.Source(b.Config.Seed)
		run, err := b.Load(ctx, dir, open, task.Load.Verify)
		if run.DataSet != nil {
			run.DataSet.Name = name
		}
		return run, err
	case "writeamp":
		return b.WriteAmp(ctx, dir, strings.Join(task.Names, ","))
	}
	return report.Run{}, cli.Usagef("unknown task kind %q", task.Kind)
}
