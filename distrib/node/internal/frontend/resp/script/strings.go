package script

import (
	"fmt"
	"math"
	"regexp"
	"slices"
	"strconv"
	"strings"

	lua "github.com/yuin/gopher-lua"
)

var stringLibrary = library{functions: map[string]function{
	"byte": stringByte, "char": stringChar, "format": stringFormat, "rep": stringRep, "reverse": stringReverse, "sub": stringSub,
	"find": stringFind, "match": stringMatch, "gmatch": stringGmatch, "gfind": stringGmatch, "gsub": stringGsub,
	"lower": changeCase('A', 'a'), "upper": changeCase('a', 'A'),
	"dump": func(frame) int { panic("string.dump is not supported in scripts") },
	"len":  func(f frame) int { return f.results(lua.LNumber(len(f.text(1)))) },
}}

// checkStringSize refuses an allocation that would take the worker far over its limit in one step.
func checkStringSize(bytes int64) {
	if limit := memoryLimit() / 4; bytes > limit {
		panic(fmt.Sprintf("the script exceeded the memory limit of %d MiB for one string", limit>>20))
	}
}

// builder builds a string within the limit of checkStringSize.
type builder struct{ strings.Builder }

func (b *builder) add(s string) {
	checkStringSize(int64(b.Len() + len(s)))
	b.WriteString(s)
}

// beforeNUL returns the part of s that a C function sees.
func beforeNUL(s string) string {
	s, _, _ = strings.Cut(s, "\x00")
	return s
}

// textOf is like text, for a value that is not an argument.
func (f frame) textOf(v lua.LValue) string {
	if n, ok := v.(lua.LNumber); ok {
		return formatNumber(float64(n))
	}
	if v.Type() != lua.LTString {
		f.raise("string expected, got " + v.Type().String())
	}
	return v.String()
}

// absolute resolves a negative position, which counts from the end.
func absolute(position, length int) int {
	if position < 0 {
		return max(length+position+1, 0)
	}
	return position
}

func substring(s string, first, last int) string {
	s, first = s[:min(absolute(last, len(s)), len(s))], absolute(first, len(s))
	return s[min(max(first-1, 0), len(s)):]
}

func stringSub(f frame) int {
	return f.results(lua.LString(substring(f.text(1), f.integer(2), f.integerOr(3, -1))))
}

func stringByte(f frame) int {
	first := f.integerOr(2, 1)
	s := substring(f.text(1), first, f.integerOr(3, first))
	return f.spread(0, len(s)-1, func(i int) lua.LValue { return lua.LNumber(s[i]) })
}

func stringChar(f frame) int {
	b := make([]byte, f.GetTop())
	for i := range b {
		n := f.integer(i + 1)
		if n < 0 || n > math.MaxUint8 {
			f.ArgError(i+1, "invalid value")
		}
		b[i] = byte(n)
	}
	return f.results(lua.LString(b))
}

func stringRep(f frame) int {
	s, count := f.text(1), max(f.integer(2), 0)
	checkStringSize(int64(len(s)) * int64(count))
	return f.results(lua.LString(strings.Repeat(s, count)))
}

func stringReverse(f frame) int {
	b := []byte(f.text(1))
	slices.Reverse(b)
	return f.results(lua.LString(b))
}

func changeCase(from, to byte) function {
	return func(f frame) int {
		b := []byte(f.text(1))
		for i, c := range b {
			if letter := c - from; letter < 26 {
				b[i] = to + letter
			}
		}
		return f.results(lua.LString(b))
	}
}

var (
	formatDirective = regexp.MustCompile(`(?s)%[-+ #.\d]*.?`)
	// supportedDirective leaves out the combinations that Go and C format differently.
	supportedDirective = regexp.MustCompile(`^%(c|-?([1-9]\d?)?(\.\d\d?)?s|` +
		`[-+ 0]{0,4}\d{0,2}((\.\d\d?)?[eEfgG]|(\.[1-9]\d?)?[di])|[-0]{0,2}\d{0,2}(\.[1-9]\d?)?[ouxX])$`)
)

func stringFormat(f frame) int {
	i, size := 1, int64(0)
	return f.results(lua.LString(formatDirective.ReplaceAllStringFunc(f.text(1), func(directive string) string {
		if directive == "%%" {
			return "%"
		}
		i++
		refuseIf(!supportedDirective.MatchString(directive), "the format "+directive)
		text := f.formatArgument(i, directive[:len(directive)-1], directive[len(directive)-1:])
		size += int64(len(text))
		checkStringSize(size)
		return text
	})))
}

func (f frame) formatArgument(i int, prefix, verb string) string {
	switch verb {
	case "s":
		return formatText(f.text(i), prefix[1:])
	case "c":
		return beforeNUL(string([]byte{byte(f.integer(i))}))
	}
	n := f.number(i)
	refuseIf(!isFinite(n), "formatting NaN or infinity")
	if strings.Contains("eEfgG", verb) {
		if !strings.Contains(prefix, ".") {
			prefix += ".6" // Go's default for %g is as many digits as necessary
		}
		return fmt.Sprintf(prefix+verb, n)
	}
	signed := verb == "d" || verb == "i"
	refuseIf(math.Abs(n) >= 1<<63 || (n < 0 && !signed), "formatting an integer that is out of range")
	if signed || verb == "u" {
		verb = "d"
	}
	return fmt.Sprintf(prefix+verb, int64(n))
}

// formatText implements %s. Its options count bytes, whereas those of Go count characters.
func formatText(s, options string) string {
	widthText, precisionText, hasPrecision := strings.Cut(options, ".")
	if hasPrecision {
		precision, _ := strconv.Atoi(precisionText)
		s = s[:min(precision, len(s))]
	}
	if len(s) < 100 { // Lua passes only short strings to C
		s = beforeNUL(s)
	}
	width, _ := strconv.Atoi(widthText) // negative for padding on the right
	return strings.Repeat(" ", max(width-len(s), 0)) + s + strings.Repeat(" ", max(-width-len(s), 0))
}
