package cluster

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/cambiumdb/cambium/internal/tool/cli"
	"github.com/cambiumdb/cambium/perf/internal/loadgen"
	perfreport "github.com/cambiumdb/cambium/perf/internal/report"
)

// upkeepTarget is an upper bound for a ratio of byte counts.
type upkeepTarget struct {
	figure string
	limit  float64
	ratio  func(*upkeepCost) (bytes, per int64)
}

var (
	readsLittle = []upkeepTarget{{"read / stored, worst node", 0.1, func(c *upkeepCost) (bytes, per int64) {
		worst := slices.MaxFunc(c.Nodes, func(a, b nodeCost) int { return cmp.Compare(a.readShare(), b.readShare()) })
		return worst.Read, worst.Stored
	}}}
	copiesOnce = []upkeepTarget{
		{"written by the receiver / copied", 1.5, func(c *upkeepCost) (bytes, per int64) { return c.Nodes[len(c.Nodes)-1].Written, c.Copied }},
		{"sent / copied", 1.5, func(c *upkeepCost) (bytes, per int64) { return totalOf(c.Nodes).Traffic, c.Copied }},
	}
)

// readShare returns the bytes read per stored byte, or 0 for a node without tables.
func (n nodeCost) readShare() float64 {
	if n.Stored == 0 {
		return 0
	}
	return float64(n.Read) / float64(n.Stored)
}

func (r *report) upkeepVerdicts() (list []verdict) {
	for _, e := range upkeepEvents {
		for _, m := range r.stepResults(e.name, loadgen.Cambium) {
			for _, t := range e.targets {
				if bytes, per := t.ratio(m.Upkeep); per > 0 { // a join need not move the only partition
					got := float64(bytes) / float64(per)
					list = append(list, limitVerdict(e.name, t.figure, []float64{got}, t.limit))
				}
			}
		}
	}
	return list
}

func (r *report) printUpkeep(t *perfreport.Text) {
	t.Printf("%s keys of %d bytes, values of %s, memory %s, %s operations per second\n",
		cli.Count(r.Config.Keys), keySize, cli.Bytes(int64(r.Config.ValueSize)), r.Config.Memory, &r.Config.Rate)
	t.Table("Upkeep", "including the load and the scrub; the time ends when the replicas have converged", eventCosts(r.firstRun(loadgen.Cambium).Steps...))
	r.outcomes(t)
}

// eventCosts returns a table with the total costs of each event, and those of each node.
func eventCosts(events ...stepResult) *cli.Grid {
	g := cli.NewGrid(0)
	g.Row("step", "stored", "read", "of stored", "written", "compacted", "CPU", "sent", "time", "peak RSS", "copied", "CPU s/GB")
	cells := func(name string, n nodeCost) []any {
		share := fmt.Sprintf("%.1f %%", 100*n.readShare())
		return []any{name, cli.Bytes(n.Stored), cli.Bytes(n.Read), share, cli.Bytes(n.Written), cli.Bytes(n.Compacted), cli.Seconds(n.CPU)}
	}
	for _, m := range events {
		c := m.Upkeep
		total := totalOf(c.Nodes)
		row := append(cells(m.Name, total), cli.Bytes(total.Traffic), cli.Seconds(c.Took), cli.Bytes(c.PeakRSS))
		if c.Copied > 0 {
			row = append(row, cli.Bytes(c.Copied), fmt.Sprintf("%.1f", total.CPU.Seconds()*1e9/float64(c.Copied)))
		}
		g.Row(row...)
		for i, n := range c.Nodes {
			g.Row(cells("  "+serverName(i), n)...)
		}
	}
	return g
}

// upkeepSummary returns the progress message for an event.
func (m stepResult) upkeepSummary() string {
	var table strings.Builder
	eventCosts(m).Print(&table)
	return fmt.Sprintf("\n%s  load: %d ok, %d failed, %d unknown, %d stale, %d missing, %d wrong\n",
		&table, m.OK, m.Failed, m.Unknown, m.Stale, m.Missing, m.Wrong)
}

// upkeepChart returns an SVG chart with a bar for each event and number of keys.
func upkeepChart(reports []*report) []byte {
	const labelWidth = 104
	var sizes []string
	for _, r := range reports {
		sizes = append(sizes, cli.Bytes(r.Config.dataBytes())+" of data")
	}
	panels := []perfreport.Panel{{Title: "read by all nodes"}, {Title: "written by all nodes"}, {Title: "sent"}}
	for _, e := range upkeepEvents {
		for size, r := range reports {
			for _, m := range r.stepResults(e.name, loadgen.Cambium) {
				total := totalOf(m.Upkeep.Nodes)
				for i, bytes := range []int64{total.Read, total.Written, total.Traffic} {
					panels[i].Bars = append(panels[i].Bars, perfreport.Bar{Group: e.name, Series: sizes[size], Value: float64(bytes), Text: cli.Bytes(bytes)})
				}
			}
		}
	}
	return perfreport.BarChart("Bytes read, written and sent for each event, by data size", sizes, labelWidth, panels)
}
