package report

import (
	"bytes"
	"fmt"
	"html"
)

// Timeline is a panel of a chart over time. Its coordinates are fractions of the panel's width and
// height, measured from the bottom left corner.
type Timeline struct {
	Title  string
	Ticks  []Mark // on the vertical axis
	Steps  []Mark // the start of each step or phase
	Curves []Curve
}

// Mark labels a position on an axis of a Timeline.
type Mark struct {
	At    float64
	Label string
}

// Curve is a series of a Timeline. It has a gap between two segments.
type Curve struct {
	Name     string
	Color    string
	Area     bool // shade the area below the points instead of drawing a line
	Segments [][]XY
}

// XY is a point of a Curve.
type XY struct{ X, Y float64 }

// The layout of a Timeline, in pixels.
const (
	timelineLeft, timelineWidth, timelineRight = 72, 1000, 16
	timelineTop, timelineHeight, timelineGap   = 64, 180, 16
)

// TimelineChart returns an SVG document with the panels below each other.
func TimelineChart(title string, panels []Timeline) []byte {
	const panelHeight = timelineTop + timelineHeight + timelineGap
	var b bytes.Buffer
	for i, panel := range panels {
		fmt.Fprintf(&b, `<g transform="translate(%d %d)">`+"\n", timelineLeft, timelineTop+i*panelHeight)
		panel.draw(&b)
		b.WriteString("</g>\n")
	}
	return svgDocument(title, timelineLeft+timelineWidth+timelineRight, len(panels)*panelHeight, b.Bytes())
}

func (t Timeline) draw(b *bytes.Buffer) {
	fmt.Fprintf(b, `<text y="-44"><tspan font-weight="bold">%s</tspan>`, html.EscapeString(t.Title))
	for _, c := range t.Curves {
		fmt.Fprintf(b, `<tspan dx="16" fill="%s">%s</tspan>`, c.Color, html.EscapeString(c.Name))
	}
	b.WriteString("</text>\n")
	for _, tick := range t.Ticks {
		y := timelineHeight * (1 - tick.At)
		fmt.Fprintf(b, `<path d="M0 %.1fh%d" stroke="#ddd"/><text x="-6" y="%.1f" text-anchor="end">%s</text>`+"\n", y, timelineWidth, y+4, tick.Label)
	}
	for i, step := range t.Steps {
		x := timelineWidth * step.At
		y := -8 - 14*(i%2) // long names would overlap in one row
		fmt.Fprintf(b, `<path d="M%.1f %dV%d" stroke="#999"/><text x="%.1f" y="%d">%s</text>`+"\n", x, y-10, timelineHeight, x+3, y, step.Label)
	}
	for _, c := range t.Curves {
		for _, points := range c.Segments {
			c.drawSegment(b, points)
		}
	}
}

func (c Curve) drawSegment(b *bytes.Buffer, points []XY) {
	var path []byte
	for _, p := range points {
		path = fmt.Appendf(path, " %.1f,%.1f", timelineWidth*p.X, timelineHeight*(1-p.Y))
	}
	switch {
	case len(points) == 0:
	case c.Area:
		fmt.Fprintf(b, `<path d="M%.1f,%d%sV%[2]dz" fill="%[4]s" opacity="0.25"/>`+"\n", timelineWidth*points[0].X, timelineHeight, path, c.Color)
	default:
		fmt.Fprintf(b, `<path d="M%s" fill="none" stroke="%s" stroke-width="1.5"/>`+"\n", path, c.Color)
	}
}
