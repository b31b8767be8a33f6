package cluster

import (
	"context"
	"time"

	"github.com/cambiumdb/cambium/internal/tool/cli"
	"github.com/cambiumdb/cambium/perf/internal/loadgen"
)

// mission is the value of Config.Scenario that measures the project's latency goal with more data
// than memory, during the events of normal operation and under overload.
const mission = "mission"

const (
	// missionRate is the default number of operations per second and node.
	missionRate = 1000
	// lightDivisor is the ratio of the configured rate to that of a light step.
	lightDivisor = 3
	// maxFlushLoad is the length of the schedule after which measureFlush gives up. It fixes the
	// number of operations, whatever the duration of a step and the speed of the machine.
	maxFlushLoad = 5 * time.Minute
	// flushWindowsPerStep is the ratio of a step's duration to that of a window.
	flushWindowsPerStep = 5
)

// missionStep is one step of the scenario. Unless it says otherwise, it is an open loop with 80 %
// gets.
type missionStep struct {
	name string
	keys missionKeys
	// event returns the actions on a server during a step of the given length. It may be nil.
	event func(node string, length time.Duration) []action
	// load is the rate as a multiple of the cluster's capacity, or 0 for the configured rate.
	load     float64
	light    bool // see lightDivisor
	flush    bool // see measureFlush
	onlyGets bool
	peers    bool // the other systems run the step too
}

// missionKeys says how a step accesses the keys, and how they were written.
type missionKeys int

const (
	eventualKeys missionKeys = iota
	eventualKeysReadLinearizably
	linearizableKeys // only two fifths of the keys, because they take longer to write
)

// The names of the steps to which other steps are compared.
const healthyStep, getsStep, capacitySuffix = "healthy", "gets", "-capacity"

var missionSteps = []missionStep{
	{name: "light", light: true, peers: true},
	{name: healthyStep, peers: true},
	{name: getsStep, onlyGets: true},
	{name: "flush", flush: true},
	{name: "killed", peers: true, event: func(node string, length time.Duration) []action {
		return []action{{0, "kill", node}, {length / 3, "start", node}}
	}},
	{name: "paused", peers: true, event: func(node string, length time.Duration) (all []action) {
		for at := time.Duration(0); at+200*time.Millisecond <= length; at += 200 * time.Millisecond {
			all = append(all, action{at, "stop", node}, action{at + 150*time.Millisecond, "continue", node})
		}
		return all
	}},
	{name: "restarted", peers: true, event: func(node string, length time.Duration) []action {
		return []action{{length / 10, "shutdown", node}, {length / 10, "start", node}}
	}},
	{name: "rebuilt", event: func(node string, _ time.Duration) []action {
		return []action{{0, "kill", node}, {0, "wipe", node}, {0, "start", node}}
	}},
	{name: "overload", load: 2},
	{name: "linearizable", keys: eventualKeysReadLinearizably},
	{name: "linearizable-keys", keys: linearizableKeys},
	{name: "linearizable-gets", keys: linearizableKeys, onlyGets: true},
	{name: "linearizable-overload", keys: linearizableKeys, load: 2},
}

// runMission prepares the keys and runs the selected steps.
func (m *engineBench) runMission(ctx context.Context) error {
	own := *m.bench // the steps change the configuration
	m.bench = &own
	if err := m.prepareKeys(ctx); err != nil {
		return err
	}
	keys := eventualKeys
	unverified := -1
	for _, s := range missionSteps {
		if !m.cfg.selects(s.name) || (!s.peers && m.result.Engine != loadgen.Cambium) {
			continue
		}
		if s.keys != keys {
			if err := m.verifyAfter(ctx, unverified); err != nil {
				return err
			}
			if err := m.useKeys(ctx, s.keys); err != nil {
				return err
			}
			keys = s.keys
			unverified = -1
		}
		if err := m.runMissionStep(ctx, s); err != nil {
			return err
		}
		if s.event != nil {
			unverified = len(m.result.Steps) - 1
		}
	}
	if err := m.verifyAfter(ctx, unverified); err != nil || !m.cfg.Reuse {
		return err
	}
	if keys != eventualKeys { // the next round would measure registers in its quorum steps
		m.progressf("  not keeping the data, because linearizable steps have changed it; leave them out with --phases\n")
		m.cfg.Reuse = false
		return nil
	}
	return m.servers.keepData(ctx)
}

