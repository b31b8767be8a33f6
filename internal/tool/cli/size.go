package cli

import (
	"fmt"
	"math"
	"strconv"
	"strings"
)

// Size is a byte count that is written with an optional unit, such as 4096, 64MiB or 1.5GiB.
// *Size implements flag.Value and pflag.Value.
type Size int64

var sizeUnits = []struct {
	name  string
	bytes float64
}{
	{"KiB", 1 << 10}, {"MiB", 1 << 20}, {"GiB", 1 << 30}, {"TiB", 1 << 40},
	{"KB", 1e3}, {"MB", 1e6}, {"GB", 1e9}, {"TB", 1e12},
	{"K", 1 << 10}, {"M", 1 << 20}, {"G", 1 << 30}, {"T", 1 << 40},
	{"B", 1},
}

// ParseSize parses a byte count with an optional, case-insensitive unit. KiB, MiB, GiB and TiB
// (or K, M, G and T) are powers of 1024. KB, MB, GB and TB are powers of 1000. ParseSize returns a
// *UsageError if the size is malformed, negative, too large for an int64 or not a whole number of
// bytes.
func ParseSize(s string) (Size, error) {
	text := strings.TrimSpace(s)
	factor := 1.0
	for _, u := range sizeUnits {
		if len(text) > len(u.name) && strings.EqualFold(text[len(text)-len(u.name):], u.name) {
			text, factor = strings.TrimSpace(text[:len(text)-len(u.name)]), u.bytes
			break
		}
	}
	bad := func(why string) (Size, error) {
		return 0, Usagef("size %q %s: write it like 4096, 64MiB or 1.5GiB", s, why)
	}
	if n, err := strconv.ParseInt(text, 10, 64); err == nil && n >= 0 {
		if n > math.MaxInt64/int64(factor) {
			return bad("is too large")
		}
		return Size(n * int64(factor)), nil
	}
	// Reject the signs, exponents, hexadecimal digits and underscores that ParseFloat accepts.
	if strings.ContainsAny(text, "eExXpP_+-") {
		return bad("is not a number of bytes")
	}
	f, err := strconv.ParseFloat(text, 64)
	if err != nil || math.IsNaN(f) || math.IsInf(f, 0) {
		return bad("is not a number of bytes")
	}
	f *= factor
	if f >= math.MaxInt64 {
		return bad("is too large")
	}
	if f != math.Trunc(f) {
		return bad("is not a whole number of bytes")
	}
	return Size(f), nil
}

// Set parses text with ParseSize and stores the result.
func (s *Size) Set(text string) error {
	n, err := ParseSize(text)
	if err == nil {
		*s = n
	}
	return err
}

// Type returns the placeholder that pflag shows in help texts.
func (s *Size) Type() string { return "size" }

// String formats the size exactly, so that ParseSize returns the same value.
func (s Size) String() string {
	for _, u := range []struct {
		name  string
		shift uint
	}{{"TiB", 40}, {"GiB", 30}, {"MiB", 20}, {"KiB", 10}} {
		if s >= 1<<u.shift && s&(1<<u.shift-1) == 0 {
			return fmt.Sprintf("%d%s", s>>u.shift, u.name)
		}
	}
	return strconv.FormatInt(int64(s), 10)
}
