package report

import (
	"encoding/json"
	"fmt"
	"io"
	"os"
	"strconv"
	"strings"
	"time"

	"github.com/cambiumdb/cambium/internal/cli"
	"github.com/cambiumdb/cambium/perf/internal/workload"
)

// Read reads a report that WriteJSON wrote.
func Read(path string) (*Report, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	var r Report
	if err := json.NewDecoder(f).Decode(&r); err != nil {
		return nil, fmt.Errorf("%s is not a kvbench report: %w", path, err)
	}
	if r.Schema != Schema {
		return nil, fmt.Errorf("%s has schema %q, want %q", path, r.Schema, Schema)
	}
	return &r, nil
}

// limit is one condition of --fail-if. A relative limit bounds the change of Metric to Percent, and
// an absolute limit bounds its new value to Bound. Above is true for an upper bound.
type limit struct {
	Text     string
	Metric   string
	Above    bool
	Relative bool
	Percent  float64
	Bound    float64
}

// parseLimits parses conditions such as "p99>+10%,wa>+5%,throughput<-5%,max>100ms".
func parseLimits(text string) ([]limit, error) {
	var all []limit
	for _, one := range workload.SplitList(text) {
		l, err := parseLimit(strings.ReplaceAll(one, " ", ""))
		if err != nil {
			return nil, err
		}
		all = append(all, l)
	}
	return all, nil
}

func parseLimit(text string) (limit, error) {
	bad := func(why string) (limit, error) {
		return limit{}, cli.Usagef("--fail-if %q: %s; write it like p99>+10%%, throughput<-5%%, wa>4.5 or max>100ms", text, why)
	}
	at := strings.IndexAny(text, "<>")
	if at < 0 {
		return bad("missing < or >")
	}
	l := limit{Text: text, Metric: text[:at], Above: text[at] == '>'}
	if metricNamed(l.Metric) == nil {
		names := make([]string, len(metrics))
		for i, m := range metrics {
			names[i] = m.name
		}
		return bad(fmt.Sprintf("unknown metric %q (available: %s)", l.Metric, strings.Join(names, ", ")))
	}
	var err error
	value := text[at+1:]
	if percent, ok := strings.CutSuffix(value, "%"); ok {
		l.Relative = true
		l.Percent, err = strconv.ParseFloat(percent, 64)
		if err == nil && percent[0] != '+' && percent[0] != '-' {
			return bad("a percentage needs a sign")
		}
	} else if l.Bound, err = strconv.ParseFloat(value, 64); err != nil {
		if d, e := time.ParseDuration(value); e == nil {
			l.Bound, err = float64(d), nil
		} else if size, e := cli.ParseSize(value); e == nil {
			l.Bound, err = float64(size), nil
		}
	}
	if err != nil || value == "" {
		return bad(fmt.Sprintf("%q is not a percentage, number, duration or size", value))
	}
	return l, nil
}

// violatedBy reports whether a change from base to now violates the limit.
func (l limit) violatedBy(base, now float64) bool {
	bound := l.Bound
	if l.Relative {
		bound = base * (1 + l.Percent/100)
	}
	if l.Above {
		return now > bound
	}
	return now < bound
}

// metricChange holds one metric's value in two reports. Each value is the median over the rounds.
type metricChange struct {
	Run, Workload string
	Metric        string // includes the operation if there are several, as in "get p99"
	Better        string
	Base, New     float64
	Violated      []string // the violated limits
	format        func(float64) string
}

// Percent returns the change from Base to New in percent, or 0 if Base is 0.
func (c metricChange) Percent() float64 {
	if c.Base == 0 {
		return 0
	}
	return 100 * (c.New - c.Base) / c.Base
}

// comparison is the result of comparing two reports.
type comparison struct {
	Changes []metricChange
	Notes   []string // reasons why the reports may not be comparable
	Missing []string // metrics that only one of the reports has
}

// compare compares two reports and applies the limits. A limit on a metric that the reports do not
// share is a usage error, because it could never fail.
func compare(base, now *Report, limits []limit) (*comparison, error) {
	c := &comparison{Notes: differences(base, now)}
	was, order := medians(base)
	is, more := medians(now)
	used := map[string]bool{}
	for _, id := range order {
		b := was[id]
		n, ok := is[id]
		if !ok {
			c.Missing = append(c.Missing, fmt.Sprintf("%s %s %s: only in the base report", id.run, id.workload(), b.title))
			continue
		}
		change := metricChange{
			Run:      id.run,
			Workload: id.workload(),
			Metric:   b.title,
			Better:   b.m.better,
			Base:     median(b.values),
			New:      median(n.values),
			format:   b.m.format,
		}
		for _, l := range limits {
			if l.Metric == b.m.name {
				used[l.Text] = true
				if l.violatedBy(change.Base, change.New) {
					change.Violated = append(change.Violated, l.Text)
				}
			}
		}
		c.Changes = append(c.Changes, change)
	}
	for _, id := range more {
		if _, ok := was[id]; !ok {
			c.Missing = append(c.Missing, fmt.Sprintf("%s %s %s: only in the new report", id.run, id.workload(), is[id].title))
		}
	}
	for _, l := range limits {
		if !used[l.Text] {
			return c, cli.Usagef("--fail-if %q: the two reports have no such metric in common", l.Text)
		}
	}
	return c, nil
}

