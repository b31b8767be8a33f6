package cluster

import (
	"bytes"
	"fmt"
	"math"
	"time"

	"github.com/cambiumdb/cambium/perf/internal/loadgen"
	perfreport "github.com/cambiumdb/cambium/perf/internal/report"
)

// The layout of the chart, in pixels. Each engine has a panel with a logarithmic latency axis.
const (
	chartLeft, chartWidth, chartMargin = 56, 1000, 16
	panelTop, plotHeight, panelHeight  = 64, 200, 288
	// The axis reaches from 1 ms over this many powers of ten.
	chartDecades = 4
)

// The colors are from the Okabe-Ito palette, which readers with color blindness can tell apart.
const getColor, putColor, errorColor = "#0072b2", "#e69f00", "#d55e00"

func scenarioChart(reports []*report) []byte {
	if reports[0].Config.Scenario == upkeep {
		return upkeepChart(reports)
	}
	return reports[0].chart()
}

// chart returns an SVG chart of the p99 latency in each second of the first round. It marks the
// steps, and the share of the operations that did not succeed.
func (r *report) chart() []byte {
	var b bytes.Buffer
	_, engines := r.names()
	seconds := 1
	for _, s := range r.firstRun(loadgen.Cambium).Steps {
		seconds += len(s.Seconds)
	}
	for i, engine := range engines {
		fmt.Fprintf(&b, "<g transform=\"translate(%d %d)\">\n", chartLeft, panelTop+i*panelHeight)
		r.drawPanel(&b, engine, float64(chartWidth)/float64(seconds))
		b.WriteString("</g>\n")
	}
	return perfreport.SVG("p99 latency in each second", chartLeft+chartWidth+chartMargin, len(engines)*panelHeight, b.Bytes())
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

// drawPanel draws the steps of one engine, below the same steps of Cambium. secondWidth is in
// pixels.
func (r *report) drawPanel(b *bytes.Buffer, engine string, secondWidth float64) {
	fmt.Fprintf(b, `<text y="-44"><tspan font-weight="bold">%s</tspan><tspan dx="16">in each second:</tspan>`+
		`<tspan dx="8" fill="%s">p99 of gets</tspan><tspan dx="8" fill="%s">p99 of puts</tspan>`+
		`<tspan dx="8" fill="%s">share of errors, up to 100 %%</tspan></text>`+"\n", engine, getColor, putColor, errorColor)
	for decade, d := 0, time.Millisecond; decade <= chartDecades; decade, d = decade+1, 10*d {
		fmt.Fprintf(b, `<path d="M0 %.0fh%d" stroke="#ddd"/><text x="-6" y="%.0f" text-anchor="end">%s</text>`+"\n",
			heightOf(d), chartWidth, heightOf(d)+4, d)
	}
	x, labels := 0.0, 0
	for _, own := range r.firstRun(loadgen.Cambium).Steps {
		if results := r.stepResults(own.Name, engine); len(results) > 0 && len(own.Seconds) > 0 {
			top := -8 - 14*(labels%2) // long names would overlap in one row
			fmt.Fprintf(b, `<path d="M%.1f %dV%d" stroke="#999"/><text x="%.1f" y="%d">%s</text>`+"\n", x, top-10, plotHeight, x+3, top, own.Name)
			drawStep(b, results[0], x, secondWidth)
			labels++
		}
		x += float64(len(own.Seconds)) * secondWidth
	}
	fmt.Fprintf(b, `<text y="%d">%s for each step</text>`+"\n", plotHeight+16, r.Config.Duration)
}

// drawStep draws the seconds of a step, starting at left.
func drawStep(b *bytes.Buffer, m stepResult, left, secondWidth float64) {
	var gets, puts []byte
	for i, s := range m.Seconds {
		x := left + float64(i)*secondWidth
		if s.Errors > 0 {
			height := max(2, plotHeight*min(1, float64(s.Errors)/m.Rate))
			fmt.Fprintf(b, `<rect x="%.1f" y="%.1f" width="%.1f" height="%.1f" fill="%s" opacity="0.25"/>`+"\n",
				x, plotHeight-height, secondWidth, height, errorColor)
		}
		if s.GetP99 > 0 {
			gets = fmt.Appendf(gets, "%.1f,%.1f ", x+secondWidth/2, heightOf(s.GetP99))
		}
		if s.PutP99 > 0 {
			puts = fmt.Appendf(puts, "%.1f,%.1f ", x+secondWidth/2, heightOf(s.PutP99))
		}
	}
	const line = `<polyline points="%s" fill="none" stroke="%s" stroke-width="1.5"/>` + "\n"
	fmt.Fprintf(b, line+line, puts, putColor, gets, getColor)
}

// heightOf returns the y coordinate of a latency.
func heightOf(d time.Duration) float64 {
	decades := math.Log10(float64(d) / float64(time.Millisecond))
	return plotHeight * (1 - min(max(decades/chartDecades, 0), 1))
}
