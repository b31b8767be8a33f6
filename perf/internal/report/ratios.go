package report

import (
	"slices"

	"github.com/cambiumdb/cambium/internal/cli"
)

// Ratio compares one engine with the best of the other engines on one metric of one workload.
type Ratio struct {
	Workload string  `json:"workload"`
	Metric   string  `json:"metric"`
	Op       string  `json:"op,omitempty"` // set for latencies of a mixed workload
	Better   string  `json:"better"`       // "higher" or "lower": the favorable direction
	Engine   string  `json:"engine"`
	Value    float64 `json:"value"` // Engine's value, median over the rounds
	Best     string  `json:"best"`  // the other engine that was best in the most rounds
	Peer     float64 `json:"peer"`  // the best other value, median over the rounds
	Ratio    float64 `json:"ratio"` // ratio within each round, median over the rounds
	Low      float64 `json:"low"`
	High     float64 `json:"high"`
	Rounds   int     `json:"rounds"`
}

// ratioMetrics lists the metrics that Ratios compares.
var ratioMetrics = []string{"throughput", "p99", "p99.9", "max", "wa", "space", "reads", "rss"}

// Ratios compares the engine of the first run with the best of the other engines, for each workload
// and metric. It only divides values from the same round.
func Ratios(runs []Run) []Ratio {
	if len(runs) == 0 {
		return nil
	}
	var out []Ratio
	subject := runs[0].Config.Engine
	for index := range runs[0].Phases {
		for _, m := range metrics {
			if !slices.Contains(ratioMetrics, m.name) {
				continue
			}
			for _, f := range m.values(runs[0].Phases[index]) {
				if r, ok := ratioOf(runs, subject, index, &m, f.op); ok {
					out = append(out, r)
				}
			}
		}
	}
	return out
}

func ratioOf(runs []Run, subject string, index int, m *metric, op string) (Ratio, bool) {
	own, best, bestName := map[int]float64{}, map[int]float64{}, map[int]string{}
	for _, run := range runs {
		if index >= len(run.Phases) {
			continue
		}
		at := slices.IndexFunc(m.values(run.Phases[index]), func(f metricValue) bool { return f.op == op })
		if at < 0 {
			continue
		}
		v := m.values(run.Phases[index])[at].value
		if run.Config.Engine == subject {
			own[run.Round] = v
		} else if was, ok := best[run.Round]; !ok || (m.better == "higher") == (v > was) && v != was {
			best[run.Round], bestName[run.Round] = v, run.Config.Engine
		}
	}
	var ratios, mine, theirs []float64
	wins := map[string]int{}
	for round, v := range own {
		peer, ok := best[round]
		if !ok || peer == 0 {
			continue
		}
		ratios, mine, theirs = append(ratios, v/peer), append(mine, v), append(theirs, peer)
		wins[bestName[round]]++
	}
	if ratios == nil {
		return Ratio{}, false
	}
	r := Ratio{
		Workload: runs[0].Phases[index].Workload, Metric: m.name, Op: op, Better: m.better, Engine: subject,
		Value: median(mine), Peer: median(theirs), Ratio: median(ratios),
		Low: slices.Min(ratios), High: slices.Max(ratios), Rounds: len(ratios),
	}
	for name, n := range wins {
		if n > wins[r.Best] || n == wins[r.Best] && name < r.Best {
			r.Best = name
		}
	}
	return r, true
}

// median returns the median of v, or 0 if v is empty.
func median(v []float64) float64 {
	s := slices.Sorted(slices.Values(v))
	if len(s) == 0 {
		return 0
	}
	return (s[(len(s)-1)/2] + s[len(s)/2]) / 2
}

// Ratios prints the comparison with the best other engine.
func (t *Text) Ratios(ratios []Ratio) {
	if len(ratios) == 0 {
		return
	}
	first := ratios[0]
	t.Printf("\n%s  ratio within each round, median of %d round(s)\n\n", t.paint(bold, first.Engine+" compared with the best peer"), first.Rounds)
	g := cli.NewGrid(0)
	g.Row("workload", "metric", first.Engine, "best peer", "", "ratio", "lowest", "highest", "")
	last := ""
	for _, r := range ratios {
		name := r.Workload
		if name == last {
			name = ""
		}
		last = r.Workload
		verdict := "worse"
		if twoDecimals(r.Ratio) == "1.00" {
			verdict = "equal"
		} else if (r.Ratio > 1) == (r.Better == "higher") {
			verdict = "better"
		}
		m := metricNamed(r.Metric)
		format := m.format
		g.Row(name, m.title(r.Op), format(r.Value), r.Best, format(r.Peer), twoDecimals(r.Ratio), twoDecimals(r.Low), twoDecimals(r.High), verdict)
	}
	g.Print(t.w)
}

// Fairness prints the table of conditions. A condition takes one line if it is the same for all
// engines, and otherwise one line for each engine.
func (t *Text) Fairness(rows []Condition, engines []string) {
	if len(rows) == 0 {
		return
	}
	t.Printf("%s\n", t.paint(bold, "Conditions"))
	width := 0
	for _, e := range engines {
		width = max(width, len(e))
	}
	for _, row := range rows {
		same := true
		for _, e := range engines {
			same = same && row.Values[e] == row.Values[engines[0]]
		}
		if same {
			if v := row.Values[engines[0]]; v != "" {
				t.Printf("  %-20s %-*s  %s\n", row.Name, width, "all", v)
			}
			continue
		}
		name := row.Name
		for _, e := range engines {
			if v := row.Values[e]; v != "" {
				t.Printf("  %-20s %-*s  %s\n", name, width, e, v)
				name = ""
			}
		}
	}
	t.Printf("\n")
}