// metricID identifies a metric of one phase within a report.
type metricID struct {
	run, phase string
	repeat     int
	metric     string
}

func (id metricID) workload() string {
	if id.repeat == 0 {
		return id.phase
	}
	return fmt.Sprintf("%s (%d)", id.phase, id.repeat+1)
}

type metricSamples struct {
	m      *metric
	title  string
	values []float64
}

func medians(r *Report) (map[metricID]*metricSamples, []metricID) {
	all := map[metricID]*metricSamples{}
	var order []metricID
	for _, run := range r.Runs {
		again := map[string]int{}
		for _, p := range run.Phases {
			for i := range metrics {
				m := &metrics[i]
				for _, f := range m.values(p) {
					id := metricID{run.Name, p.Workload, again[p.Workload], m.title(f.op)}
					if all[id] == nil {
						all[id] = &metricSamples{m: m, title: m.title(f.op)}
						order = append(order, id)
					}
					all[id].values = append(all[id].values, f.value)
				}
			}
			again[p.Workload]++
		}
	}
	return all, order
}

// differences lists the reasons why two reports may not be comparable.
func differences(base, now *Report) []string {
	var notes []string
	note := func(subject string, a, b any) {
		if a != b {
			notes = append(notes, fmt.Sprintf("%s differ: %v and %v", subject, a, b))
		}
	}
	note("kinds of measurement", base.Kind, now.Kind)
	note("machines", fmt.Sprintf("%+v", base.Machine), fmt.Sprintf("%+v", now.Machine))
	a, b := base.Config, now.Config
	note("key counts", a.Keys, b.Keys)
	note("key sizes", a.KeySize, b.KeySize)
	note("value sizes", a.ValueSize, b.ValueSize)
	note("compression ratios", a.Compressible, b.Compressible)
	note("sync policies", a.Sync, b.Sync)
	note("compression settings", a.Compression, b.Compression)
	note("memory limits", a.Memory, b.Memory)
	note("memtable sizes", a.Memtable, b.Memtable)
	note("value thresholds", a.ValueThreshold, b.ValueThreshold)
	note("compaction rates", a.CompactionRate, b.CompactionRate)
	note("stall timeouts", a.MaxStall, b.MaxStall)
	note("thread counts", a.Threads, b.Threads)
	note("rates", a.Rate, b.Rate)
	note("seeds", a.Seed, b.Seed)
	if len(base.Runs) > 0 && len(now.Runs) > 0 {
		for i, p := range base.Runs[0].Phases {
			if i < len(now.Runs[0].Phases) && p.Workload == now.Runs[0].Phases[i].Workload {
				note("the operations of "+p.Workload, p.StreamHash, now.Runs[0].Phases[i].StreamHash)
			}
		}
	}
	return notes
}

// Err returns a *cli.CheckError that lists the violated limits, or nil if there are none.
func (c *comparison) Err() error {
	var broken []string
	for _, change := range c.Changes {
		for _, l := range change.Violated {
			broken = append(broken, fmt.Sprintf("%s %s: %s went from %s to %s (%+.1f %%), which meets the --fail-if condition %s",
				change.Run, change.Workload, change.Metric, change.format(change.Base), change.format(change.New), change.Percent(), l))
		}
	}
	if broken == nil {
		return nil
	}
	return &cli.CheckError{Problems: broken}
}

// comparison prints one line for each compared metric.
func (t *Text) comparison(c *comparison) {
	for _, n := range c.Notes {
		t.Printf("%s %s\n", t.paint(bold, "note:"), n)
	}
	g := cli.NewGrid(0)
	g.Row("", "metric", "base", "new", "change", "")
	last := ""
	for _, change := range c.Changes {
		name := change.Run + " " + change.Workload
		if name == last {
			name = ""
		} else {
			last = name
		}
		verdict := ""
		percent := change.Percent()
		switch {
		case change.Violated != nil:
			verdict = "FAILS " + strings.Join(change.Violated, ", ")
		case percent > -1 && percent < 1:
		case (percent > 0) == (change.Better == "higher"):
			verdict = "better"
		default:
			verdict = "worse"
		}
		percentText := fmt.Sprintf("%+.1f %%", percent)
		if change.Base == 0 && change.New != 0 {
			percentText = "from 0"
		}
		g.Row(name, change.Metric, change.format(change.Base), change.format(change.New), percentText, verdict)
	}
	g.Print(t.w)
	for _, m := range c.Missing {
		t.Printf("%s %s\n", t.paint(bold, "missing:"), m)
	}
}

// CompareFiles compares the JSON reports in the files base and now and prints the result to w. It
// returns a *cli.CheckError if one of the conditions in failIf holds for the new report.
func CompareFiles(w io.Writer, base, now, failIf string) error {
	limits, err := parseLimits(failIf)
	if err != nil {
		return err
	}
	a, err := Read(base)
	if err != nil {
		return err
	}
	b, err := Read(now)
	if err != nil {
		return err
	}
	c, err := compare(a, b, limits)
	if c != nil {
		NewText(w).comparison(c)
	}
	if err != nil {
		return err
	}
	return c.Err()
}
