package report

import (
	"fmt"
	"math/bits"

	"github.com/cambiumdb/cambium/internal/tool/cli"
)

// DiskUse prints the disk use and the live data of each engine in each phase of "kvbench space".
func (t *Text) DiskUse(r *Report) {
	t.Printf("%s  all files, without forced flushes or compactions\n", t.paint(bold, "Disk use"))
	grid := cli.NewGrid(0, 1)
	grid.Row("phase", "engine", "peak", "at the end", "live data", "ratio")
	for _, run := range r.Runs {
		for _, p := range run.Phases {
			s := p.Space
			grid.Row(p.Workload, run.Config.Engine, cli.Bytes(s.Peak), cli.Bytes(s.End), cli.Bytes(s.Live), twoDecimals(float64(s.End)/float64(s.Live)))
		}
	}
	grid.Print(t.w)
}

// diskUseChart returns one panel for each engine. All panels have the same scale of bytes.
func (r *Report) diskUseChart() []byte {
	var peak int64
	for _, run := range r.Runs {
		for _, p := range run.Phases {
			peak = max(peak, p.Space.Peak, p.Space.Live)
		}
	}
	var panels []Timeline
	for i, run := range r.Runs {
		panels = append(panels, diskUseTimeline(run, peak, engineColors[i%len(engineColors)]))
	}
	return TimelineChart("Disk use and live data over time", panels)
}

// diskUseTimeline shows the disk use of a run as a line, and its live data as an area. All phases
// have the same width, so that they line up for engines of different speeds.
func diskUseTimeline(run Run, peak int64, color string) Timeline {
	t := Timeline{Title: run.Config.Engine}
	y := func(n int64) float64 { return float64(n) / float64(peak) }
	step := int64(1) << bits.Len64(uint64(peak/6))
	for n := int64(0); n <= peak; n += step {
		t.Ticks = append(t.Ticks, Mark{y(n), cli.Bytes(n)})
	}
	var disk, live []XY
	width := 1 / float64(len(run.Phases))
	for i, p := range run.Phases {
		left := float64(i) * width
		took := max(1, p.Series[len(p.Series)-1].At).Seconds()
		t.Steps = append(t.Steps, Mark{left, fmt.Sprintf("%s, %.1f s", p.Workload, took)})
		for _, point := range p.Series {
			x := left + width*point.At.Seconds()/took
			disk = append(disk, XY{x, y(point.Disk)})
			live = append(live, XY{x, y(point.Live)})
		}
	}
	t.Curves = []Curve{
		{Name: "live data (area)", Color: "#666", Area: true, Segments: [][]XY{live}},
		{Name: "disk use (line)", Color: color, Segments: [][]XY{disk}},
	}
	return t
}
