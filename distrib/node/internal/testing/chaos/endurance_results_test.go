package chaos

import (
	"fmt"
	"maps"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/internal/tool/cli"
	"github.com/cambiumdb/cambium/internal/tool/results"
)

// enduranceHead is the format of the introduction of endurance.md.
const enduranceHead = `# Endurance test results

This file is generated. Do not edit it by hand.

Five nodes with TLS share one machine. They have the default settings, except that each has a memory
budget of %s, reaps dead keys after a minute and allows injected faults. The values are
incompressible, and the backups are encrypted. Node n1 is paused and partitioned like the others, but
never restarted.

A resource levels off if its median in the last third of the run is at most %.0f %% above that in the
middle third. Latencies and errors include the HTTP and Redis requests to the node that has a fault.
The anonymous memory outside the heap includes the cache and the memtables.

![Resources, version vectors and latency over time](endurance.svg)

`

var chartPanels = slices.Concat(resourcePanels, []string{heapPanel, offHeapPanel, vectorPanel, latencyPanel, restartSeries.panel, reapedSeries.panel})

// writeResults writes the page and its chart beside the file named by SOAK_MARKDOWN, if any.
func (e *endurance) writeResults(how results.Origin, title string, err error) {
	verdict := "PASSED: nothing was lost, and all resources leveled off"
	if err != nil {
		verdict = "FAILED: " + err.Error()
	}
	text := title + "\n" + verdict + "\n\n" + e.summary()
	e.t.Log(text)
	if file := os.Getenv("SOAK_MARKDOWN"); file != "" {
		name := filepath.Join(filepath.Dir(file), "endurance")
		require.NoError(e.t, os.WriteFile(name+".md", []byte(fmt.Sprintf(enduranceHead, nodeMemory, 100*maxGrowth)+how.Section("Result", text)), 0o644))
		require.NoError(e.t, os.WriteFile(name+".svg", []byte(e.chart()), 0o644))
	}
}

func (e *endurance) summary() string {
	var b strings.Builder
	for _, name := range slices.Sorted(maps.Keys(e.events)) {
		fmt.Fprintf(&b, "%d times %s\n", e.events[name], name)
	}
	fmt.Fprintf(&b, "%d operations in checked histories, besides these workloads:\n\n", e.checked)
	grid := cli.NewGrid(0)
	grid.Row("workload", "successes", "errors")
	for _, w := range e.workloads {
		grid.Row(w.name, w.succeeded, w.failed)
	}
	grid.Print(&b)
	fmt.Fprintln(&b)
	grid = cli.NewGrid(0, 1)
	grid.Row("median", "", "first third", "middle third", "last third")
	for _, panel := range chartPanels {
		for _, id := range e.linesOf(panel) {
			m := medianOfThirds(e.series[id])
			grid.Row(panel, id.line, int(m[0]), int(m[1]), int(m[2]))
		}
	}
	grid.Print(&b)
	fmt.Fprintln(&b)
	restarts := e.restarts.Load()
	for _, id := range e.linesOf(vectorPanel) {
		first, last := e.series[id][0].value, e.series[id][len(e.series[id])-1].value
		fmt.Fprintf(&b, "the %s version vector grew from %.0f to %.0f bytes in %d restarts: %.1f bytes per restart\n",
			id.line, first, last, restarts, (last-first)/float64(max(restarts, 1)))
	}
	return b.String()
}

func (e *endurance) linesOf(panel string) []seriesID {
	all := slices.SortedFunc(maps.Keys(e.series), func(a, b seriesID) int { return strings.Compare(a.line, b.line) })
	return slices.DeleteFunc(all, func(id seriesID) bool { return id.panel != panel })
}

// The layout of the chart, in pixels.
const panelWidth, panelHeight, plotWidth, plotHeight = 520, 200, 430, 140

// chart returns an SVG image with two columns of panels.
func (e *endurance) chart() string {
	var b strings.Builder
	fmt.Fprintf(&b, `<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 %d %d" font-family="sans-serif" font-size="11">`+
		`<rect width="100%%" height="100%%" fill="white"/>`+"\n", 2*panelWidth, len(chartPanels)/2*panelHeight)
	for i, panel := range chartPanels {
		fmt.Fprintf(&b, `<g transform="translate(%d %d)">`+"\n", 56+i%2*panelWidth, 32+i/2*panelHeight)
		e.drawPanel(&b, panel)
		b.WriteString("</g>\n")
	}
	return b.String() + "</svg>\n"
}

func (e *endurance) drawPanel(b *strings.Builder, panel string) {
	const steps = 4 // of each axis
	minutes, step := 1.0, 1.0
	for id, points := range e.series {
		for _, p := range points {
			minutes = max(minutes, p.minute)
			for id.panel == panel && steps*step < p.value {
				step += math.Pow10(len(fmt.Sprint(int(step))) - 1) // keep one significant digit
			}
		}
	}
	level, label := func(v float64) float64 { return v / step }, func(i int) float64 { return float64(i) * step }
	if panel == latencyPanel {
		level, label = func(v float64) float64 { return math.Log10(max(v, 1)) }, math.Pow10
	}
	for i := range steps + 1 {
		fmt.Fprintf(b, `<path d="M0 %dh%d" stroke="#ddd"/><text x="-6" y="%[1]d" dy="4" text-anchor="end">%.0[3]f</text>`,
			plotHeight-i*plotHeight/steps, plotWidth, label(i))
		fmt.Fprintf(b, `<text x="%d" y="%d" text-anchor="middle">%.1f min</text>`+"\n", i*plotWidth/steps, plotHeight+16, minutes*float64(i)/steps)
	}
	legend := ""
	for i, id := range e.linesOf(panel) {
		color := []string{"#e69f00", "#0072b2", "#009e73"}[i] // from the Okabe-Ito palette
		legend += fmt.Sprintf(`<tspan dx="12" fill="%s">%s</tspan>`, color, id.line)
		fmt.Fprintf(b, `<polyline fill="none" stroke="%s" points="`, color)
		for _, p := range e.series[id] {
			fmt.Fprintf(b, "%.1f,%.1f ", plotWidth*p.minute/minutes, plotHeight*(1-level(p.value)/steps))
		}
		b.WriteString("\"/>\n")
	}
	fmt.Fprintf(b, `<text y="-12"><tspan font-weight="bold">%s</tspan>%s</text>`+"\n", panel, legend)
}
