package cluster

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/cambiumdb/cambium/internal/tool/cli"
	"github.com/cambiumdb/cambium/perf/internal/loadgen"
	perfreport "github.com/cambiumdb/cambium/perf/internal/report"
)

// print writes the report as human-readable tables.
func (r *report) print(t *perfreport.Text) {
	if r.Config.Scenario == upkeep {
		r.printUpkeep(t)
	} else {
		r.printLoad(t)
	}
	r.verdicts(t)
	for _, problem := range r.problems() {
		t.Printf("\nWRONG %s\n", problem)
	}
}

// printLoad writes the tables about the clients' operations.
func (r *report) printLoad(t *perfreport.Text) {
	t.Printf("%s clients, %s keys of %d bytes, values of %s, consistency %s, sync %s, %s per step, %d round(s)\n",
		cli.Count(int64(r.Config.Clients)), cli.Count(r.Config.Keys), keySize, cli.Bytes(int64(r.Config.ValueSize)),
		r.Config.Consistency, r.Config.Sync, r.Config.Duration, r.Config.Rounds)
	r.throughput(t)
	r.latencies(t)
	r.printCosts(t)
	r.outcomes(t)
	r.recoveries(t)
	r.hotKeys(t)
}

// forEachRow calls row for every measured step and engine. It passes the step's name only for the
// first engine, and "" for the others.
func (r *report) forEachRow(row func(name, engine string, list []stepResult)) {
	steps, engines := r.names()
	for _, step := range steps {
		name := step
		for _, engine := range engines {
			if list := r.stepResults(step, engine); len(list) > 0 {
				row(name, engine, list)
				name = ""
			}
		}
	}
}

func (r *report) throughput(t *perfreport.Text) {
	g := cli.NewGrid(0, 1)
	g.Row("step", "engine", "loop", "ops/s", "lowest", "highest", "servers' CPU/op", "clients' CPU/op")
	r.forEachRow(func(name, engine string, list []stepResult) {
		m, low, high := median(list)
		loop := "closed"
		if m.Rate > 0 {
			loop = "open " + cli.Count(int64(m.Rate)) + "/s"
		}
		g.Row(name, engine, loop, cli.Count(int64(m.Throughput)), cli.Count(int64(low)),
			cli.Count(int64(high)), m.perOp(m.ServerCPU), m.perOp(&m.ClientCPU))
	})
	t.Table("Throughput", "the round with the median throughput; CPU time is the total of all servers", g)
}

// perOp formats a CPU time of the step per successful operation. cpu is nil if it is unknown.
func (m stepResult) perOp(cpu *time.Duration) string {
	if cpu == nil {
		return "-"
	}
	return cli.Seconds(*cpu / time.Duration(max(1, m.OK)))
}

// latencies prints the table of latencies. The mission scenario has one for each of its loads.
func (r *report) latencies(t *perfreport.Text) {
	if !r.Config.hasMissionLoads() {
		r.latenciesOf(t, "Latency", func(string) bool { return true })
		return
	}
	isTripled := func(step string) bool { return strings.HasSuffix(step, tripledSuffix) }
	isOverload := func(step string) bool { return strings.Contains(step, overloadStep) }
	r.latenciesOf(t, "Latency at the mission's load", func(step string) bool { return !isTripled(step) && !isOverload(step) })
	r.latenciesOf(t, "Latency at three times the mission's load", isTripled)
	r.latenciesOf(t, "Latency under overload", isOverload)
}

func (r *report) latenciesOf(t *perfreport.Text, title string, includes func(step string) bool) {
	g := cli.NewGrid(0, 1, 2)
	g.Row("step", "engine", "op", "p50", "p90", "p99", "p99.9", "max", "machine's p99")
	hasRows := false
	r.forEachRow(func(name, engine string, list []stepResult) {
		m, _, _ := median(list)
		machine := "-"
		if m.Wakeups != nil {
			machine = cli.Seconds(m.Wakeups.P99)
		}
		for _, l := range []*perfreport.Latency{m.Puts, m.Gets, m.Failures} {
			if l != nil && includes(m.Name) {
				g.Row(name, engine, l.Op, cli.Seconds(l.P50), cli.Seconds(l.P90), cli.Seconds(l.P99), cli.Seconds(l.P999), cli.Seconds(l.Max), machine)
				name, engine = "", ""
				hasRows = true
			}
		}
	})
	if hasRows {
		t.Table(title, "from the scheduled start in an open loop; the machine's p99 is how late another process woke from short sleeps", g)
	}
}

