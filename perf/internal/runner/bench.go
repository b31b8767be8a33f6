package runner

import (
	"context"
	"errors"
	"fmt"
	"os"
	"runtime/pprof"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/cambiumdb/cambium/internal/base/sysinfo"
	"github.com/cambiumdb/cambium/internal/tool/cli"
	"github.com/cambiumdb/cambium/perf/internal/adapter"
	"github.com/cambiumdb/cambium/perf/internal/host"
	"github.com/cambiumdb/cambium/perf/internal/report"
	"github.com/cambiumdb/cambium/perf/internal/workload"
)

// Bench runs sequences of workloads against one engine.
type Bench struct {
	Open   adapter.Opener
	Config workload.Config
	// Progress, if set, starts a progress bar for a step. total is 0 if it is unknown.
	Progress func(label, unit string, total int64) *cli.Progress
	// OnPhase, if set, is called with each completed phase.
	OnPhase func(report.Phase)
	// Profile, if set, is a path prefix. Each workload writes a CPU profile to the file
	// PREFIX-WORKLOAD.pprof. The profile includes the wait for compactions to settle.
	Profile string
}

// Run opens the engine in dir, runs the workloads in order and closes the engine. If the first
// workload is not a fill and the directory lacks the configured keys, Run prepends fillrandom.
//
// Wrong read results and mismatched write counters are recorded as problems in the result. Run
// returns an error only if the measurement could not finish.
func (b *Bench) Run(ctx context.Context, dir string, workloads []*workload.Workload) (report.Run, error) {
	s, err := b.begin(dir)
	if err != nil {
		return report.Run{}, err
	}
	err = s.sequence(ctx, workloads)
	return s.end(err)
}

// YCSB loads the records into an empty directory and runs the given core workloads in order.
// Records that workloads D and E insert remain for the later workloads.
func (b *Bench) YCSB(ctx context.Context, dir string, workloads []*workload.Workload) (report.Run, error) {
	if used := host.DiskUsage(dir); used > 0 {
		return report.Run{}, cli.Usagef("%s already contains %s: ycsb needs an empty directory", dir, cli.Bytes(used))
	}
	if b.Config.KeySize < workload.HashedKeySize {
		return report.Run{}, cli.Usagef("--key-size %d: keys of YCSB records need at least %d bytes", b.Config.KeySize, workload.HashedKeySize)
	}
	s, err := b.begin(dir)
	if err != nil {
		return report.Run{}, err
	}
	return s.end(s.runPhases(ctx, append([]*workload.Workload{workload.YCSBLoad}, workloads...)))
}

// session is one run in progress. It holds an open engine and the results so far.
type session struct {
	bench         *Bench
	Engine        adapter.Engine
	Dir           string
	fs            string
	startCounters host.Counters
	userBytes     int64    // user bytes written so far
	LiveBytes     int64    // bytes of the keys and values that currently exist
	records       int64    // current number of YCSB records
	buffers       [][]byte // value buffer of each worker, reused across phases
	Run           report.Run
}

// begin validates the configuration and opens the engine in dir. The caller must call end.
func (b *Bench) begin(dir string) (*session, error) {
	if err := b.Config.Validate(); err != nil {
		return nil, err
	}
	if err := os.MkdirAll(dir, 0o777); err != nil {
		return nil, fmt.Errorf("create benchmark directory: %w", err)
	}
	s := &session{bench: b, Dir: dir, startCounters: host.ReadCounters()}
	s.fs, _, _ = sysinfo.FileSystem(dir)
	s.Run = report.Run{Name: b.Config.Name(), Config: b.Config}
	var err error
	if s.Engine, err = b.Open(dir, b.Config); err != nil {
		return nil, err
	}
	return s, nil
}

