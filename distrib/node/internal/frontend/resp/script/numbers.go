package script

import (
	"errors"
	"math"
	"strconv"
	"strings"

	lua "github.com/yuin/gopher-lua"

	"github.com/cambiumdb/cambium/distrib/node/internal/frontend/resp/command"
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
// digits.
func commandArgument(v lua.LValue) string {
	switch n, isNumber := v.(lua.LNumber); {
	case !isNumber:
		return v.String()
	case !isFinite(float64(n)):
		return formatNumber(float64(n))
	default:
		return command.FormatFloat(float64(n))
	}
}

func isFinite(n float64) bool { return math.Abs(n) <= math.MaxFloat64 }
