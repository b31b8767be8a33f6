package script

import (
	"math"
	"math/big"

	lua "github.com/yuin/gopher-lua"
)

// mathLibrary lacks the transcendental functions, which Go rounds differently from C.
var mathLibrary = library{
	functions: map[string]function{
		"abs": unary(math.Abs), "ceil": unary(math.Ceil), "floor": unary(math.Floor), "sqrt": unary(math.Sqrt),
		"modf": mathModf, "random": mathRandom, "randomseed": mathRandomSeed,
		"max":  extreme(func(a, b float64) bool { return a > b }),
		"min":  extreme(func(a, b float64) bool { return a < b }),
		"fmod": func(f frame) int { return f.results(lua.LNumber(math.Mod(f.number(1), f.number(2)))) },
		"pow":  func(f frame) int { return f.results(lua.LNumber(power(f.number(1), f.number(2)))) },
	},
	constants: map[string]lua.LNumber{"huge": lua.LNumber(math.Inf(1)), "pi": math.Pi},
}

func unary(compute func(float64) float64) function {
	return func(f frame) int { return f.results(lua.LNumber(compute(f.number(1)))) }
}

func extreme(better func(a, b float64) bool) function {
	return func(f frame) int {
		best := f.number(1)
		for i := 2; i <= f.GetTop(); i++ {
			if n := f.number(i); better(n, best) {
				best = n
			}
		}
		return f.results(lua.LNumber(best))
	}
}

func mathModf(f frame) int {
	whole, fraction := math.Modf(f.number(1))
	if math.IsInf(whole, 0) {
		fraction = math.Copysign(0, whole)
	}
	return f.results(lua.LNumber(whole), lua.LNumber(fraction))
}

// power refuses a result that needs rounding, because its last bit depends on Redis's C library.
func power(base, exponent float64) float64 {
	const inexact = "a power with an inexact result (use *, / or math.sqrt)"
	if exponent == 0.5 || !isFinite(base) {
		n := math.Pow(base, exponent)
		refuseIf(isFinite(base) && math.Abs(math.FMA(n, n, -base)) > 0, inexact)
		return n
	}
	refuseIf(exponent != math.Trunc(exponent) || math.Abs(exponent) > math.MaxInt32, "an exponent other than 0.5 or a 32-bit integer")
	product, square := big.NewFloat(1).SetPrec(128), big.NewFloat(base).SetPrec(128)
	for bits := int(math.Abs(exponent)); bits > 0; bits /= 2 {
		if bits%2 == 1 {
			product.Mul(product, square)
		}
		square.Mul(square, square)
	}
	if exponent < 0 {
		product.Quo(big.NewFloat(1), product)
	}
	n, accuracy := product.Float64()
	refuseIf(accuracy != big.Exact && isFinite(n), inexact)
	return n
}

// mathRandom uses the generator of POSIX's lrand48, as Redis does.
func mathRandom(f frame) int {
	f.random = (f.random*0x5DEECE66D + 11) % (1 << 48)
	fraction := float64((f.random>>17)%math.MaxInt32) / math.MaxInt32
	if f.GetTop() == 0 {
		return f.results(lua.LNumber(fraction))
	}
	low, high := 1, f.integer(1)
	if f.GetTop() > 1 {
		low, high = high, f.integer(2)
	}
	if low > high || f.GetTop() > 2 {
		return f.raise("the arguments of 'random' are not an interval")
	}
	refuseIf(high-low >= math.MaxInt32, "a random number of over 31 bits")
	return f.results(lua.LNumber(low + int(fraction*float64(high-low+1))))
}

func mathRandomSeed(f frame) int {
	f.random = uint64(uint32(int64(f.number(1))))<<16 | 0x330E
	return 0
}
