package script

import (
	"errors"
	"fmt"
	"math"
	"regexp"
	"strconv"
	"strings"

	lua "github.com/yuin/gopher-lua"
)

// parseNumber converts a string to a number as Lua does: it is decimal or hexadecimal.
func parseNumber(text string) (float64, bool) {
	text = strings.TrimSpace(text)
	if strings.ContainsAny(text, "xX") && !strings.ContainsAny(text, "pP") {
		text += "p0" // Go requires the exponent
	}
	f, err := strconv.ParseFloat(text, 64)
	return f, (err == nil || errors.Is(err, strconv.ErrRange)) && !strings.Contains(text, "_")
}

// toNumber converts a numeric string to a number, and returns any other value unchanged.
func toNumber(v lua.LValue) lua.LValue {
	if text, ok := v.(lua.LString); ok {
		if f, ok := parseNumber(string(text)); ok {
			return lua.LNumber(f)
		}
	}
	return v
}

// toString converts a number to a string as Lua does, and returns any other value unchanged.
func toString(v lua.LValue) lua.LValue {
	n, ok := v.(lua.LNumber)
	if !ok {
		return v
	}
	return lua.LString(strings.ToLower(strings.TrimPrefix(strconv.FormatFloat(float64(n), 'g', 14, 64), "+")))
}

// commandArgument converts a string or a number to an argument. Unlike toString, it keeps all
// digits.
func commandArgument(v lua.LValue) []byte {
	n, ok := v.(lua.LNumber)
	if size := math.Abs(float64(n)); ok && 1e-6 <= size && size < 1e21 {
		return strconv.AppendFloat(nil, float64(n), 'f', -1, 64)
	}
	return []byte(v.String())
}

// correctNumbers makes the library convert between strings and numbers as that of Lua does.
func correctNumbers(l *lua.LState) {
	globals, text := l.G.Global, l.GetGlobal("string").(*lua.LTable)
	l.Register(toStringName, func(l *lua.LState) int {
		l.Push(toString(l.Get(1)))
		return 1
	})
	l.Register(toNumberName, func(l *lua.LState) int {
		v := toNumber(l.Get(1))
		if v.Type() == lua.LTString {
			l.RaiseError("attempt to perform arithmetic on a string value")
		}
		l.Push(v)
		return 1
	})
	l.Register("tonumber", luaToNumber)
	text.RawSetString("format", l.NewFunction(luaFormat))
	convertArguments(globals, "tostring", 1, toString)
	for name, first := range map[string]int{"sub": 2, "rep": 2, "byte": 2, "char": 1, "find": 3, "match": 3} {
		convertArguments(text, name, first, toNumber)
	}
	functions := l.GetGlobal("math").(*lua.LTable)
	functions.ForEach(func(name, _ lua.LValue) { convertArguments(functions, name.String(), 1, toNumber) })
	functions.RawSetString("huge", lua.LNumber(math.Inf(1)))
}

// convertArguments makes a library function convert its arguments from position first on.
func convertArguments(library *lua.LTable, name string, first int, convert func(lua.LValue) lua.LValue) {
	f, ok := library.RawGetString(name).(*lua.LFunction)
	if !ok {
		return
	}
	original := f.GFunction
	f.GFunction = func(l *lua.LState) int {
		for i := first; i <= l.GetTop(); i++ {
			l.Replace(i, convert(l.Get(i)))
		}
		return original(l)
	}
}

func luaToNumber(l *lua.LState) int {
	v := l.CheckAny(1)
	if base := l.OptInt(2, 10); base == 10 {
		v = toNumber(v)
	} else if n, err := strconv.ParseInt(strings.TrimSpace(v.String()), base, 64); err == nil {
		v = lua.LNumber(n)
	} else {
		v = lua.LNil
	}
	if v.Type() != lua.LTNumber {
		v = lua.LNil
	}
	l.Push(v)
	return 1
}

// formatDirective matches a directive of string.format.
var formatDirective = regexp.MustCompile(`%[-+ #0]*\d{0,2}(\.\d{0,2})?.?`)

func luaFormat(l *lua.LState) int {
	position := 1
	l.Push(lua.LString(formatDirective.ReplaceAllStringFunc(l.CheckString(1), func(directive string) string {
		if directive == "%%" {
			return "%"
		}
		position++
		flags, verb := directive[:len(directive)-1], directive[len(directive)-1:]
		if verb == "s" {
			l.Replace(position, toString(l.CheckAny(position)))
			return fmt.Sprintf(directive, l.CheckString(position))
		}
		l.Replace(position, toNumber(l.CheckAny(position)))
		n := float64(l.CheckNumber(position))
		switch {
		case verb == "c":
			return string([]byte{byte(n)})
		case strings.Contains("diu", verb):
			return fmt.Sprintf(flags+"d", int64(n))
		case strings.Contains("oxX", verb):
			return fmt.Sprintf(directive, uint64(int64(n)))
		case !strings.Contains("eEfgG", verb):
			l.RaiseError("the option '%s' of 'format' is invalid or not supported", directive)
			return ""
		case !strings.Contains(flags, "."): // Go's default for %g is as many digits as necessary
			return fmt.Sprintf(flags+".6"+verb, n)
		default:
			return fmt.Sprintf(directive, n)
		}
	})))
	return 1
}
