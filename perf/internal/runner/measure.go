package runner

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/cambiumdb/cambium/internal/tool/cli"
	"github.com/cambiumdb/cambium/perf/internal/adapter"
	"github.com/cambiumdb/cambium/perf/internal/host"
	"github.com/cambiumdb/cambium/perf/internal/report"
	"github.com/cambiumdb/cambium/perf/internal/workload"
)

// measurement holds the counter values at the start of a phase, from which finish computes the
// phase's results.
type measurement struct {
	s        *session
	workers  []*worker
	stats    adapter.Stats
	counters host.Counters
	device   host.DeviceReads
	sampler  *sampler
	start    time.Time
}

func (s *session) measure(workers []*worker) *measurement {
	m := &measurement{s: s, workers: workers, counters: host.ReadCounters(), stats: s.Engine.Stats()}
	m.device = host.ReadDevice(s.Dir)
	s.takeJobs(time.Now())
	host.ResetPeakRSS()
	m.sampler = startSampler(s.Engine, s.Dir, m.stats, workers)
	m.start = time.Now()
	return m
}

// finish must be called when the last operation has returned. It settles the engine if settle is
// true, and fills in all fields of the phase that do not depend on the workload.
func (m *measurement) finish(ctx context.Context, settle bool) (p report.Phase, err error) {
	p.Elapsed = time.Since(m.start)
	for _, w := range m.workers {
		if !w.background {
			p.Ops += w.done.Load()
		}
	}
	if s := p.Elapsed.Seconds(); s > 0 {
		p.Throughput = float64(p.Ops) / s
	}
	user := m.mergeWorkers(&p)
	m.s.userBytes += user

	end, now := host.ReadCounters(), m.s.Engine.Stats()
	if settle {
		a := report.NewAmplification(user, now.Since(m.stats).Writes, m.counters, end, m.s.fs)
		p.AtEnd = &a
		if p.Settle, err = m.s.settle(ctx); err == nil {
			end, now = host.ReadCounters(), m.s.Engine.Stats()
			a := report.NewAmplification(user, now.Since(m.stats).Writes, m.counters, end, m.s.fs)
			p.Settled = &a
		}
	}
	p.Series, p.Space, p.Runs = m.sampler.finish()
	p.Space.Live = m.s.LiveBytes
	gained := now.Since(m.stats)
	p.Stalls, p.Reads, p.Levels, p.FlushBytes = gained.Stalls, gained.Reads, gained.Levels, now.FlushBytes
	for _, l := range p.Levels {
		p.Space.Tables += l.Bytes
	}
	p.CacheBytes = now.CacheBytes
	p.Process = end.Since(m.counters)
	p.Process.DeviceReads = host.ReadDevice(m.s.Dir).Share(m.device, p.Process.ReadBytes)
	p.Jobs, p.JobsOmitted = m.s.takeJobs(m.start)
	return p, err
}

// maxJobs limits the number of flushes and compactions that a report lists for one phase.
const maxJobs = 5000

// takeJobs returns the flushes and compactions that have finished since the previous call, sorted
// by start time. If there are more than maxJobs, it drops the shortest and returns their number.
func (s *session) takeJobs(start time.Time) (jobs []report.Job, omitted int) {
	reporter, ok := s.Engine.(adapter.JobReporter)
	if !ok {
		return nil, 0
	}
	for _, e := range reporter.TakeJobs() {
		e.At = e.Start.Sub(start)
		jobs = append(jobs, e.Job)
	}
	if omitted = len(jobs) - maxJobs; omitted > 0 {
		slices.SortStableFunc(jobs, func(a, b report.Job) int { return cmp.Compare(b.Duration, a.Duration) })
		jobs = jobs[:maxJobs]
	}
	slices.SortStableFunc(jobs, func(a, b report.Job) int { return cmp.Compare(a.At, b.At) })
	return jobs, max(0, omitted)
}

// mergeWorkers merges the workers' latencies and problems into p. It returns the number of user
// bytes that they wrote.
func (m *measurement) mergeWorkers(p *report.Phase) (user int64) {
	var wrong int64
	var messages []string
	for kind := range workload.NumActionKinds {
		all := report.NewHistogram()
		for _, w := range m.workers {
			all.Merge(w.hist[kind])
		}
		if l := all.Summary(kind.String()); l.Count > 0 {
			p.Latency = append(p.Latency, l)
		}
	}
	for _, w := range m.workers {
		user += w.UserBytes
		if !w.background {
			p.Slowest = max(p.Slowest, w.slowest)
		}
		wrong += w.wrong
		messages = append(messages, w.problems[:min(len(w.problems), maxProblems-len(messages))]...)
	}
	p.Problems = append(p.Problems, messages...)
	if more := wrong - int64(len(messages)); more > 0 {
		p.Problems = append(p.Problems, fmt.Sprintf("and %s more wrong results", cli.Count(more)))
	}
	return user
}

// settle flushes the engine, waits for its background work and returns the elapsed time.
func (s *session) settle(ctx context.Context) (time.Duration, error) {
	bar := s.bench.bar("settling", "", 0)
	defer bar.Finish()
	start := time.Now()
	if err := s.Engine.Settle(ctx); err != nil {
		return time.Since(start), fmt.Errorf("settle: %w", err)
	}
	return time.Since(start), nil
}
