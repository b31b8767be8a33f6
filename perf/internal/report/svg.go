package report

import (
	"fmt"
	"io"
)

// engineColors is the Okabe-Ito palette, which readers with color blindness can tell apart.
var engineColors = []string{"#0072b2", "#e69f00", "#009e73", "#cc79a7", "#56b4e9", "#d55e00"}

// WriteSVG writes the chart of a report of the kind "space" or "growth".
func (r *Report) WriteSVG(w io.Writer) error {
	if r.Kind == "space" {
		return r.writeDiskUseSVG(w)
	}
	return r.writeGrowthSVG(w)
}

func writeSVG(w io.Writer, title string, width, height int, body []byte) error {
	_, err := fmt.Fprintf(w,
		`<svg xmlns="http://www.w3.org/2000/svg" width="%[1]d" height="%[2]d" viewBox="0 0 %[1]d %[2]d" font-family="sans-serif" font-size="11">
<title>%[3]s</title>
<rect width="100%%" height="100%%" fill="white"/>
%[4]s</svg>
`, width, height, title, body)
	return err
}
