package cli

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestGrid(t *testing.T) {
	g := NewGrid(0, 2)
	g.Row("level", "tables", "keys")
	g.Row("L0", 12345678, "naïve", "more")
	g.Row("", 1)
	var b strings.Builder
	g.Print(&b)
	require.Equal(t, `level    tables  keys
L0     12345678  naïve  more
              1
`, b.String())

	b.Reset()
	g.Indent, g.Heading = "  ", strings.ToUpper
	g.Print(&b)
	require.Equal(t, "  LEVEL    TABLES  KEYS\n  L0", b.String()[:len("  LEVEL    TABLES  KEYS\n  L0")])

	b.Reset()
	NewGrid().Print(&b)
	require.Empty(t, b.String())
}

func TestPrintRows(t *testing.T) {
	var b strings.Builder
	PrintRows(&b, [][]string{{"node", "state", "data"}, {"n1", "up", "1 B"}, {"n23456"}})
	require.Equal(t, "node    state  data\nn1      up     1 B\nn23456\n", b.String())
}
