package cluster

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/cambiumdb/cambium/internal/tool/results"
	"github.com/cambiumdb/cambium/perf/internal/loadgen"
	perfreport "github.com/cambiumdb/cambium/perf/internal/report"
)

// schema identifies the JSON format of report. Adding a field keeps the version. Removing a field
// or changing its meaning increments it.
const schema = "cambium.kvbench.cluster/3"

// report is the result of `kvbench cluster`.
type report struct {
	Schema string `json:"schema"`
	results.Origin
	Config   Config                 `json:"config"`
	Fairness []perfreport.Condition `json:"fairness,omitempty"`
	Runs     []engineRun            `json:"runs"`
	Verdicts []verdict              `json:"verdicts,omitempty"`
}

// engineRun holds the results of one engine in one round.
type engineRun struct {
	Round  int          `json:"round"` // starts at 0
	Engine string       `json:"engine"`
	Steps  []stepResult `json:"steps"`
	Reused bool         `json:"reused,omitempty"` // the servers started with the data of an earlier round
	// Skipped names the selected steps that could not be measured.
	Skipped []string `json:"skipped,omitempty"`
}

// stepResult is the load generator's result for a step, plus measurements of the servers.
type stepResult struct {
	loadgen.Result
	Name      string         `json:"name"`
	ServerCPU *time.Duration `json:"server_cpu_ns,omitempty"` // total of all servers, or nil if unknown
	ServerRSS []int64        `json:"server_rss,omitempty"`    // of each live server, at the end
	Recovery  *recovery      `json:"recovery,omitempty"`      // set only for a step with faults
	Costs     costs          `json:"costs,omitempty"`         // set only for a step without faults
	Upkeep    *upkeepCost    `json:"upkeep,omitempty"`        // set only in the scenario "upkeep"
	// Wakeups is how late the machine woke a sleeping process during the step; see measureWakeups.
	Wakeups *perfreport.Latency `json:"wakeups,omitempty"`
	// Unsettled is set after a step of plain puts. It counts the keys that did not have exactly the
	// value of one final plain put.
	Unsettled *int64 `json:"unsettled,omitempty"`
}

// verdict compares a measurement with its performance target.
type verdict struct {
	Step   string  `json:"step"`
	Figure string  `json:"figure"`
	Got    float64 `json:"got"`
	Low    float64 `json:"low"` // Low and High are the extremes over all rounds
	High   float64 `json:"high"`
	Target float64 `json:"target"`
	AtMost bool    `json:"at_most"` // Target is an upper bound rather than a lower bound
	Met    bool    `json:"met"`
}

// ratioTargets holds the minimum ratios of Cambium's closed-loop throughput to that of a peer. The
// keys are the sync mode (at QUORUM) or "linearizable", then the step, then the peer.
var ratioTargets = map[string]map[string]map[string]float64{
	"per-second": {"put": {loadgen.Etcd: 4}, "get": {loadgen.Etcd: 3}},
	"per-write":  {"put": {loadgen.Etcd: 2}, "get": {loadgen.Etcd: 3}},
	linearizable: {"put": {loadgen.Etcd: 2, loadgen.NATS: 1.2}, "get": {loadgen.Etcd: 2.5, loadgen.NATS: 1.2}, "cas": {loadgen.Etcd: 10}},
}

// plainPutTarget is the minimum ratio of the throughput of the step plain-put to that of put, which
// has the same writers for each key. shared-put also has contention, and so has no target.
const plainPutTarget = 0.8

func newReport(cfg Config, command []string, dir string, now time.Time) *report {
	return &report{Schema: schema, Origin: results.NewOrigin(command, dir, now), Config: cfg}
}

// firstRun returns the results of an engine in the first round.
func (r *report) firstRun(engine string) engineRun {
	for _, run := range r.Runs {
		if run.Engine == engine {
			return run
		}
	}
	return engineRun{}
}

// names returns the step names in the order of measurement, and the engines in configured order.
func (r *report) names() (steps, engines []string) {
	for _, run := range r.Runs {
		if !slices.Contains(engines, run.Engine) {
			engines = append(engines, run.Engine)
		}
		for _, s := range run.Steps {
			if !slices.Contains(steps, s.Name) {
				steps = append(steps, s.Name)
			}
		}
	}
	slices.SortFunc(engines, func(a, b string) int {
		order := r.Config.engines()
		return cmp.Compare(slices.Index(order, a), slices.Index(order, b))
	})
	return steps, engines
}

// stepResults returns an engine's results for a step, one per round.
func (r *report) stepResults(step, engine string) (list []stepResult) {
	for _, run := range r.Runs {
		for _, s := range run.Steps {
			if run.Engine == engine && s.Name == step {
				list = append(list, s)
			}
		}
	}
	return list
}

// middle returns the median of sorted values. For an even count it returns the lower one.
func middle[T any](sorted []T) T { return sorted[(len(sorted)-1)/2] }

// median returns the result with the median throughput, and the lowest and highest throughput.
func median(list []stepResult) (m stepResult, low, high float64) {
	sorted := slices.SortedFunc(slices.Values(list), func(a, b stepResult) int { return cmp.Compare(a.Throughput, b.Throughput) })
	return middle(sorted), sorted[0].Throughput, sorted[len(sorted)-1].Throughput
}

