package cluster

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/cambiumdb/cambium/internal/tool/cli"
	"github.com/cambiumdb/cambium/perf/internal/loadgen"
	perfreport "github.com/cambiumdb/cambium/perf/internal/report"
)

// engineBench is the benchmark of one engine in one round.
type engineBench struct {
	*bench
	dir       string
	servers   *servers
	generator *loadgen.Process
	result    engineRun
	steps     uint64 // number of steps sent to the generator so far
}

// forEach calls do for each engine and stops at the first error.
func forEach(all []*engineBench, do func(*engineBench) error) error {
	for _, m := range all {
		if err := do(m); err != nil {
			return fmt.Errorf("%s: %w", m.result.Engine, err)
		}
	}
	return nil
}

// interleaved reports whether the engines run at the same time and alternate in time slices.
// Open-loop runs do not: an engine that idles while the others run may lose memory to the operating
// system.
func (b *bench) interleaved() bool {
	return len(b.cfg.Peers) > 0 && b.cfg.Rate == maxRate && len(b.cfg.Chaos) == 0 && b.profileDir == ""
}

// runSteps writes every key once and then measures each mix, either for one engine or interleaved
// for several.
func (b *bench) runSteps(ctx context.Context, all []*engineBench) error {
	if b.cfg.Scenario == mission {
		return forEach(all, func(m *engineBench) error { return m.runMission(ctx) })
	}
	if err := forEach(all, func(m *engineBench) error { return m.fill(ctx) }); err != nil {
		return err
	}
	for _, mix := range b.cfg.Mixes {
		var err error
		if b.interleaved() {
			err = b.measureInterleaved(ctx, all, mix)
		} else {
			err = forEach(all, func(m *engineBench) error { return m.measureAlone(ctx, mix) })
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// fill writes every key once.
func (m *engineBench) fill(ctx context.Context) error {
	r, err := m.runStep(ctx, loadgen.Step{Op: loadgen.OpFill})
	if err == nil {
		m.progressf("  wrote %s keys in %s\n", cli.Count(r.OK), cli.Seconds(r.Elapsed))
	}
	return err
}

// measureAlone measures a mix at the configured rate. For halfRate, it first measures the maximum
// throughput, without faults.
func (m *engineBench) measureAlone(ctx context.Context, mix Mix) error {
	rate := float64(m.cfg.Rate)
	if m.cfg.Rate == halfRate {
		if err := m.measureStep(ctx, mix, 0, nil); err != nil {
			return err
		}
		rate = m.result.Steps[len(m.result.Steps)-1].Throughput / 2
	}
	return m.measureStep(ctx, mix, rate, m.cfg.Chaos)
}

// timeSlice is how long each engine runs before the next one does.
const timeSlice = time.Second

// measureInterleaved measures a mix in a closed loop, alternating between the engines. A machine's
// speed can drift considerably within a minute, and alternating exposes all engines to the same
// drift.
func (b *bench) measureInterleaved(ctx context.Context, all []*engineBench, mix Mix) error {
	if err := forEach(all, func(m *engineBench) error { return m.warmUp(ctx, loadgen.Step{Op: loadgen.OpLoad, Mix: mix}) }); err != nil {
		return err
	}
	list := make([]stepResult, len(all))
	since := make([]func() *time.Duration, len(all))
	wakeups := make([]perfreport.Histogram, len(all))
	for i, m := range all {
		list[i].Name = mix.Name
		list[i].Costs = m.servers.costsSoFar(ctx)
		delete(list[i].Costs, diskReads) // they would include those of the other engines
		since[i] = m.servers.cpu()
		wakeups[i] = perfreport.NewHistogram()
	}
	parts := max(1, int(b.cfg.Duration/timeSlice))
	for part := range parts {
		// Rotate the order, since an engine's background work may spill into the next slice.
		for i := range all {
			at := (part + i) % len(all)
			stop := measureWakeups(wakeups[at])
			result, err := all[at].runStep(ctx, loadgen.Step{
				Op:       loadgen.OpLoad,
				Mix:      mix,
				Duration: b.cfg.Duration / time.Duration(parts),
				Continue: part < parts-1,
			})
			stop()
			if err != nil {
				return fmt.Errorf("%s: %w", all[at].result.Engine, err)
			}
			list[at].Result = result
		}
	}
	for i, m := range all {
		list[i].Duration, list[i].ServerCPU, list[i].ServerRSS = b.cfg.Duration, since[i](), m.servers.resident()
		list[i].Costs = m.servers.costsSoFar(ctx).since(list[i].Costs)
		list[i].Wakeups = new(wakeups[i].Summary("wake-up"))
		m.record(list[i])
	}
	return nil
}

func (m *engineBench) runStep(ctx context.Context, s loadgen.Step) (loadgen.Result, error) {
	m.steps++
	s.Number = m.steps
	result, err := m.generator.Run(ctx, s)
	if err == nil {
		err = m.servers.check()
	}
	return result, err
}

// warmUp runs the coming load without measuring it, so that background work left by the previous
// load does not affect the results.
func (m *engineBench) warmUp(ctx context.Context, s loadgen.Step) error {
	s.Duration = min(warmup, m.cfg.Duration)
	_, err := m.runStep(ctx, s)
	return err
}

// measureWithFaults warms up, and then runs s while it performs the actions of plan.
func (m *engineBench) measureWithFaults(ctx context.Context, name string, s loadgen.Step, plan []action) (measured stepResult, err error) {
	if err := m.warmUp(ctx, s); err != nil {
		return measured, err
	}
	return m.measureNow(ctx, name, s, plan)
}

// measureNow is like measureWithFaults without the warm-up.
func (m *engineBench) measureNow(ctx context.Context, name string, s loadgen.Step, plan []action) (measured stepResult, err error) {
	measured.Name = name
	before := m.servers.costsSoFar(ctx)
	used := m.servers.cpu()
	g, gctx := errgroup.WithContext(ctx)
	ended := make(chan struct{})
	g.Go(func() error { return m.injectFaults(gctx, plan, ended) })
	if m.profileDir != "" {
		s.Profile = m.profileName(name, "clients")
		m.profileServers(gctx, g, name, s.Duration, ended)
	}
	wakeups := perfreport.NewHistogram()
	stop := measureWakeups(wakeups)
	measured.Result, err = m.runStep(ctx, s)
	stop()
	measured.Wakeups = new(wakeups.Summary("wake-up"))
	close(ended)
	err = cmp.Or(err, g.Wait())
	measured.ServerCPU = used()
	measured.ServerRSS = m.servers.resident()
	if len(plan) == 0 { // a restart resets a node's counters
		measured.Costs = m.servers.costsSoFar(ctx).since(before)
	}
	return measured, err
}

// measureStep measures a mix while it injects the faults in chaos, and then checks the keys.
func (m *engineBench) measureStep(ctx context.Context, mix Mix, rate float64, chaos []event) error {
	s := loadgen.Step{Op: loadgen.OpLoad, Mix: mix, Rate: rate, Duration: m.cfg.Duration}
	measured, err := m.measureWithFaults(ctx, stepName(mix, rate, m.cfg.Rate), s, schedule(chaos, m.cfg.Duration))
	if err != nil {
		return err
	}
	if len(chaos) > 0 {
		if measured.Recovery, err = m.recover(ctx); err != nil {
			return err
		}
		if err := m.verify(ctx, measured.Recovery); err != nil {
			return err
		}
	}
	if mix.Plain {
		if measured.Unsettled, err = m.overwriteAll(ctx); err != nil {
			return err
		}
	}
	m.record(measured)
	return nil
}

// overwriteAll puts every key once without a context, and returns the number of keys that a read
// then does not find with only that value.
func (m *engineBench) overwriteAll(ctx context.Context) (*int64, error) {
	if _, err := m.runStep(ctx, loadgen.Step{Op: loadgen.OpFill, Mix: Mix{Plain: true}}); err != nil {
		return nil, err
	}
	r, err := m.readAll(ctx)
	return new(min(r.Siblings+r.Stale+r.Missing+r.Wrong, m.cfg.Keys)), err
}

// record prints a progress line and adds a step to the results.
func (m *engineBench) record(measured stepResult) {
	summary := fmt.Sprintf("%s/s, p99 %s", cli.Count(int64(measured.Throughput)), cli.Seconds(measured.mainLatency().P99))
	if n := measured.Failed + measured.Unknown; n > 0 {
		summary += fmt.Sprintf(", %s errors", cli.Count(n))
	}
	m.progressf("  %-9s %-8s %s\n", measured.Name, m.result.Engine, summary)
	m.result.Steps = append(m.result.Steps, measured)
}

// stepName returns a step's name in the report. For halfRate, the open-loop step gets the suffix
// "-half".
func stepName(mix Mix, rate float64, asked Rate) string {
	if asked == halfRate && rate > 0 {
		return mix.Name + "-half"
	}
	return mix.Name
}

// injectFaults performs each action of plan at its scheduled time, until ended is closed.
func (m *engineBench) injectFaults(ctx context.Context, plan []action, ended <-chan struct{}) error {
	start := time.Now()
	for _, next := range plan {
		select {
		case <-time.After(time.Until(start.Add(next.at))):
		case <-ended:
			return nil
		case <-ctx.Done():
			return context.Cause(ctx)
		}
		if m.cfg.Scenario == "" {
			m.progressf("  %s %s\n", next.verb, next.node)
		}
		if err := m.servers.apply(ctx, next); err != nil {
			return err
		}
	}
	return nil
}

// recover heals all faults, and waits for Cambium's nodes to converge.
func (m *engineBench) recover(ctx context.Context) (*recovery, error) {
	r := &recovery{}
	g, gctx := errgroup.WithContext(ctx)
	g.Go(func() error { return m.servers.recover(gctx) })
	if m.result.Engine == loadgen.Cambium {
		g.Go(func() error { return awaitConvergence(gctx, m.servers.endpoints(), r) })
	}
	return r, g.Wait()
}

// readAll checks every key, and prints the reasons of any retries.
func (m *engineBench) readAll(ctx context.Context) (loadgen.Result, error) {
	result, err := m.runStep(ctx, loadgen.Step{Op: loadgen.OpVerify})
	for _, reason := range slices.Sorted(maps.Keys(result.Errors)) {
		m.progressf("  %s retries: %s\n", cli.Count(result.Errors[reason]), reason)
	}
	return result, err
}

// verify reads every key, and records the losses in r.
func (m *engineBench) verify(ctx context.Context, r *recovery) error {
	result, err := m.readAll(ctx)
	r.Lost = result.Stale + result.Missing + result.Wrong
	r.Siblings = result.Siblings
	r.Verified = true
	return err
}
