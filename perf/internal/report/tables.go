package report

import (
	"fmt"

	"github.com/cambiumdb/cambium/internal/tool/cli"
)

// groupColumn is a column that shows a name only in the first of the adjacent rows that share it.
type groupColumn struct{ last string }

// cell returns the text for the next row.
func (c *groupColumn) cell(name string) string {
	if name == c.last {
		return ""
	}
	c.last = name
	return name
}

// Summary prints one line for each workload of a report. If there are several runs, it shows the
// run with the median throughput and the range of throughputs.
func (t *Text) Summary(r *Report) {
	if len(r.Runs) == 0 {
		return
	}
	g := cli.NewGrid(0)
	head := []any{"workload", "ops/s"}
	if len(r.Runs) > 1 {
		head = append(head, "lowest", "highest")
	}
	g.Row(append(head, "p50", "p99", "p99.9", "max", "write amp", "space amp", "device reads/op")...)
	for i := range r.Runs[0].Phases {
		p, low, high := r.medianPhase(i)
		row := []any{p.Workload, cli.Count(int64(p.Throughput))}
		if len(r.Runs) > 1 {
			row = append(row, cli.Count(int64(low)), cli.Count(int64(high)))
		}
		l := p.MainLatency()
		row = append(row, cli.Seconds(l.P50), cli.Seconds(l.P99), cli.Seconds(l.P999), cli.Seconds(l.Max))
		amp, space, reads := "", "", ""
		if p.Settled != nil {
			amp = fmt.Sprintf("%.2f", p.Settled.Factor)
		}
		if p.Space.Live > 0 && p.Space.End > 0 {
			space = fmt.Sprintf("%.2f", float64(p.Space.End)/float64(p.Space.Live))
		}
		if v, ok := metricNamed("reads").value(p); ok {
			reads = fmt.Sprintf("%.3f", v)
		}
		g.Row(append(row, amp, space, reads)...)
	}
	t.Printf("\n")
	g.Print(t.w)
	if len(r.Runs) > 1 {
		t.Printf("%d runs; each line shows the run with the median throughput\n", len(r.Runs))
	}
}

// MainLatency returns the latency of the operation that makes up the whole foreground workload. For
// a mixed workload it returns the latency of the first kind of operation.
func (p Phase) MainLatency() Latency {
	for _, l := range p.Latency {
		if l.Count == p.Ops {
			return l
		}
	}
	if len(p.Latency) > 0 {
		return p.Latency[0]
	}
	return Latency{}
}

// WriteAmp prints the write amplification table and the space table, with one line for each run and
// step.
func (t *Text) WriteAmp(runs []Run) {
	rows := AmpRows(runs)
	deepest := 0
	for _, r := range rows {
		deepest = max(deepest, len(r.Levels))
	}
	used := make([]bool, deepest)
	for _, r := range rows {
		for level, n := range r.Levels {
			used[level] = used[level] || n > 0
		}
	}

	t.Printf("%s  bytes written per user byte, by cause, after compactions have settled\n\n", t.paint(bold, "Write amplification"))
	g := cli.NewGrid(0)
	head := []any{"", "step", "wal", "flush"}
	for level, u := range used {
		if u {
			head = append(head, fmt.Sprintf("L%d", level))
		}
	}
	g.Row(append(head, "blob", "other", "total", "kernel", "diff")...)
	var names groupColumn
	for _, r := range rows {
		a := r.Writes
		ratio := func(n int64) string { return fmt.Sprintf("%.2f", a.PerUserByte(n)) }
		row := []any{names.cell(r.Name), r.Step, ratio(a.Cause("wal")), ratio(a.Cause("flush"))}
		for level, u := range used {
			if !u {
				continue
			}
			var n int64
			if level < len(r.Levels) {
				n = r.Levels[level]
			}
			row = append(row, ratio(n))
		}
		kernel, differ := fmt.Sprintf("%.2f", a.Kernel.Factor), a.Kernel.difference()
		if !a.Kernel.Comparable {
			kernel, differ = "-", "-"
		}
		var itemized int64
		for _, cause := range []string{"wal", "flush", "compaction", "blob"} {
			itemized += a.Cause(cause)
		}
		g.Row(append(row, ratio(a.Cause("blob")), ratio(a.Total-itemized), fmt.Sprintf("%.2f", a.Factor), kernel, differ)...)
	}
	g.Print(t.w)
	t.Printf("\nother: the manifest and writes that only the kernel counted; -: not measured\n\n")
	t.spaceTable(rows)
	for _, r := range runs {
		if !r.Totals.Writes.Kernel.Comparable {
			t.Printf("\n%s: not comparable with the kernel's count: %s\n", r.Name, r.Totals.Writes.Kernel.Note)
		}
	}
}

func (t *Text) spaceTable(rows []AmpRow) {
	t.Printf("%s  disk space per live byte, sorted runs, and the cost of a get\n\n", t.paint(bold, "Space and reads"))
	g := cli.NewGrid(0)
	g.Row("", "step", "space settled", "tables", "average", "peak", "runs settled", "average", "peak", "tables/get", "block reads/get")
	var names groupColumn
	for _, r := range rows {
		live := max(1, float64(r.Space.Live))
		g.Row(names.cell(r.Name), r.Step,
			fmt.Sprintf("%.2f", float64(r.Space.End)/live),
			fmt.Sprintf("%.2f", float64(r.Space.Tables)/live),
			fmt.Sprintf("%.2f", float64(r.Space.Average)/live),
			fmt.Sprintf("%.2f", float64(r.Space.Peak)/live),
			fmt.Sprint(r.Runs.End), fmt.Sprintf("%.1f", r.Runs.Average), fmt.Sprint(r.Runs.Peak),
			fmt.Sprintf("%.2f", r.PerGet), fmt.Sprintf("%.3f", r.Reads))
	}
	g.Print(t.w)
}

// DataSet prints the size of the loaded data set and whether it was verified.
func (t *Text) DataSet(d DataSet) {
	t.Printf("%s: %s pairs, %s distinct keys, %s\n", d.Name, cli.Count(d.Pairs), cli.Count(d.Keys), cli.Bytes(d.Bytes))
	if d.Verified {
		t.Printf("%s: every key was read back with the loaded value, and a full scan returned each key once, in order\n", t.paint(green, "verified"))
	}
}
