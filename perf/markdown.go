package perf

import (
	"bytes"
	"fmt"
	"path/filepath"
	"strings"

	"github.com/cambiumdb/cambium/internal/results"
)

// markdownHead begins a file of sections.
const markdownHead = `# Benchmarks

Measured figures, each with its command, commit and machine. ` + "`make bench`" + ` writes this file; it is not edited by
hand. [kvbench.md](../reference/kvbench.md) says how to read the tables. Speeds move from run to run and with whatever else the machine
does: compare within one section. Bytes hardly move.
`

// WriteSection stores a section in the Markdown file of benchmark results at path. See
// results.WriteSection.
func WriteSection(path, title, section string) error {
	return results.WriteSection(path, markdownHead, title, section)
}

// Markdown is the report as a section: how it was made, then the tables of the text.
func (r *Report) Markdown(title string) string { return r.Section(title, r.tables(), r.engines()) }

// Section is a section of such tables under the report's heading, with the conditions of engines.
func (r *Report) Section(title, tables string, engines []string) string {
	var b strings.Builder
	origin := r.Origin
	origin.Command = []string{CommandLine(r.Command)}
	b.WriteString(origin.Section(title, tables))
	if len(r.Fairness) > 0 {
		var conditions bytes.Buffer
		NewText(&conditions).Fairness(r.Fairness, engines)
		fmt.Fprintf(&b, "\n<details><summary>Conditions</summary>\n\n```\n%s\n```\n\n</details>\n", strings.Trim(conditions.String(), "\n"))
	}
	return b.String()
}

// tables is the part of the text that sums a report up.
func (r *Report) tables() string {
	var b bytes.Buffer
	t := NewText(&b)
	switch r.Kind {
	case "writeamp":
		t.WriteAmp(r.Runs)
		t.Verdicts(r.Verdicts)
	case "scenario":
		for _, run := range r.Runs {
			t.Findings(run)
		}
	default:
		for _, engine := range r.engines() {
			t.printf("\n%s\n", engine)
			t.Summary(r.Only(engine))
		}
		t.Ratios(r.Ratios)
	}
	problems := r.Err()
	if problems != nil {
		t.printf("\nWRONG %v\n", problems)
	}
	return b.String()
}

// engines are those that were measured, in their order.
func (r *Report) engines() []string {
	var names []string
	seen := map[string]bool{}
	for _, run := range r.Runs {
		if !seen[run.Config.Engine] {
			seen[run.Config.Engine] = true
			names = append(names, run.Config.Engine)
		}
	}
	return names
}

// CommandLine is what was called, without where reports went.
func CommandLine(args []string) string {
	if len(args) == 0 {
		return "kvbench"
	}
	out := []string{filepath.Base(args[0])}
	for i := 1; i < len(args); i++ {
		switch name, _, inOne := strings.Cut(args[i], "="); name {
		case "--markdown", "--title", "--json", "--html", "--benchstat", "--dir":
			if !inOne {
				i++
			}
		default:
			out = append(out, args[i])
		}
	}
	return strings.Join(out, " ")
}