// end closes the engine and returns the results. err is the outcome of the run. end computes the
// run's totals only if err is nil, and joins err with any error from closing.
func (s *session) end(err error) (report.Run, error) {
	if err == nil {
		s.Run.Totals.Writes = report.NewAmplification(s.userBytes, s.Engine.Stats().Writes, s.startCounters, host.ReadCounters(), s.fs)
		if p := s.Run.Totals.Writes.Problem(); p != "" {
			s.Run.Problems = append(s.Run.Problems, s.Run.Name+": "+p)
		}
		for _, p := range s.Run.Phases {
			s.Run.Totals.PeakRSS = max(s.Run.Totals.PeakRSS, p.Process.PeakRSS)
		}
	}
	return s.Run, errors.Join(err, s.Engine.Close())
}

func (s *session) sequence(ctx context.Context, workloads []*workload.Workload) error {
	present := s.hasKeys()
	if present {
		s.LiveBytes = s.bench.Config.LiveBytes()
	} else if len(workloads) > 0 && !workloads[0].Fill {
		fill, err := workload.Find("fillrandom")
		if err != nil {
			return err
		}
		workloads = append(fill, workloads...)
	}
	return s.runPhases(ctx, workloads)
}

// runPhases runs one phase for each workload. With AutoRate, it repeats each workload other than a
// fill in an open loop.
func (s *session) runPhases(ctx context.Context, workloads []*workload.Workload) error {
	for round, w := range workloads {
		p, err := s.phase(ctx, w, round)
		if err != nil {
			return fmt.Errorf("%s: %w", w.Name, err)
		}
		s.addPhase(p)
		if s.bench.Config.Rate != workload.AutoRate || w.Fill {
			continue
		}
		if p, err = s.openLoopPhase(ctx, w, round+len(workloads), p); err != nil {
			return fmt.Errorf("%s: %w", w.Name, err)
		}
		s.addPhase(p)
	}
	return nil
}

// openLoopPhase repeats w in an open loop, at a fraction of the throughput that the preceding
// closed-loop phase achieved.
func (s *session) openLoopPhase(ctx context.Context, w *workload.Workload, round int, closed report.Phase) (report.Phase, error) {
	was := s.bench
	defer func() { s.bench = was }()
	open := *was
	open.Config.Rate = workload.Rate(max(1, workload.OpenLoopFraction*closed.Throughput))
	open.Config.Ops = max(1, closed.Ops/3)
	s.bench = &open
	p, err := s.phase(ctx, w, round)
	p.Workload += "-open"
	return p, err
}

// addPhase appends a completed phase to the run.
func (s *session) addPhase(p report.Phase) {
	s.Run.Phases = append(s.Run.Phases, p)
	if s.bench.OnPhase != nil {
		s.bench.OnPhase(p)
	}
}

// hasKeys samples 16 keys and reports whether the engine already holds the configured data set.
func (s *session) hasKeys() bool {
	c := s.bench.Config
	values := workload.NewValues(c.Seed, c.Compressible)
	for i := range int64(16) {
		index := i * (c.Keys - 1) / 15
		ok := false
		found, err := s.Engine.Get(workload.AppendKey(nil, c.KeySize, index, false), func(v []byte) {
			ok = len(v) == int(c.ValueSize) && values.BelongsTo(v, index)
		})
		if err != nil || !found || !ok {
			return false
		}
	}
	return true
}

