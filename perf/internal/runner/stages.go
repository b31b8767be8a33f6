package runner

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/cambiumdb/cambium/internal/tool/cli"
	"github.com/cambiumdb/cambium/perf/internal/host"
	"github.com/cambiumdb/cambium/perf/internal/report"
	"github.com/cambiumdb/cambium/perf/internal/workload"
)

// Stage is a workload with its own duration or number of operations.
type Stage struct {
	Workload string        `json:"workload"`
	Duration time.Duration `json:"duration_ns,omitempty"` // if 0, Ops applies
	Ops      int64         `json:"ops,omitempty"`         // if 0, the workload's default count applies
	// Unsettled starts the next stage as soon as the last write has returned.
	Unsettled bool `json:"unsettled,omitempty"`
}

// Stages runs the stages in order in dir, which must be empty. If a stage is unsettled, a last
// phase settles the engine, so that the run's totals include all the compactions that it caused.
func (b *Bench) Stages(ctx context.Context, dir string, stages []Stage) (report.Run, error) {
	if used := host.DiskUsage(dir); used > 0 {
		return report.Run{}, cli.Usagef("%s already contains %s: use a new --dir", dir, cli.Bytes(used))
	}
	own := *b // runStages changes the duration
	s, err := own.begin(dir)
	if err != nil {
		return report.Run{}, err
	}
	return s.end(s.runStages(ctx, stages))
}

func (s *session) runStages(ctx context.Context, stages []Stage) error {
	for round, stage := range stages {
		found, err := workload.Find(stage.Workload)
		if err != nil {
			return err
		}
		w := *found[0]
		w.FixedOps = cmp.Or(stage.Ops, w.FixedOps)
		w.Writes = w.Writes && !stage.Unsettled
		s.bench.Config.Duration = stage.Duration
		p, err := s.phase(ctx, &w, round)
		if err != nil {
			return fmt.Errorf("%s: %w", w.Name, err)
		}
		s.addPhase(p)
	}
	if !slices.ContainsFunc(stages, func(st Stage) bool { return st.Unsettled }) {
		return nil
	}
	p, err := s.measure(nil).finish(ctx, true)
	if err != nil {
		return err
	}
	p.Workload = "settle"
	p.Loop = "closed"
	p.Threads = s.bench.Config.Threads
	s.addPhase(p)
	return nil
}
