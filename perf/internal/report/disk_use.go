package report

import (
	"bytes"
	"fmt"
	"html"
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

// The layout of the chart of disk use, in pixels.
const (
	diskLeft, diskWidth, diskRight = 72, 860, 20
	diskTop, diskHeight, diskPanel = 36, 150, 216
)

// diskUseChart returns one panel for each engine. All panels have the same scale of bytes.
func (r *Report) diskUseChart() []byte {
	var peak int64
	for _, run := range r.Runs {
		for _, p := range run.Phases {
			peak = max(peak, p.Space.Peak, p.Space.Live)
		}
	}
	var b bytes.Buffer
	for i, run := range r.Runs {
		fmt.Fprintf(&b, `<g transform="translate(%d %d)">`+"\n", diskLeft, diskTop+i*diskPanel)
		drawDiskUse(&b, run, peak, engineColors[i%len(engineColors)])
		b.WriteString("</g>\n")
	}
	return SVG("Disk use and live data over time", diskLeft+diskWidth+diskRight, len(r.Runs)*diskPanel, b.Bytes())
}

// drawDiskUse draws the disk use of a run as a line, and its live data as an area. All phases have
// the same width, so that they line up for engines of different speeds.
func drawDiskUse(b *bytes.Buffer, run Run, peak int64, color string) {
	y := func(n int64) float64 { return diskHeight * (1 - float64(n)/float64(peak)) }
	fmt.Fprintf(b, `<text y="-14"><tspan font-weight="bold">%s</tspan><tspan dx="16" fill="%s">disk use (line)</tspan>`+
		`<tspan dx="16" fill="#666">live data (area)</tspan></text>`+"\n", html.EscapeString(run.Config.Engine), color)
	step := int64(1) << bits.Len64(uint64(peak/6))
	for n := int64(0); n <= peak; n += step {
		fmt.Fprintf(b, `<path d="M0 %.1fh%d" stroke="#ddd"/><text x="-6" y="%.1f" text-anchor="end">%s</text>`+"\n", y(n), diskWidth, y(n)+4, cli.Bytes(n))
	}
	var disk, live []byte
	width := diskWidth / float64(len(run.Phases))
	for i, p := range run.Phases {
		left := float64(i) * width
		took := max(1, p.Series[len(p.Series)-1].At).Seconds()
		fmt.Fprintf(b, `<path d="M%.1f 0V%d" stroke="#999"/><text x="%.1f" y="%d" text-anchor="middle">%s, %.1f s</text>`+"\n",
			left, diskHeight, left+width/2, diskHeight+16, p.Workload, took)
		for _, point := range p.Series {
			x := left + width*point.At.Seconds()/took
			disk = fmt.Appendf(disk, " %.1f,%.1f", x, y(point.Disk))
			live = fmt.Appendf(live, " %.1f,%.1f", x, y(point.Live))
		}
	}
	fmt.Fprintf(b, `<path d="M0,%d%sV%dz" fill="#666" opacity="0.25"/>`+"\n", diskHeight, live, diskHeight)
	fmt.Fprintf(b, `<path d="M0,%d%s" fill="none" stroke="%s" stroke-width="1.5"/>`+"\n", diskHeight, disk, color)
}
