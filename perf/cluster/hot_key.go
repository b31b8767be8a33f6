package cluster

import (
	"context"
	"errors"
	"slices"
	"strings"

	"github.com/cambiumdb/cambium/internal/tool/cli"
	"github.com/cambiumdb/cambium/perf/internal/loadgen"
	perfreport "github.com/cambiumdb/cambium/perf/internal/report"
)

const (
	// hotKeyLatencyTarget is the maximum ratio of the other keys' p99 latency beside a hot key to
	// the p99 latency under the same load, spread evenly.
	hotKeyLatencyTarget = 2

	// The suffixes of the names of the steps.
	evenSuffix = "-even"
	hotSuffix  = "-hot"
)

// The loads of Config.HotKey. The linearizable one must run last, because it changes how the keys
// are written from then on.
var (
	eventualLoads    = []Mix{{Name: "get"}, {Name: "plain-put", Puts: 100, Plain: true}}
	linearizableLoad = Mix{Name: "linearizable-put", Puts: 100, Plain: true}
)

// measureHotKey runs one round of Config.HotKey. It measures the maximum throughput of each load,
// and then runs it twice in an open loop: spread evenly, and with half of it on one key.
func (b *bench) measureHotKey(ctx context.Context, round int) (run engineRun, err error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	own := *b
	own.cfg.Rate = maxRate // the steps get their names and rates from measureEvenAndHot
	m := &engineBench{bench: &own, result: engineRun{Round: round, Engine: loadgen.Cambium}}
	defer func() {
		if err != nil {
			cancel() // kills load generators that would not exit on their own
		}
		err = errors.Join(err, m.tearDown())
	}()
	if err := m.setUp(ctx); err != nil {
		return run, err
	}
	if err := m.fill(ctx); err != nil {
		return run, err
	}
	for _, mix := range eventualLoads {
		if err := m.measureEvenAndHot(ctx, mix, b.cfg.Rate); err != nil {
			return run, err
		}
	}
	if err := m.switchToLinearizable(ctx); err != nil {
		return run, err
	}
	if err := m.fill(ctx); err != nil {
		return run, err
	}
	err = m.measureEvenAndHot(ctx, linearizableLoad, b.cfg.Rate)
	return m.result, err
}

// switchToLinearizable replaces the load generator with one for linearizable operations.
func (m *engineBench) switchToLinearizable(ctx context.Context) (err error) {
	if err := m.generator.Close(); err != nil {
		return err
	}
	m.cfg.Consistency = linearizable
	m.generator, err = loadgen.Start(ctx, m.servers.supervisor, m.ownProgram, m.job())
	return err
}

// measureEvenAndHot measures the maximum throughput of a mix. It then runs the mix with and without
// a hot key, in an order that alternates between rounds.
func (m *engineBench) measureEvenAndHot(ctx context.Context, mix Mix, asked Rate) error {
	if err := m.measureStep(ctx, mix, 0, nil); err != nil {
		return err
	}
	rate := float64(asked)
	if asked == halfRate {
		rate = m.result.Steps[len(m.result.Steps)-1].Throughput / 2
	}
	pair := []Mix{mix, mix}
	pair[0].Name += evenSuffix
	pair[1].Name += hotSuffix
	pair[1].Hot = true
	if m.result.Round%2 == 1 {
		slices.Reverse(pair)
	}
	for _, mix := range pair {
		if err := m.measureStep(ctx, mix, rate, nil); err != nil {
			return err
		}
	}
	return nil
}

// hotKeyVerdicts returns the verdicts of Config.HotKey.
func (r *report) hotKeyVerdicts() (list []verdict) {
	steps, _ := r.names()
	for _, step := range steps {
		own := r.stepResults(step, loadgen.Cambium)
		load, ok := strings.CutSuffix(step, hotSuffix)
		if !ok {
			continue
		}
		var ratios []float64
		for i, even := range r.stepResults(load+evenSuffix, loadgen.Cambium) {
			ratios = append(ratios, float64(own[i].mainLatency().P99)/float64(max(1, even.mainLatency().P99)))
		}
		list = append(list, limitVerdict(step, "other keys' p99 / even", ratios, hotKeyLatencyTarget))
	}
	return list
}

// otherKeyErrors returns the number of errors on the other keys of a step with a hot key.
func (m stepResult) otherKeyErrors() int64 {
	if m.Hot == nil {
		return 0
	}
	return m.Failed + m.Unknown - m.Hot.Failed - m.Hot.Unknown
}

// hotKeys prints the steps that have a hot key.
func (r *report) hotKeys(t *perfreport.Text) {
	if !r.Config.HotKey {
		return
	}
	g := cli.NewGrid(0)
	g.Row("step", "other keys' errors", "hot key's ok", "errors", "not started", "p99")
	r.forEachRow(func(name, _ string, list []stepResult) {
		for _, m := range list {
			if hot := m.Hot; hot != nil {
				g.Row(name, cli.Count(m.otherKeyErrors()), cli.Count(hot.OK), cli.Count(hot.Failed+hot.Unknown), cli.Count(hot.NotStarted),
					cli.Seconds(stepResult{Result: *hot}.mainLatency().P99))
				name = ""
			}
		}
	})
	t.Table("Hot key", "one row per round; the latencies above are those of the other keys", g)
}
