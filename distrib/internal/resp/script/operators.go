package script

import (
	"math"

	lua "github.com/yuin/gopher-lua"
)

// operators holds the global functions that compile inserts. No identifier can have these names.
var operators = library{functions: map[string]function{
	"+": arithmetic(func(a, b float64) float64 { return a + b }),
	"-": arithmetic(func(a, b float64) float64 { return a - b }),
	"*": arithmetic(func(a, b float64) float64 { return a * b }),
	"/": arithmetic(func(a, b float64) float64 { return a / b }),
	"%": arithmetic(func(a, b float64) float64 { return a - float64(math.Floor(a/b)*b) }), // the conversion prevents an FMA
	"^": arithmetic(power),
	"..": func(f frame) int {
		a, b := f.text(1), f.text(2)
		checkStringSize(int64(len(a) + len(b)))
		return f.results(lua.LString(a + b))
	},
	"#": func(f frame) int {
		if text, ok := f.Get(1).(lua.LString); ok {
			return f.results(lua.LNumber(len(text)))
		}
		return f.results(lua.LNumber(f.length(f.table(1))))
	},
	"(negate)": unary(func(a float64) float64 { return -a }),
	"(number)": unary(func(a float64) float64 { return a }),
	"(values)": frame.GetTop,
	"(store)":  rawSet,
	"(unchanged)": func(f frame) int {
		checkUnchanged(f.Get(1), f.Get(2))
		return 0
	},
}}

func arithmetic(compute func(a, b float64) float64) function {
	return func(f frame) int {
		if f.GetTop() == 3 {
			checkUnchanged(f.Get(1), f.Get(3))
		}
		return f.results(lua.LNumber(compute(f.number(1), f.number(2))))
	}
}

// checkUnchanged takes the values of n before and after the call in "n + f()" or "t[n] = f()". Lua
// uses one or the other, depending on where n is declared.
func checkUnchanged(before, after lua.LValue) {
	refuseIf(before != after && !(isNaN(before) && isNaN(after)), "a call that changes a variable of the surrounding expression")
}

func isNaN(v lua.LValue) bool {
	n, _ := v.(lua.LNumber)
	return math.IsNaN(float64(n))
}
