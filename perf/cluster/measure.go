package cluster

import (
	"context"
	"fmt"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/cambiumdb/cambium/internal/cli"
	"github.com/cambiumdb/cambium/perf/internal/loadgen"
)

// engineBench is an engine in one round.
type engineBench struct {
	*bench
	dir       string
	servers   *servers
	generator *loadgen.Process
	result    engineRun
	steps     uint64 // of steps so far
}

// forEach calls do with each engine, up to the first error.
func forEach(all []*engineBench, do func(*engineBench) error) error {
	for _, m := range all {
		if err := do(m); err != nil {
			return fmt.Errorf("%s: %w", m.result.Engine, err)
		}
	}
	return nil
}

// interleaved reports whether engines are measured together. What has a rate is not: an engine that has had nothing to do for half a minute, as long as the
// others take, may have lost memory to the system.
func (b *bench) interleaved() bool {
	return len(b.cfg.Peers) > 0 && b.cfg.Rate == MaxRate && len(b.cfg.Chaos) == 0 && b.profileDir == ""
}

// runSteps fills every key once and then measures each mix: of one engine alone, or of several in turns.
func (b *bench) runSteps(ctx context.Context, all []*engineBench) error {
	if err := forEach(all, func(m *engineBench) error {
		_, err := m.runStep(ctx, loadgen.Step{Op: loadgen.OpFill})
		return err
	}); err != nil {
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

// measureAlone measures a mix at the rate that is asked for, which may be half of what goes.
func (m *engineBench) measureAlone(ctx context.Context, mix Mix) error {
	rate := float64(m.cfg.Rate)
	if m.cfg.Rate == HalfRate {
		if err := m.measureStep(ctx, mix, 0, nil); err != nil {
			return err
		}
		rate = m.result.Steps[len(m.result.Steps)-1].Throughput / 2
	}
	return m.measureStep(ctx, mix, rate, m.cfg.Chaos)
}

// timeSlice is how long an engine is measured until it is the next one's turn.
const timeSlice = time.Second

// measureInterleaved measures a mix in a closed loop. Engines take turns, since a machine may be faster by a third a minute later: so all of them have the same
// of it.
func (b *bench) measureInterleaved(ctx context.Context, all []*engineBench, mix Mix) error {
	if err := forEach(all, func(m *engineBench) error { return m.warmUp(ctx, mix, 0) }); err != nil {
		return err
	}
	list, since := make([]stepResult, len(all)), make([]func() *time.Duration, len(all))
	for i, m := range all {
		list[i].Name, since[i] = mix.Name, m.servers.cpu()
	}
	parts := max(1, int(b.cfg.Duration/timeSlice))
	for part := range parts {
		for i := range all { // who follows whom changes: an engine may have something left to do when its turn is over
			at := (part + i) % len(all)
			load, err := all[at].runStep(ctx, loadgen.Step{Op: loadgen.OpLoad, Mix: mix, Duration: b.cfg.Duration / time.Duration(parts), Continue: part < parts-1})
			if err != nil {
				return fmt.Errorf("%s: %w", all[at].result.Engine, err)
			}
			list[at].Result = load
		}
	}
	for i, m := range all {
		list[i].Duration, list[i].ServerCPU = b.cfg.Duration, since[i]()
		m.record(list[i])
	}
	return nil
}

func (m *engineBench) runStep(ctx context.Context, s loadgen.Step) (loadgen.Result, error) {
	m.steps++
	s.Number = m.steps
	load, err := m.generator.Run(ctx, s)
	if err == nil {
		err = m.servers.check()
	}
	return load, err
}

// warmUp puts the load on servers that is to be measured, so that what another load has left to do does not count.
func (m *engineBench) warmUp(ctx context.Context, mix Mix, rate float64) error {
	_, err := m.runStep(ctx, loadgen.Step{Op: loadgen.OpLoad, Mix: mix, Rate: rate, Duration: min(warmup, m.cfg.Duration)})
	return err
}

// measureStep measures a mix, with what is done to servers meanwhile.
func (m *engineBench) measureStep(ctx context.Context, mix Mix, rate float64, chaos []Event) error {
	if err := m.warmUp(ctx, mix, rate); err != nil {
		return err
	}
	got := stepResult{Name: stepName(mix, rate, m.cfg.Rate)}
	used := m.servers.cpu()
	g, gctx := errgroup.WithContext(ctx)
	ended := make(chan struct{})
	g.Go(func() error { return m.injectFaults(gctx, schedule(chaos, m.cfg.Duration), ended) })
	s := loadgen.Step{Op: loadgen.OpLoad, Mix: mix, Rate: rate, Duration: m.cfg.Duration}
	if m.profileDir != "" {
		s.Profile = m.profileName(got.Name, "clients")
		m.profileServers(gctx, g, got.Name, ended)
	}
	var err error
	got.Result, err = m.runStep(ctx, s)
	close(ended)
	if other := g.Wait(); err == nil {
		err = other
	}
	if err != nil {
		return err
	}
	got.ServerCPU = used()
	if len(chaos) > 0 {
		if got.Recovery, err = m.recover(ctx); err != nil {
			return err
		}
	}
	m.record(got)
	return nil
}

// record keeps what was measured.
func (m *engineBench) record(got stepResult) {
	m.progressf("  %-9s %-8s %s/s, p99 %s\n", got.Name, m.result.Engine, cli.Count(int64(got.Throughput)), cli.Seconds(got.mainLatency().P99))
	m.result.Steps = append(m.result.Steps, got)
}

// stepName tells a step's closed loop from its open one where both are measured.
func stepName(mix Mix, rate float64, asked Rate) string {
	if asked == HalfRate && rate > 0 {
		return mix.Name + "-half"
	}
	return mix.Name
}

// injectFaults does to servers what is planned, until the load has ended.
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
		m.progressf("  %s %s\n", next.verb, next.node)
		if err := m.servers.apply(ctx, next); err != nil {
			return err
		}
	}
	return nil
}

// recover has all servers serve again, waits until they hold the same, and reads everything.
func (m *engineBench) recover(ctx context.Context) (*recovery, error) {
	r := &recovery{}
	g, gctx := errgroup.WithContext(ctx)
	g.Go(func() error { return m.servers.recover(gctx) })
	if m.result.Engine == loadgen.Cambium {
		g.Go(func() error { return awaitConvergence(gctx, m.servers.endpoints(), r) })
	}
	if err := g.Wait(); err != nil {
		return nil, err
	}
	load, err := m.runStep(ctx, loadgen.Step{Op: loadgen.OpVerify})
	if err != nil {
		return nil, err
	}
	r.Lost, r.Siblings = load.Stale+load.Missing+load.Wrong+load.Failed, load.Siblings
	return r, nil
}