// computeVerdicts sets r.Verdicts from r.Runs.
func (r *report) computeVerdicts() {
	if r.Config.HotKey {
		r.Verdicts = r.hotKeyVerdicts()
		return
	}
	if r.Config.Scenario == mission {
		r.Verdicts = r.missionVerdicts()
		return
	}
	if r.Config.Scenario == upkeep {
		r.Verdicts = r.upkeepVerdicts()
		return
	}
	r.Verdicts = nil
	steps, engines := r.names()
	for _, step := range steps {
		own := r.stepResults(step, loadgen.Cambium)
		if len(own) == 0 {
			continue
		}
		for _, peer := range engines {
			other := r.stepResults(step, peer)
			if peer != loadgen.Cambium && own[0].Rate == 0 {
				r.Verdicts = append(r.Verdicts, throughputVerdict(step, peer, own, other, r.ratioTarget(step, peer)))
			}
		}
		if put := r.stepResults("put", loadgen.Cambium); len(put) > 0 && own[0].Mix.Plain && own[0].Rate == 0 {
			target := plainPutTarget
			if own[0].Mix.Shared {
				target = 0
			}
			r.Verdicts = append(r.Verdicts, throughputVerdict(step, "put", own, put, target))
		}
	}
}

// ratioTarget returns the throughput target against a peer, or 0 if there is none.
func (r *report) ratioTarget(step, peer string) float64 {
	switch r.Config.Consistency {
	case "quorum":
		return ratioTargets[r.Config.Sync][step][peer]
	case linearizable:
		return ratioTargets[linearizable][step][peer]
	}
	return 0
}

// throughputVerdict compares the median of the per-round throughput ratios with target.
func throughputVerdict(step, peer string, own, other []stepResult, target float64) verdict {
	var ratios []float64
	for i := range min(len(own), len(other)) {
		ratios = append(ratios, own[i].Throughput/other[i].Throughput)
	}
	slices.Sort(ratios)
	measured := middle(ratios)
	return verdict{
		Step: step, Figure: "throughput / " + peer, Got: measured, Low: ratios[0], High: ratios[len(ratios)-1], Target: target, Met: measured >= target,
	}
}

// limitVerdict checks that the median of the per-round values is below limit. It sorts values.
func limitVerdict(step, figure string, values []float64, limit float64) verdict {
	slices.Sort(values)
	got := middle(values)
	return verdict{Step: step, Figure: figure, Got: got, Low: values[0], High: values[len(values)-1], Target: limit, AtMost: true, Met: got < limit}
}

// p99Of returns the p99 of l, or 0 if l is nil.
func p99Of(l *perfreport.Latency) time.Duration {
	if l == nil {
		return 0
	}
	return l.P99
}

// cpuPerOp returns the servers' CPU time per successful operation in seconds. It is 0 if
// that is unknown.
func (m stepResult) cpuPerOp() float64 {
	if m.ServerCPU == nil {
		return 0
	}
	return m.ServerCPU.Seconds() / float64(max(1, m.OK))
}

// mainLatency returns the latency of the step's puts, or of its gets if it has no puts.
func (m stepResult) mainLatency() perfreport.Latency {
	switch {
	case m.Puts == nil && m.Gets == nil:
		return perfreport.Latency{}
	case m.Puts == nil:
		return *m.Gets
	}
	return *m.Puts
}

// problems returns the correctness failures that invalidate the results.
func (r *report) problems() (all []string) {
	for _, run := range r.Runs {
		for _, s := range run.Steps {
			at := fmt.Sprintf("%s, round %d, %s", run.Engine, run.Round+1, s.Name)
			if rec := s.Recovery; rec != nil && rec.Lost > 0 {
				all = append(all, fmt.Sprintf("%s: %d keys lost an acknowledged write", at, rec.Lost))
			}
			if s.Wrong > 0 && s.Mix.CAS {
				all = append(all, at+": the counter does not match the acknowledged increments")
			} else if s.Wrong > 0 {
				all = append(all, fmt.Sprintf("%s: %d gets returned a value that was never written to their key", at, s.Wrong))
			}
			if s.Unsettled != nil && *s.Unsettled > 0 && r.Config.Consistency != "one" {
				all = append(all, fmt.Sprintf("%s: %d keys did not have one value after a final put", at, *s.Unsettled))
			}
			if n := s.otherKeyErrors(); n > 0 {
				all = append(all, fmt.Sprintf("%s: %d operations on other keys than the hot one did not succeed", at, n))
			}
			if n := s.Stale + s.Missing; n > 0 && r.Config.Scenario != "" && run.Engine == loadgen.Cambium {
				all = append(all, fmt.Sprintf("%s: %d gets missed an acknowledged write", at, n))
			}
			if s.OK == 0 && s.Name != restoreEvent {
				all = append(all, fmt.Sprintf("%s: no operation succeeded: %s", at, s.Example))
			}
		}
	}
	return all
}

// missedTargets returns a message for each performance target that was missed or not measured.
func (r *report) missedTargets() (all []string) {
	for _, v := range r.Verdicts {
		if v.Target > 0 && !v.Met {
			all = append(all, fmt.Sprintf("%s: %s is %.3g, want %s", v.Step, v.Figure, v.Got, v.want()))
		}
	}
	for _, run := range r.Runs {
		for _, step := range run.Skipped {
			if !strings.HasSuffix(step, tripledSuffix) {
				all = append(all, fmt.Sprintf("%s: skipped in round %d, so its targets were not checked", step, run.Round+1))
			}
		}
	}
	return all
}

func (v verdict) want() string {
	switch {
	case v.Target == 0:
		return "-"
	case v.AtMost:
		return fmt.Sprintf("< %g", v.Target)
	}
	return fmt.Sprintf(">= %g", v.Target)
}