// prepareKeys writes the keys. If the servers have them already, it warms their caches instead.
func (m *engineBench) prepareKeys(ctx context.Context) error {
	if m.result.Reused {
		m.progressf("  reusing the keys in %s\n", m.dir)
		_, err := m.runStep(ctx, loadgen.Step{Op: loadgen.OpLoad, Duration: m.cfg.Duration})
		return err
	}
	if err := m.fill(ctx); err != nil {
		return err
	}
	return m.settle(ctx)
}

// verifyAfter reads all keys, and records the losses in the step with the given index. It does
// nothing if that is negative.
func (m *engineBench) verifyAfter(ctx context.Context, step int) error {
	if step < 0 {
		return nil
	}
	m.progressf("  verifying %s keys\n", cli.Count(m.cfg.Keys))
	return m.verify(ctx, m.result.Steps[step].Recovery)
}

// useKeys prepares the linearizable steps.
func (m *engineBench) useKeys(ctx context.Context, keys missionKeys) error {
	if keys == eventualKeysReadLinearizably {
		return m.switchToLinearizable(ctx)
	}
	m.cfg.Keys = m.cfg.Keys * 2 / 5
	if err := m.switchToLinearizable(ctx); err != nil {
		return err
	}
	if err := m.fill(ctx); err != nil {
		return err
	}
	return m.settle(ctx)
}

// settle gives the servers the time of two steps to finish the compactions that a fill has left.
// They would otherwise slow the next step, with which the events are compared.
func (m *engineBench) settle(ctx context.Context) error {
	return sleep(ctx, 2*m.cfg.Duration)
}

// runMissionStep measures one step. After an event, it waits until the servers have recovered.
func (m *engineBench) runMissionStep(ctx context.Context, s missionStep) (err error) {
	step := loadgen.Step{Op: loadgen.OpLoad, Mix: Mix{Name: s.name, Puts: 20}, Rate: float64(m.cfg.Rate), Duration: m.cfg.Duration}
	step.Pooled = true
	step.Timeline = true
	if s.onlyGets {
		step.Mix.Puts = 0
	}
	if m.cfg.Rate == halfRate { // --rate was not given
		step.Rate = float64(missionRate * m.cfg.Nodes)
	}
	switch {
	case s.load > 0:
		return m.measureOverload(ctx, s, step)
	case s.flush:
		return m.measureFlush(ctx, s.name, step)
	case s.light:
		step.Rate /= lightDivisor
	}
	var plan []action
	if s.event != nil {
		plan = s.event(m.cfg.serverNames()[m.cfg.Nodes-1], step.Duration)
	}
	measured, err := m.measureWithFaults(ctx, s.name, step, plan)
	if err == nil && plan != nil {
		measured.Recovery, err = m.recover(ctx)
	}
	m.record(measured)
	return err
}

// measureOverload measures the capacity, and then runs step at a multiple of it. The warm-up is
// reported as a step of its own, because it has the queue that forms before shedding starts.
func (m *engineBench) measureOverload(ctx context.Context, s missionStep, step loadgen.Step) error {
	closedLoop := loadgen.Step{Op: loadgen.OpLoad, Mix: step.Mix, Duration: step.Duration / 2}
	capacity, err := m.measureWithFaults(ctx, s.name+capacitySuffix, closedLoop, nil)
	if err != nil {
		return err
	}
	m.record(capacity)
	step.Rate = s.load * capacity.Throughput
	step.Duration = min(warmup, m.cfg.Duration)
	step.Timeline = false // the chart has no room for its label
	onset, err := m.measureNow(ctx, s.name+"-onset", step, nil)
	if err != nil {
		return err
	}
	m.record(onset)
	step.Duration = m.cfg.Duration
	step.Timeline = true
	measured, err := m.measureNow(ctx, s.name, step, nil)
	m.record(measured)
	return err
}

