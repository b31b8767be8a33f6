package script

import (
	"math"
	"math/big"
	"math/bits"
	"strconv"
)

// grisu2 returns the digits that Valkey prints for a finite n > 0, and the power of ten of the last
// digit. They round-trip to n, but unlike strconv's they are not always the shortest or closest.
// See Loitsch, "Printing Floating-Point Numbers Quickly and Accurately with Integers", PLDI 2010.
func grisu2(n float64) (digits string, exponent int) {
	// Scale n by a 64-bit approximation of 10^k. Valkey has one for every eighth k.
	fraction, magnitude := math.Frexp(n)
	k := -348
	for float64(magnitude)+float64(k)*math.Log2(10) < 3 {
		k += 8
	}
	power, _, _ := big.ParseFloat("1e"+strconv.Itoa(k), 10, 64, big.ToNearestEven)
	fractionBits := 64 - magnitude - power.MantExp(power)
	factor, _ := power.SetMantExp(power, 64).Uint64()
	scale := func(x uint64) uint64 {
		high, low := bits.Mul64(x, factor)
		return high + low>>63
	}

	// The numbers from upper-width to upper round to n, even with the error of scale.
	mantissa := uint64(fraction*(1<<53)) << 11
	above := uint64(1) << max(10, -1011-magnitude) // subnormal numbers have fewer bits
	below := above
	if fraction == 0.5 && n >= 0x1p-1022 {
		below /= 2
	}
	upper := scale(mantissa+above) - 1
	width, distance := upper-scale(mantissa-below)-1, upper-scale(mantissa)

	// Cut upper to the fewest digits that stay in this interval.
	unit := uint64(1) << fractionBits
	decimal, rest := upper/unit, upper%unit
	for ; decimal >= 10 && rest+decimal%10*unit <= width; k-- {
		decimal, rest, unit = decimal/10, rest+decimal%10*unit, unit*10
	}
	for done := rest <= width; !done; done = rest < width {
		decimal, rest = decimal*10+rest*10/unit, rest*10%unit
		width, distance, k = width*10, distance*10, k+1
	}
	for rest+unit/2 < distance && width-rest >= unit { // move the last digit towards n
		decimal, rest = decimal-1, rest+unit
	}
	return strconv.FormatUint(decimal, 10), -k
}
