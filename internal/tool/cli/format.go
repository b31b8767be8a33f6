package cli

import (
	"fmt"
	"io"
	"os"
	"strconv"
	"time"

	"golang.org/x/term"
)

// Bytes formats a byte count with three significant digits, for example "1.46 GiB".
func Bytes(n int64) string {
	if n < 0 {
		return "-" + Bytes(-n)
	}
	f := float64(n)
	for _, u := range []struct {
		name  string
		bytes float64
	}{{"TiB", 1 << 40}, {"GiB", 1 << 30}, {"MiB", 1 << 20}, {"KiB", 1 << 10}} {
		if f >= u.bytes {
			return threeDigits(f/u.bytes) + " " + u.name
		}
	}
	return fmt.Sprintf("%d B", n)
}

func threeDigits(f float64) string {
	switch {
	case f >= 100:
		return strconv.FormatFloat(f, 'f', 0, 64)
	case f >= 10:
		return strconv.FormatFloat(f, 'f', 1, 64)
	}
	return strconv.FormatFloat(f, 'f', 2, 64)
}

// Count formats an integer with commas as thousands separators.
func Count(n int64) string {
	digits := strconv.FormatInt(n, 10)
	sign := ""
	if n < 0 {
		sign, digits = "-", digits[1:]
	}
	for i := len(digits) - 3; i > 0; i -= 3 {
		digits = digits[:i] + "," + digits[i:]
	}
	return sign + digits
}

// Seconds formats a duration with three significant digits and a suitable unit, for example
// "84.3 µs". From 100 s on, it rounds to whole seconds, for example "2m5s".
func Seconds(d time.Duration) string {
	f := float64(d)
	switch {
	case d < 0:
		return "-" + Seconds(-d)
	case d < time.Microsecond:
		return fmt.Sprintf("%d ns", int64(d))
	case d < time.Millisecond:
		return threeDigits(f/1e3) + " µs"
	case d < time.Second:
		return threeDigits(f/1e6) + " ms"
	case d < 100*time.Second:
		return threeDigits(f/1e9) + " s"
	}
	return d.Round(time.Second).String()
}

// IsTerminal reports whether w is a terminal.
func IsTerminal(w io.Writer) bool {
	f, ok := w.(*os.File)
	return ok && term.IsTerminal(int(f.Fd()))
}