// measureFlush runs step in short windows, and records the first in which a node completes a flush.
func (m *engineBench) measureFlush(ctx context.Context, name string, step loadgen.Step) error {
	step.Duration /= flushWindowsPerStep
	for scheduled := time.Duration(0); scheduled < maxFlushLoad; scheduled += step.Duration {
		measured, err := m.measureNow(ctx, name, step, nil)
		if err != nil || measured.Costs[flushes] > 0 {
			m.record(measured)
			return err
		}
	}
	m.progressf("  skipped %s: no node flushed within %s; raise --rate or --value-size\n", name, maxFlushLoad)
	m.result.Skipped = append(m.result.Skipped, name)
	return nil
}

// The targets of the scenario.
const (
	getLatencyTarget, putLatencyTarget = 10 * time.Millisecond, 20 * time.Millisecond
	// eventLatencyTarget limits the p99 during an event, relative to that of the healthy cluster.
	eventLatencyTarget = 2
	// Under overload, overloadShareTarget of the capacity succeeds within overloadLatencyTarget.
	overloadShareTarget, overloadLatencyTarget = 0.8, 250 * time.Millisecond
	// linearizableCPUTarget limits the servers' CPU time for a get, relative to a quorum get.
	linearizableCPUTarget = 1.3
)

// missionVerdicts returns the verdicts of the scenario.
func (r *report) missionVerdicts() (list []verdict) {
	results := func(step string) []stepResult { return r.stepResults(step, loadgen.Cambium) }
	addMedian := func(step, name string, limit float64, values []float64) {
		if len(values) > 0 {
			list = append(list, limitVerdict(step, name, values, limit))
		}
	}
	add := func(step, name string, limit float64, figure func(stepResult) float64) {
		var values []float64
		for _, m := range results(step) {
			values = append(values, figure(m))
		}
		addMedian(step, name, limit, values)
	}
	// addRatio divides the figure of each round by that of base in the same round.
	addRatio := func(step string, base []stepResult, name string, limit float64, figure func(stepResult) float64) {
		var values []float64
		for round, m := range results(step) {
			if round < len(base) && figure(base[round]) > 0 {
				values = append(values, figure(m)/figure(base[round]))
			}
		}
		addMedian(step, name, limit, values)
	}
	getP99 := func(m stepResult) float64 { return p99Of(m.Gets).Seconds() }
	putP99 := func(m stepResult) float64 { return p99Of(m.Puts).Seconds() }
	for _, s := range missionSteps {
		switch {
		case s.load > 0 && len(results(s.name)) > 0:
			list = append(list, throughputVerdict(s.name, "capacity", results(s.name), results(s.name+capacitySuffix), overloadShareTarget))
			add(s.name, "p99 in seconds", overloadLatencyTarget.Seconds(), func(m stepResult) float64 { return max(getP99(m), putP99(m)) })
			continue
		case s.onlyGets && s.keys == linearizableKeys:
			addRatio(s.name, results(getsStep), "CPU / quorum", linearizableCPUTarget, stepResult.cpuPerOp)
		case s.onlyGets:
		case s.event != nil || s.flush:
			addRatio(s.name, results(healthyStep), "get p99 / healthy", eventLatencyTarget, getP99)
			addRatio(s.name, results(healthyStep), "put p99 / healthy", eventLatencyTarget, putP99)
		default:
			add(s.name, "get p99 in seconds", getLatencyTarget.Seconds(), getP99)
			add(s.name, "put p99 in seconds", putLatencyTarget.Seconds(), putP99)
			for _, peer := range r.Config.Peers {
				addRatio(s.name, r.stepResults(s.name, peer), "get p99 / "+peer, 1, getP99)
				addRatio(s.name, r.stepResults(s.name, peer), "put p99 / "+peer, 1, putP99)
			}
		}
		add(s.name, "errors", 1, func(m stepResult) float64 { return float64(m.Failed + m.Unknown + m.NotStarted) })
	}
	return list
}
