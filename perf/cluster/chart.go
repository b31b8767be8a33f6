package cluster

import (
	"fmt"
	"math"
	"time"

	"github.com/cambiumdb/cambium/perf/internal/loadgen"
	perfreport "github.com/cambiumdb/cambium/perf/internal/report"
)

// The logarithmic latency axis reaches from 1 ms over this many powers of ten.
const chartDecades = 4

func scenarioChart(reports []*report) []byte {
	if reports[0].Config.Scenario == upkeep {
		return upkeepChart(reports)
	}
	return reports[0].chart()
}

// chart returns an SVG chart of the p99 latency in each second of the first round. It marks the
// steps, and the share of the operations that did not succeed.
func (r *report) chart() []byte {
	var panels []perfreport.Timeline
	_, engines := r.names()
	for _, engine := range engines {
		panels = append(panels, r.timeline(engine))
	}
	return perfreport.TimelineChart("p99 latency in each second", panels)
}

// timeline returns the panel of one engine. Its steps line up with the same steps of Cambium.
func (r *report) timeline(engine string) perfreport.Timeline {
	t := perfreport.Timeline{Title: fmt.Sprintf("%s, %s for each step", engine, r.Config.Duration)}
	for d := time.Millisecond; len(t.Ticks) <= chartDecades; d *= 10 {
		t.Ticks = append(t.Ticks, perfreport.Mark{At: heightOf(d), Label: d.String()})
	}
	steps := r.firstRun(loadgen.Cambium).Steps
	seconds := 1
	for _, s := range steps {
		seconds += len(s.Seconds)
	}
	failed := perfreport.Curve{Name: "share of errors, up to 100 %", Color: perfreport.Vermilion, Area: true}
	puts := perfreport.Curve{Name: "p99 of puts in each second", Color: perfreport.Orange}
	gets := perfreport.Curve{Name: "p99 of gets in each second", Color: perfreport.Blue}
	left := 0.0
	width := 1 / float64(seconds)
	for _, own := range steps {
		if results := r.stepResults(own.Name, engine); len(results) > 0 && len(own.Seconds) > 0 {
			t.Steps = append(t.Steps, perfreport.Mark{At: left, Label: own.Name})
			results[0].plot(&failed, &puts, &gets, left, width)
		}
		left += float64(len(own.Seconds)) * width
	}
	t.Curves = []perfreport.Curve{failed, puts, gets}
	return t
}

// plot adds the seconds of the step to the curves. The step starts at left, and each second has the
// given width.
func (m stepResult) plot(failed, puts, gets *perfreport.Curve, left, width float64) {
	var putPoints, getPoints []perfreport.XY
	for i, s := range m.Seconds {
		x := left + float64(i)*width
		if s.Errors > 0 {
			share := min(max(float64(s.Errors)/m.Rate, 0.01), 1) // a single error must be visible
			failed.Segments = append(failed.Segments, []perfreport.XY{{X: x, Y: share}, {X: x + width, Y: share}})
		}
		if s.PutP99 > 0 {
			putPoints = append(putPoints, perfreport.XY{X: x + width/2, Y: heightOf(s.PutP99)})
		}
		if s.GetP99 > 0 {
			getPoints = append(getPoints, perfreport.XY{X: x + width/2, Y: heightOf(s.GetP99)})
		}
	}
	puts.Segments = append(puts.Segments, putPoints)
	gets.Segments = append(gets.Segments, getPoints)
}

// heightOf returns the position of a latency on the vertical axis, from 0 to 1.
func heightOf(d time.Duration) float64 {
	decades := math.Log10(float64(d) / float64(time.Millisecond))
	return min(max(decades/chartDecades, 0), 1)
}
