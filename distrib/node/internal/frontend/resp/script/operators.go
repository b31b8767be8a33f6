package script

import (
	"math"

	lua "github.com/yuin/gopher-lua"
)

// operators holds the global functions that compile inserts, and the iterators. No identifier can
// have these names.
var operators = library{functions: map[string]function{
	"+": arithmetic("+"), "-": arithmetic("-"), "*": arithmetic("*"), "/": arithmetic("/"), "%": arithmetic("%"), "^": arithmetic("^"),
	"..": func(f frame) int {
		a, b := f.text(1), f.text(2)
		checkStringSize(int64(len(a) + len(b)))
		return f.results(lua.LString(a + b))
	},
	"#": func(f frame) int {
		if text, ok := f.Get(1).(lua.LString); ok {
			return f.results(lua.LNumber(len(text)))
		}
		return f.results(lua.LNumber(f.length(f.table())))
	},
	"(negate)": unary(func(a float64) float64 { return -a }),
	"(number)": unary(func(a float64) float64 { return a }),
	"(values)": frame.GetTop,
	"(hashed)": func(f frame) int {
		f.table().Metatable = hashed
		return 1
	},
	"(pairs)":  nextField,
	"(ipairs)": nextItem,
	"(store)":  rawSet,
	"(unchanged)": func(f frame) int {
		checkUnchanged(f.Get(1), f.Get(2))
		return 0
	},
}}

func compute(operator string, a, b float64) float64 {
	switch operator {
	case "+":
		return a + b
	case "-":
		return a - b
	case "*":
		return a * b
	case "/":
		return a / b
	case "%":
		return a - float64(math.Floor(a/b)*b) // the conversion prevents an FMA
	}
	return power(a, b)
}

func arithmetic(operator string) function {
	return func(f frame) int {
		if f.GetTop() == 3 {
			checkUnchanged(f.Get(1), f.Get(3))
		}
		return f.results(lua.LNumber(compute(operator, f.number(1), f.number(2))))
	}
}

// checkUnchanged takes the values of n before and after the call in "n + f()" or "t[n] = f()". Lua
// uses one or the other, depending on where n is declared.
func checkUnchanged(before, after lua.LValue) {
	refuseIf(!identical(before, after), "a call that changes a variable of the surrounding expression")
}

// identical differs from == for NaN and for zeros of different signs.
func identical(a, b lua.LValue) bool {
	x, isNumber := a.(lua.LNumber)
	if y, ok := b.(lua.LNumber); ok && isNumber {
		return math.Float64bits(float64(x)) == math.Float64bits(float64(y))
	}
	return a == b
}
