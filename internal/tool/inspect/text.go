package inspect

import (
	"fmt"
	"io"
	"strconv"

	"github.com/cambiumdb/cambium/internal/tool/cli"
)

// newGrid returns a grid whose first row is styled as a heading.
func (s Style) newGrid(left ...int) *cli.Grid {
	g := cli.NewGrid(left...)
	g.Heading = s.heading
	return g
}

// fieldList prints labeled lines whose labels are padded to a fixed width.
type fieldList struct {
	w     io.Writer
	width int
}

func (l fieldList) line(name, format string, args ...any) {
	fmt.Fprintf(l.w, "  %-*s  %s\n", l.width, name, fmt.Sprintf(format, args...))
}

// formatSize formats a byte count. Unlike cli.Bytes, it prints counts below 10 KiB exactly.
func formatSize[T int | int64 | uint64](n T) string {
	f := float64(n)
	for _, u := range []struct {
		name  string
		bytes float64
	}{{"TiB", 1 << 40}, {"GiB", 1 << 30}, {"MiB", 1 << 20}, {"KiB", 1 << 10}} {
		if f >= u.bytes && f >= 10<<10 {
			return strconv.FormatFloat(f/u.bytes, 'f', 1, 64) + " " + u.name
		}
	}
	return strconv.FormatInt(int64(n), 10) + " B"
}
