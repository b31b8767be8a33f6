package command

import (
	"bytes"
	"fmt"
	"math"
	"math/big"
	"math/bits"
	"strconv"
	"strings"
	"sync"
)

// parseScore parses a decimal number or an infinity. If the number overflows or underflows, it
// returns the nearest float64 with an error that matches strconv.ErrRange.
func parseScore(b []byte) (float64, error) {
	if len(b) > maxFloatBytes || bytes.ContainsAny(b, "_xX") {
		return 0, errNotFloat
	}
	f, err := strconv.ParseFloat(string(b), 64)
	mantissa, _, _ := bytes.Cut(bytes.ToLower(b), []byte("e"))
	switch {
	case math.IsNaN(f):
		return 0, errNotFloat
	case err == nil && f == 0 && bytes.ContainsAny(mantissa, "123456789"):
		return 0, strconv.ErrRange
	}
	return f, err
}

// double returns a score as a reply.
func double(n float64) Reply {
	if n == 0 && math.Signbit(n) {
		return Reply{Kind: KindDouble, Bytes: []byte("-0")}
	}
	return Reply{Kind: KindDouble, Bytes: []byte(FormatFloat(n))}
}

// FormatFloat formats n, which must not be NaN. It keeps all digits, and uses an exponent in the
// same cases as Valkey.
func FormatFloat(n float64) string {
	switch {
	case math.IsInf(n, 1):
		return "inf"
	case math.IsInf(n, -1):
		return "-inf"
	case n == math.Trunc(n) && math.Abs(n) <= 1<<62:
		return strconv.FormatInt(int64(n), 10)
	}
	digits, last := grisu2(math.Abs(n))
	exponent := last + len(digits) - 1
	sign := ""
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

// powerOfTen approximates 10^k as mantissa * 2^(exponent-64).
type powerOfTen struct {
	mantissa uint64
	exponent int
}

// Valkey has a powerOfTen for every eighth k.
const minPower, powerStep = -348, 8

var powersOfTen = sync.OnceValue(func() map[int]powerOfTen {
	powers := map[int]powerOfTen{}
	for k := minPower; k < -minPower; k += powerStep {
		power, _, _ := big.ParseFloat("1e"+strconv.Itoa(k), 10, 64, big.ToNearestEven)
		exponent := power.MantExp(power)
		mantissa, _ := power.SetMantExp(power, 64).Uint64()
		powers[k] = powerOfTen{mantissa, exponent}
	}
	return powers
})

// grisu2 returns the digits that Valkey prints for a finite n > 0, and the power of ten of the last
// digit. They round-trip to n, but unlike strconv's they are not always the shortest or closest.
// See Loitsch, "Printing Floating-Point Numbers Quickly and Accurately with Integers", PLDI 2010.
func grisu2(n float64) (digits string, exponent int) {
	// Scale n by a 64-bit approximation of 10^k.
	fraction, magnitude := math.Frexp(n)
	k := minPower
	for float64(magnitude)+float64(k)*(math.Ln10/math.Ln2) < 3 {
		k += powerStep
	}
	power := powersOfTen()[k]
	fractionBits := 64 - magnitude - power.exponent
	scale := func(x uint64) uint64 {
		high, low := bits.Mul64(x, power.mantissa)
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
	width := upper - scale(mantissa-below) - 1
	distance := upper - scale(mantissa)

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
