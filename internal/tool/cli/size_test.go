package cli

import (
	"math"
	"testing"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"
)

func TestParseSize(t *testing.T) {
	for text, want := range map[string]Size{
		"0": 0, "4096": 4096, "1B": 1, "1KiB": 1024, "64MiB": 64 << 20, "1GiB": 1 << 30, "1.5GiB": 3 << 29,
		"1TiB": 1 << 40, "2k": 2048, "3M": 3 << 20, "1KB": 1000, "2.5MB": 2_500_000, " 7 MiB ": 7 << 20, "1gib": 1 << 30,
		"+1": 1, "+2GiB": 2 << 30, "0B": 0, "1024TiB": 1 << 50, "9223372036854775807": math.MaxInt64,
	} {
		got, err := ParseSize(text)
		require.NoError(t, err, text)
		require.Equal(t, want, got, text)
	}
	for _, text := range []string{
		"", "MiB", "B", "x", "-1", "+1.5KiB", "1e3", "0x10", "1_000", "1.5", "0.3KiB",
		"9223372036854775808", "9000000TiB", "1 2", "1PiB", "nan", "inf", "1MiBMiB",
	} {
		_, err := ParseSize(text)
		var usage *UsageError
		require.ErrorAs(t, err, &usage, text)
		require.ErrorContains(t, err, "write it like 4096, 64MiB or 1.5GiB")
	}
	rapid.Check(t, func(t *rapid.T) {
		n := Size(rapid.Int64Range(0, math.MaxInt64).Draw(t, "n"))
		if rapid.Bool().Draw(t, "round") {
			n &^= 1<<20 - 1
		}
		got, err := ParseSize(n.String())
		require.NoError(t, err)
		require.Equal(t, n, got)
	})
}