// phase runs one workload. If the workload writes, phase then settles the engine and records the
// write amplification both before and after.
func (s *session) phase(ctx context.Context, w *workload.Workload, round int) (p report.Phase, err error) {
	stopProfile, err := s.bench.startProfile(w.Name)
	if err != nil {
		return p, err
	}
	defer func() { err = errors.Join(err, stopProfile()) }()
	c := s.bench.Config
	if s.records == 0 {
		s.records = c.Keys
	}
	stream := w.StreamOver(c, round, s.records)
	main := &scheduler{stream: stream, ops: w.Ops(c), rate: float64(max(0, c.Rate)), hashed: w.Hashed}
	if w.Inserts {
		main.records = newInsertTracker(s.records)
	}
	if c.Duration > 0 && !w.Fill && w.FixedOps == 0 {
		main.ops, main.deadline = 0, c.Duration
	}
	workers := make([]*worker, 0, c.Threads+1)
	for i := range c.Threads {
		workers = append(workers, s.newWorker(i, c, main, false))
	}
	var side *scheduler
	if w.Background != nil {
		side = &scheduler{stream: w.Background.Stream(c, round)}
		workers = append(workers, s.newWorker(c.Threads, c, side, true))
	}

	m := s.measure(workers)
	main.start = m.start
	if side != nil {
		side.start = m.start
	}
	if err := s.runWorkers(ctx, w.Name, main, side, workers); err != nil {
		m.sampler.finish()
		return report.Phase{}, err
	}
	if w.Fill {
		s.LiveBytes = c.LiveBytes()
	}
	if w.Inserts {
		s.LiveBytes += (main.records.count() - s.records) * (int64(c.KeySize) + int64(c.ValueSize))
		s.records = main.records.count()
	}
	p, err = m.finish(ctx, w.Writes)
	p.Workload = w.Name
	p.Threads = c.Threads
	p.StreamHash = fmt.Sprintf("%016x", stream.Hash(workload.HashedOps))
	p.Loop = "closed"
	if c.Rate > 0 {
		p.Loop, p.Rate = "open", float64(c.Rate)
	}
	return p, err
}

// runWorkers runs the workers to completion. Background workers stop when the foreground workers
// have finished.
func (s *session) runWorkers(ctx context.Context, label string, main, side *scheduler, workers []*worker) error {
	bar := s.bench.bar(label, "ops", main.ops)
	stop := trackProgress(bar, main, workers)
	defer stop()
	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error {
		own, ctx := errgroup.WithContext(ctx)
		for _, w := range workers {
			if !w.background {
				own.Go(func() error { return w.run(ctx) })
			}
		}
		err := own.Wait()
		if side != nil {
			side.stopped.Store(true)
		}
		return err
	})
	for _, w := range workers {
		if w.background {
			g.Go(func() error { return w.run(ctx) })
		}
	}
	return g.Wait()
}

// startProfile starts the CPU profile of a workload if Profile is set.
func (b *Bench) startProfile(name string) (stop func() error, err error) {
	if b.Profile == "" {
		return func() error { return nil }, nil
	}
	if b.Config.Rate > 0 {
		name += "-open"
	}
	f, err := os.Create(b.Profile + "-" + name + ".pprof")
	if err != nil {
		return nil, err
	}
	if err := pprof.StartCPUProfile(f); err != nil {
		return nil, errors.Join(err, f.Close())
	}
	return func() error {
		pprof.StopCPUProfile()
		return f.Close()
	}, nil
}

func (b *Bench) bar(label, unit string, total int64) *cli.Progress {
	if b.Progress == nil {
		return nil
	}
	return b.Progress(label, unit, total)
}

// trackProgress updates bar by polling the workers' counters, so that the workers do not contend on
// a shared counter.
func trackProgress(bar *cli.Progress, main *scheduler, workers []*worker) (stop func()) {
	if bar == nil {
		return func() {}
	}
	quit, done := make(chan struct{}), make(chan struct{})
	go func() {
		defer close(done)
		tick := time.NewTicker(100 * time.Millisecond)
		defer tick.Stop()
		var shown int64
		for {
			select {
			case <-tick.C:
				var n int64
				for _, w := range workers {
					if !w.background {
						n += w.done.Load()
					}
				}
				bar.Add(n - shown)
				shown = n
				if main.deadline > 0 {
					bar.At(int64(time.Since(main.start)), int64(main.deadline))
				}
			case <-quit:
				return
			}
		}
	}()
	return func() {
		close(quit)
		<-done
		bar.Finish()
	}
}
