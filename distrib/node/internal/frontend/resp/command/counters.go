package command

import (
	"bytes"
	"math"
	"math/big"
	"strconv"
	"strings"

	"github.com/cambiumdb/cambium/distrib"
)

// increment returns INCR and INCRBY for the sign 1, and DECR and DECRBY for -1.
func increment(sign int64) func(*Entry, [][]byte) Reply {
	return func(e *Entry, args [][]byte) Reply {
		delta, old := int64(1), int64(0)
		var err error
		if len(args) > 0 {
			delta, err = ParseInt(args[0])
		}
		if sign < 0 && delta == math.MinInt64 {
			return Error("ERR decrement would overflow").Reply()
		}
		if err == nil && e.Exists {
			old, err = ParseInt(e.Value)
		}
		if err != nil {
			return ErrorReply(err)
		}
		n, err := addInts(old, sign*delta)
		if err != nil {
			return ErrorReply(err)
		}
		e.set(strconv.AppendInt(nil, n, 10), e.Expires)
		return Int(n)
	}
}

func addInts(old, delta int64) (int64, error) {
	total := old + delta
	if (total < old) != (delta < 0) {
		return 0, Error("ERR increment or decrement would overflow")
	}
	return total, nil
}

const (
	// floatPrecision is the size of the mantissa of an x86 long double, with which Redis computes.
	// With a float64, 0.1 plus 0.2 would be 0.30000000000000004.
	floatPrecision = 64
	maxFloatBytes  = 5 << 10

	errNotFloat  Error = "ERR value is not a valid float"
	errNotFinite Error = "ERR increment would produce NaN or Infinity"
)

// parseFloat parses a finite number in the range of a float64. That range bounds the cost of
// formatting it.
func parseFloat(b []byte) (*big.Float, error) {
	if len(b) > maxFloatBytes || bytes.ContainsRune(b, '_') {
		return nil, errNotFloat
	}
	switch f, err := strconv.ParseFloat(string(b), 64); {
	case err != nil || math.IsNaN(f):
		return nil, errNotFloat
	case math.IsInf(f, 0):
		return nil, errNotFinite
	case f == 0:
		return new(big.Float), nil
	}
	f, _, err := big.ParseFloat(string(b), 10, floatPrecision, big.ToNearestEven)
	if err != nil {
		return nil, errNotFloat
	}
	return f, nil
}

func incrementFloat(e *Entry, args [][]byte) Reply {
	if e.Type != distrib.TypeString { // Redis checks this before the argument
		return errWrongType.Reply()
	}
	old := new(big.Float)
	delta, err := parseFloat(args[0])
	if err == nil && e.Exists {
		old, err = parseFloat(e.Value)
	}
	if err != nil {
		return ErrorReply(err)
	}
	total, err := addFloats(old, delta)
	if err != nil {
		return ErrorReply(err)
	}
	e.set(total, e.Expires)
	return Bulk(total)
}

func addFloats(old, delta *big.Float) ([]byte, error) {
	total := new(big.Float).SetPrec(floatPrecision).Add(old, delta)
	if f, _ := total.Float64(); math.IsInf(f, 0) {
		return nil, errNotFinite
	}
	text := strings.TrimSuffix(strings.TrimRight(total.Text('f', 17), "0"), ".")
	if text == "-0" {
		text = "0"
	}
	return []byte(text), nil
}
