package report

import (
	_ "embed"
	"encoding/json"
	"html"
	"io"
	"strings"

	"github.com/cambiumdb/cambium/internal/tool/plot"
)

// The HTML report consists of a page template, a style sheet, and a script that renders the
// report's JSON as inline SVG charts at the available width.
var (
	//go:embed html/report.html
	htmlPage string
	//go:embed html/report.css
	htmlStyle string
	//go:embed html/report.js
	htmlScript string
)

// WriteHTML writes the report as a self-contained HTML file. Its content security policy blocks all
// network requests.
func (r *Report) WriteHTML(w io.Writer) error {
	// json.Marshal escapes <, > and &, so no string in the report can close the script element.
	data, err := json.Marshal(r)
	if err != nil {
		return err
	}
	title := "kvbench " + r.Kind + " " + r.Time.Format("2006-01-02 15:04")
	page := strings.NewReplacer(
		"{{.Title}}", html.EscapeString(title),
		"{{.CSS}}", htmlStyle,
		"{{.Data}}", string(data),
		"{{.JS}}", plot.Script+htmlScript,
	).Replace(htmlPage)
	_, err = io.WriteString(w, page)
	return err
}
