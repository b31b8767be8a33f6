package runner

import (
	"context"
	"fmt"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/cambiumdb/cambium/perf/internal/report"
	"github.com/cambiumdb/cambium/perf/internal/workload"
)

// Step describes a phase with custom operations. The workers call Do for each i in [0, Ops). Then
// Wait, if set, is called as part of the phase. A step with only Wait measures an idle period.
type Step struct {
	Name    string
	Ops     int64
	Threads int // if 0, Config.Threads
	Settle  bool
	Do      func(w *Worker, i int64) error
	Wait    func(ctx context.Context) error
}

// RunStep runs st and adds it to the run as a phase.
func (s *Session) RunStep(ctx context.Context, st Step) (report.Phase, error) {
	threads := st.Threads
	if threads == 0 {
		threads = s.bench.Config.Threads
	}
	workers := make([]*Worker, threads)
	for i := range workers {
		workers[i] = s.newWorker(i, s.bench.Config, nil, false)
	}
	bar := s.bench.bar(st.Name, "ops", st.Ops)
	stop := trackProgress(bar, &scheduler{}, workers)
	m := s.measure(workers)
	var next atomic.Int64
	g, gctx := errgroup.WithContext(ctx)
	for _, w := range workers {
		g.Go(func() error {
			for gctx.Err() == nil {
				i := next.Add(1) - 1
				if i >= st.Ops {
					return nil
				}
				if err := st.Do(w, i); err != nil {
					return fmt.Errorf("operation %d: %w", i, err)
				}
			}
			return gctx.Err()
		})
	}
	err := g.Wait()
	if err == nil && st.Wait != nil {
		err = st.Wait(ctx)
	}
	stop()
	if err != nil {
		m.sampler.finish()
		return report.Phase{}, fmt.Errorf("%s: %w", st.Name, err)
	}
	p, err := m.finish(ctx, st.Settle)
	if err != nil {
		return p, fmt.Errorf("%s: %w", st.Name, err)
	}
	p.Workload, p.Loop, p.Threads = st.Name, "closed", threads
	s.addPhase(p)
	return p, nil
}

// Timed calls do and records its latency as an operation of the given kind on w.Key.
func (w *Worker) Timed(kind workload.ActionKind, do func() error) error {
	startTime := time.Now()
	if err := do(); err != nil {
		return fmt.Errorf("%s %q: %w", kind, w.Key, err)
	}
	took := time.Since(startTime)
	w.slowest = max(w.slowest, took)
	w.record(kind, took)
	return nil
}

// RunWorkload runs the named workload as a phase. If change is not nil, it modifies the
// configuration for this phase only.
func (s *Session) RunWorkload(ctx context.Context, name string, change func(c *workload.Config)) (report.Phase, error) {
	w, err := workload.Find(name)
	if err != nil {
		return report.Phase{}, err
	}
	was := s.bench
	changed := *was
	if change != nil {
		change(&changed.Config)
	}
	s.bench = &changed
	defer func() { s.bench = was }()
	p, err := s.phase(ctx, w[0], s.RoundOffset+len(s.Run.Phases))
	if err != nil {
		return p, fmt.Errorf("%s: %w", name, err)
	}
	s.addPhase(p)
	return p, nil
}
