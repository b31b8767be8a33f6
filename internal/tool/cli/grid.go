package cli

import (
	"fmt"
	"io"
	"slices"
	"strings"
	"unicode/utf8"
)

// Grid collects rows of cells and prints them as a table with aligned columns.
type Grid struct {
	// Indent is printed at the start of each row.
	Indent string
	// Heading, if set, styles the first row. It must not change the printed width.
	Heading func(line string) string

	left []int
	rows [][]string
}

// NewGrid returns an empty grid. The columns whose indexes are listed in left are left-aligned,
// and the others are right-aligned.
func NewGrid(left ...int) *Grid { return &Grid{left: left} }

// Row appends a row, formatting each cell with fmt.Sprint. Rows may differ in length.
func (g *Grid) Row(cells ...any) {
	row := make([]string, len(cells))
	for i, c := range cells {
		row[i] = fmt.Sprint(c)
	}
	g.rows = append(g.rows, row)
}

// Print writes the rows with two spaces between columns. It ignores write errors.
func (g *Grid) Print(w io.Writer) {
	var widths []int
	for _, row := range g.rows {
		for i, cell := range row {
			if i == len(widths) {
				widths = append(widths, 0)
			}
			widths[i] = max(widths[i], utf8.RuneCountInString(cell))
		}
	}
	for n, row := range g.rows {
		var b strings.Builder
		for i, cell := range row {
			if i > 0 {
				b.WriteString("  ")
			}
			pad := strings.Repeat(" ", widths[i]-utf8.RuneCountInString(cell))
			if slices.Contains(g.left, i) {
				cell, pad = pad, cell
			}
			b.WriteString(pad + cell)
		}
		line := strings.TrimRight(b.String(), " ")
		if n == 0 && g.Heading != nil {
			line = g.Heading(line)
		}
		fmt.Fprintf(w, "%s%s\n", g.Indent, line)
	}
}

// PrintRows prints rows as a table in which every column is left-aligned.
func PrintRows(w io.Writer, rows [][]string) {
	g := Grid{rows: rows}
	for _, row := range rows {
		for len(g.left) < len(row) {
			g.left = append(g.left, len(g.left))
		}
	}
	g.Print(w)
}