func (r *report) outcomes(t *perfreport.Text) {
	g := cli.NewGrid(0, 1)
	g.Row("step", "engine", "ok", "failed", "unknown", "not started", "stale", "missing", "siblings read",
		"siblings created", "cas retries", "longest gap", "median gap")
	r.forEachRow(func(name, engine string, list []stepResult) {
		var sum loadgen.Result
		for _, m := range list {
			sum.OK += m.OK
			sum.Failed += m.Failed
			sum.Unknown += m.Unknown
			sum.NotStarted += m.NotStarted
			sum.Stale += m.Stale
			sum.Missing += m.Missing
			sum.Retries += m.Retries
			sum.Siblings += m.Siblings
			sum.SiblingsCreated += m.SiblingsCreated
			sum.MaxGap = max(sum.MaxGap, m.MaxGap)
			sum.MedianGap = max(sum.MedianGap, m.MedianGap)
		}
		g.Row(name, engine, cli.Count(sum.OK), cli.Count(sum.Failed), cli.Count(sum.Unknown), cli.Count(sum.NotStarted), cli.Count(sum.Stale),
			cli.Count(sum.Missing), cli.Count(sum.Siblings), cli.Count(sum.SiblingsCreated),
			cli.Count(sum.Retries), cli.Seconds(sum.MaxGap), cli.Seconds(sum.MedianGap))
	})
	t.Table("Outcomes", "totals of all rounds; a gap is a client's longest time without a successful operation", g)
	r.errors(t)
	r.forEachRow(func(name, _ string, list []stepResult) {
		for _, m := range list {
			if m.Unsettled != nil {
				t.Printf("  %s: %s of %s keys have one value after a final put\n",
					name, cli.Count(r.Config.Keys-*m.Unsettled), cli.Count(r.Config.Keys))
			}
		}
	})
}

// errors prints the number of unsuccessful operations by reason, with an example.
func (r *report) errors(t *perfreport.Text) {
	r.forEachRow(func(_, engine string, list []stepResult) {
		reasons, example := map[string]int64{}, ""
		for _, m := range list {
			for reason, n := range m.Errors {
				reasons[reason] += n
			}
			if example == "" {
				example = m.Example
			}
		}
		if len(reasons) == 0 {
			return
		}
		var words []string
		for reason, n := range reasons {
			words = append(words, fmt.Sprintf("%s %s", reason, cli.Count(n)))
		}
		slices.Sort(words)
		t.Printf("  %s %s: %s; for example: %s\n", engine, list[0].Name, strings.Join(words, ", "), example)
	})
}

func (r *report) recoveries(t *perfreport.Text) {
	if !slices.ContainsFunc(r.firstRun(loadgen.Cambium).Steps, func(m stepResult) bool { return m.Recovery != nil }) {
		return
	}
	g := cli.NewGrid(0, 1)
	g.Row("step", "engine", "nodes up", "hints drained", "converged", "peak hints", "keys lost", "keys with siblings")
	r.forEachRow(func(name, engine string, list []stepResult) {
		for _, m := range list {
			rec := m.Recovery
			if rec == nil {
				continue
			}
			lost, siblings := "-", "-"
			if rec.Verified {
				lost, siblings = cli.Count(rec.Lost), cli.Count(rec.Siblings)
			}
			switch {
			case engine == loadgen.Cambium:
				g.Row(name, engine, cli.Seconds(rec.AllUp), cli.Seconds(rec.Drained), cli.Seconds(rec.Converged),
					cli.Bytes(int64(rec.PeakHintBytes)), lost, siblings)
			default:
				g.Row(name, engine, "-", "-", "-", "-", lost, siblings)
			}
			name = ""
		}
	})
	var events []string
	for _, e := range r.Config.Chaos {
		events = append(events, e.String())
	}
	t.Table("Recovery", "after "+cmp.Or(strings.Join(events, ","), "each event")+"; one row per round, timed from the end of the load", g)
}

func (r *report) verdicts(t *perfreport.Text) {
	if len(r.Verdicts) == 0 {
		return
	}
	g := cli.NewGrid(0, 1)
	g.Row("step", "figure", "median", "lowest", "highest", "target", "met")
	for _, v := range r.Verdicts {
		number := func(f float64) string {
			if v.AtMost {
				return fmt.Sprintf("%.4f", f)
			}
			return fmt.Sprintf("%.2f", f)
		}
		met := map[bool]string{true: "yes", false: "no"}[v.Met]
		if v.Target == 0 {
			met = "-"
		}
		g.Row(v.Step, v.Figure, number(v.Got), number(v.Low), number(v.High), v.want(), met)
	}
	t.Table("Targets", "ratios are computed per round", g)
}
