package script

import (
	"errors"
	"fmt"
	"math"
	"strconv"
	"strings"

	lua "github.com/yuin/gopher-lua"
)

const whiteSpace = " \t\n\v\f\r"

// parseNumber converts a string to a number as Lua does: it is decimal or hexadecimal.
func parseNumber(text string) (float64, bool) {
	text = strings.Trim(beforeNUL(text), whiteSpace)
	refuseIf(strings.HasSuffix(text, ")") && strings.Contains(strings.ToLower(text), "nan("), "a NaN with a payload")
	if strings.EqualFold(text, "-nan") || strings.EqualFold(text, "+nan") {
		text = text[1:] // Go rejects the sign
	}
	if strings.ContainsAny(text, "xX") && !strings.ContainsAny(text, "pP") {
		text += "p0" // Go requires the exponent
	}
	f, err := strconv.ParseFloat(text, 64)
	return f, (err == nil || errors.Is(err, strconv.ErrRange)) && !strings.Contains(text, "_")
}

func toNumber(v lua.LValue) (float64, bool) {
	if text, ok := v.(lua.LString); ok {
		return parseNumber(string(text))
	}
	n, ok := v.(lua.LNumber)
	return float64(n), ok
}

func luaToNumber(f frame) int {
	n, ok := toNumber(f.CheckAny(1))
	if base := f.integerOr(2, 10); base != 10 {
		text := strings.Trim(beforeNUL(f.text(1)), whiteSpace)
		if base < 2 || base > 36 {
			return f.raise("base out of range")
		}
		if base == 16 && (strings.HasPrefix(text, "0x") || strings.HasPrefix(text, "0X")) {
			text = text[2:]
		}
		u, err := strconv.ParseUint(text, base, 64)
		refuseIf(strings.ContainsAny(text, "+-") || errors.Is(err, strconv.ErrRange), "tonumber with a base, and a sign or over 64 bits")
		n, ok = float64(u), err == nil
	}
	if !ok {
		return f.results(lua.LNil)
	}
	return f.results(lua.LNumber(n))
}

// formatNumber converts a number to a string as Lua does.
func formatNumber(n float64) string {
	refuseIf(math.IsNaN(n), "converting NaN to a string") // its sign depends on the processor
	return strings.ToLower(strings.TrimPrefix(strconv.FormatFloat(n, 'g', 14, 64), "+"))
}

// commandArgument converts a string or a number to an argument. Unlike formatNumber, it keeps all
// digits. It uses an exponent in the same cases as Valkey.
func commandArgument(v lua.LValue) string {
	number, ok := v.(lua.LNumber)
	n := float64(number)
	switch {
	case !ok:
		return v.String()
	case !isFinite(n):
		return formatNumber(n)
	case n == math.Trunc(n) && math.Abs(n) <= 1<<62:
		return strconv.FormatInt(int64(n), 10)
	}
	digits, last := grisu2(math.Abs(n))
	sign, exponent := "", last+len(digits)-1
	if n < 0 {
		sign = "-"
	}
	switch {
	case 0 <= last && last < 8:
		return sign + digits + strings.Repeat("0", last)
	case -4 < exponent && exponent < 4, -7 < last && last < 0:
		digits = strings.Repeat("0", max(-exponent, 0)) + digits
		return sign + digits[:len(digits)+last] + "." + digits[len(digits)+last:]
	}
	return fmt.Sprintf("%s%se%+d", sign, strings.TrimSuffix(digits[:1]+"."+digits[1:], "."), exponent)
}

func isFinite(n float64) bool { return math.Abs(n) <= math.MaxFloat64 }
