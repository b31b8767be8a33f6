package cluster

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/cambiumdb/cambium/internal/tool/cli"
	"github.com/cambiumdb/cambium/perf/internal/loadgen"
)

// mission is the value of Config.Scenario that measures the project's latency goal with more data
// than memory, during the events of normal operation and under overload.
const mission = "mission"

const (
	// missionRate is the total number of operations per second that gives one machine the load of
	// a node of the mission. With three replicas, that is 3,000 replica requests per second.
	missionRate = 1000
	// tripledSuffix ends the name of a step that runs at three times missionRate.
	tripledSuffix = "-3x"
	// maxFlushLoad is the length of the schedule after which measureFlush gives up. It fixes the
	// number of operations, whatever the duration of a step and the speed of the machine.
	maxFlushLoad = 5 * time.Minute
	// maxBursts is the number of bursts after which measureCompactions gives up.
	maxBursts = 100
	// windowsPerStep is the ratio of a step's duration to that of a window.
	windowsPerStep = 5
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
	flush    bool // see measureFlush
	compacts bool // see measureCompactions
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

// The parts of step names that the report refers to.
const getsStep, overloadStep, capacitySuffix = "gets", "overload", "-capacity"

var missionSteps = []missionStep{
	{name: "healthy", peers: true},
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
	{name: "compacting", compacts: true},
	{name: overloadStep, load: 2},
	{name: "linearizable", keys: eventualKeysReadLinearizably},
	{name: "linearizable-keys", keys: linearizableKeys},
	{name: "linearizable-gets", keys: linearizableKeys, onlyGets: true},
	{name: "linearizable-" + overloadStep, keys: linearizableKeys, load: 2},
}

// hasMissionLoads reports whether the mission scenario runs at its own rates, without --rate.
func (c Config) hasMissionLoads() bool { return c.Scenario == mission && c.Rate == halfRate }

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
		if s.keys != keys || s.compacts { // the puts that follow could hide a loss
			if err := m.verifyAfter(ctx, unverified); err != nil {
				return err
			}
			unverified = -1
		}
		if s.keys != keys {
			if err := m.useKeys(ctx, s.keys); err != nil {
				return err
			}
			keys = s.keys
		}
		if err := m.runAtAllRates(ctx, s); err != nil {
			return err
		}
		if err := m.awaitEndOfShedding(ctx); err != nil {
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
// They would otherwise slow the next step.
func (m *engineBench) settle(ctx context.Context) error {
	return sleep(ctx, 2*m.cfg.Duration)
}

// awaitEndOfShedding pauses for the time of one step if the last step had failures. Clients and
// nodes shed load for several seconds after an overload, which would count against the next step.
func (m *engineBench) awaitEndOfShedding(ctx context.Context) error {
	if steps := m.result.Steps; len(steps) == 0 || steps[len(steps)-1].Failed == 0 {
		return nil
	}
	return sleep(ctx, m.cfg.Duration)
}

// runAtAllRates measures a step at the configured rate, or else at the mission's load and at three
// times that load.
func (m *engineBench) runAtAllRates(ctx context.Context, s missionStep) error {
	if !m.cfg.hasMissionLoads() || s.load > 0 {
		return m.runMissionStep(ctx, s, float64(m.cfg.Rate))
	}
	if err := m.runMissionStep(ctx, s, missionRate); err != nil {
		return err
	}
	s.name += tripledSuffix
	return m.runMissionStep(ctx, s, 3*missionRate)
}

// runMissionStep measures one step. After an event, it waits until the servers have recovered.
func (m *engineBench) runMissionStep(ctx context.Context, s missionStep, rate float64) (err error) {
	step := loadgen.Step{Op: loadgen.OpLoad, Mix: Mix{Name: s.name, Puts: 20}, Rate: rate, Duration: m.cfg.Duration}
	step.Pooled = true
	step.Timeline = !strings.HasSuffix(s.name, tripledSuffix) // the chart has no room for both loads
	if s.onlyGets {
		step.Mix.Puts = 0
	}
	switch {
	case s.load > 0:
		return m.measureOverload(ctx, s, step)
	case s.flush:
		return m.measureFlush(ctx, s.name, step)
	case s.compacts:
		return m.measureCompactions(ctx, s.name, step)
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
	step.Duration /= windowsPerStep
	for scheduled := time.Duration(0); scheduled < maxFlushLoad; scheduled += step.Duration {
		measured, err := m.measureNow(ctx, name, step, nil)
		if err != nil || measured.Costs[flushes] > 0 {
			m.record(measured)
			return err
		}
	}
	m.skip(name, fmt.Sprintf("no node flushed within %s; raise --rate or --value-size", maxFlushLoad))
	return nil
}

// measureCompactions overwrites keys as fast as possible until all nodes compact, and then runs
// step. It starts again if a node has written nothing for a compaction during step.
func (m *engineBench) measureCompactions(ctx context.Context, name string, step loadgen.Step) error {
	burst := loadgen.Step{Op: loadgen.OpLoad, Mix: Mix{Puts: 100}, Duration: step.Duration / windowsPerStep}
	for range maxBursts {
		allHaveCompacted := m.servers.watchCompactions(ctx)
		if _, err := m.runStep(ctx, burst); err != nil {
			return err
		}
		if !allHaveCompacted() {
			continue
		}
		allHaveCompacted = m.servers.watchCompactions(ctx)
		measured, err := m.measureNow(ctx, name, step, nil)
		if err != nil {
			return err
		}
		if allHaveCompacted() {
			m.record(measured)
			return m.settle(ctx)
		}
	}
	m.skip(name, "the nodes never compacted together; raise --keys or --value-size")
	return nil
}

// watchCompactions returns a function that reports whether every node has written the output of a
// compaction since this call.
func (s *servers) watchCompactions(ctx context.Context) (allHaveCompacted func() bool) {
	written := func(sv *server) float64 {
		c := costs{}
		_ = c.addServer(ctx, sv) // the next step reports a node that has exited
		return c[compactedBytes]
	}
	before := map[*server]float64{}
	for _, sv := range s.list {
		before[sv] = written(sv)
	}
	return func() bool {
		return !slices.ContainsFunc(s.list, func(sv *server) bool { return written(sv) <= before[sv] })
	}
}

func (m *engineBench) skip(step, reason string) {
	m.progressf("  skipped %s: %s\n", step, reason)
	m.result.Skipped = append(m.result.Skipped, step)
}

// The targets of the scenario.
const (
	getLatencyTarget, putLatencyTarget = 10 * time.Millisecond, 20 * time.Millisecond
	// Under overload, overloadShareTarget of the capacity succeeds within overloadLatencyTarget.
	overloadShareTarget, overloadLatencyTarget = 0.8, 250 * time.Millisecond
	// linearizableCPUTarget limits the servers' CPU time for a get, relative to a quorum get.
	linearizableCPUTarget = 1.3
)

// missionVerdicts returns the verdicts of the scenario. The tripled steps have no targets.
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
		if len(results(s.name)) == 0 {
			continue
		}
		if s.load > 0 {
			list = append(list, throughputVerdict(s.name, "capacity", results(s.name), results(s.name+capacitySuffix), overloadShareTarget))
			add(s.name, "p99 in seconds", overloadLatencyTarget.Seconds(), func(m stepResult) float64 { return max(getP99(m), putP99(m)) })
			continue
		}
		add(s.name, "get p99 in seconds", getLatencyTarget.Seconds(), getP99)
		if !s.onlyGets {
			add(s.name, "put p99 in seconds", putLatencyTarget.Seconds(), putP99)
		} else if s.keys == linearizableKeys {
			addRatio(s.name, results(getsStep), "CPU / quorum", linearizableCPUTarget, stepResult.cpuPerOp)
		}
		for _, peer := range r.Config.Peers {
			addRatio(s.name, r.stepResults(s.name, peer), "get p99 / "+peer, 1, getP99)
			addRatio(s.name, r.stepResults(s.name, peer), "put p99 / "+peer, 1, putP99)
		}
		add(s.name, "errors", 1, func(m stepResult) float64 { return float64(m.Failed + m.Unknown + m.NotStarted) })
	}
	return list
}
