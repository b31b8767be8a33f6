package report

import (
	"bytes"
	"fmt"
	"html"
	"io"
	"slices"

	"github.com/cambiumdb/cambium/internal/cli"
)

// growthColumns lists the columns of the growth table, which are also the panels of its chart. A
// run of "kvbench growth" has two phases: a load and random reads.
var growthColumns = []struct {
	title  string
	phase  int
	metric string
}{
	{"load", 0, "throughput"}, {"put p99", 0, "p99"}, {"write amp", 0, "wa"}, {"space amp", 0, "space"},
	{"gets", 1, "throughput"}, {"get p99", 1, "p99"}, {"device reads/get", 1, "reads"}, {"device bytes/get", 1, "read-bytes"},
}

// Growth prints one line for each data size and engine, and the resources that each engine used.
func (t *Text) Growth(r *Report) {
	t.Printf("%s  a random load and then random reads\n", t.paint(bold, "Growth"))
	t.provenance(r)
	grid := cli.NewGrid(0, 1)
	head := []any{"size", "engine"}
	for _, c := range growthColumns {
		head = append(head, c.title)
	}
	grid.Row(append(head, "filters and indexes", "of the cache")...)
	for _, g := range r.bySetup() {
		row := []any{g[0].Setup, g[0].Config.Engine}
		for _, c := range growthColumns {
			row = append(row, g.cell(c.phase, c.metric))
		}
		if share := g.metadataShare(); share > 0 {
			row = append(row, cli.Bytes(g[0].MetadataBytes), twoDecimals(share))
		}
		grid.Row(row...)
	}
	grid.Print(t.w)
	t.resources(r)
}

// metadataShare returns the size of the filters and indexes divided by the capacity of the block
// cache during the reads of the first round, or 0 if either is unknown.
func (g rounds) metadataShare() float64 {
	if cache := g[0].Phases[1].CacheBytes; cache > 0 {
		return float64(g[0].MetadataBytes) / float64(cache)
	}
	return 0
}

// writeGrowthSVG writes the growth table as a chart with one panel of bars for each column.
func (r *Report) writeGrowthSVG(w io.Writer) error {
	const (
		margin, legend         = 16, 36
		panelWidth, labelWidth = 230, 64
		maxBar, line, gap      = 90, 14, 8
		perRow                 = 4
	)
	groups, engines := r.bySetup(), r.engines()
	color := func(engine string) string { return engineColors[slices.Index(engines, engine)%len(engineColors)] }
	var b bytes.Buffer
	text := func(x, y int, weight, s string) {
		fmt.Fprintf(&b, "<text x=\"%d\" y=\"%d\" font-weight=\"%s\">%s</text>\n", x, y, weight, html.EscapeString(s))
	}
	bar := func(x, y int, width float64, engine string) {
		fmt.Fprintf(&b, "<rect x=\"%d\" y=\"%d\" width=\"%.1f\" height=\"11\" fill=\"%s\"/>\n", x, y-10, width, color(engine))
	}
	for i, engine := range engines {
		bar(margin+140*i, 24, 11, engine)
		text(margin+140*i+16, 24, "normal", engine)
	}
	top, y := legend, 0
	for i, c := range growthColumns {
		if i > 0 && i%perRow == 0 {
			top = y + margin
		}
		x := margin + i%perRow*panelWidth
		y = top + line
		text(x, y, "bold", c.title+" ("+metricNamed(c.metric).better+" is better)")
		most := 0.0
		for _, g := range groups {
			v, _ := g.median(c.phase, c.metric)
			most = max(most, v)
		}
		for j, g := range groups {
			y += line
			if j == 0 || g[0].Setup != groups[j-1][0].Setup {
				y += gap
				text(x, y, "normal", g[0].Setup)
			}
			width := 0.0
			if v, _ := g.median(c.phase, c.metric); v > 0 {
				width = maxBar * v / most
			}
			bar(x+labelWidth, y, width, g[0].Config.Engine)
			text(x+labelWidth+int(width)+4, y, "normal", g.cell(c.phase, c.metric))
		}
	}
	return writeSVG(w, "Throughput, latency, amplification and device reads by data size", 2*margin+perRow*panelWidth, y+margin, b.Bytes())
}
