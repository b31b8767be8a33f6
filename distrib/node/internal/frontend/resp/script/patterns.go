package script

import (
	"strings"
	"unsafe"

	lua "github.com/yuin/gopher-lua"
	"github.com/yuin/gopher-lua/pm"
)

// matcher finds the successive matches of a Lua pattern.
type matcher struct {
	subject, pattern string
	offset           int // at which the next search starts
	match            *pm.MatchData
}

// newMatcher refuses the patterns that package pm misreads. It also refuses malformed ones, which
// are an error in Lua only if the search reaches the fault.
func newMatcher(subject, pattern string, offset int) *matcher {
	refuseIf(strings.Contains(pattern, "\x00"), `a pattern with \0 instead of %z`)
	var b strings.Builder
	for captures := 0; pattern != ""; {
		size := 1
		switch {
		case pattern[0] == '[':
			pattern = copySet(&b, pattern)
			continue
		case strings.HasPrefix(pattern, "%b"):
			size = 4
		case pattern[0] == '%':
			size = 2
		}
		refuseIf(len(pattern) < size, "a malformed pattern")
		refuseIf(size == 2 && strings.Contains("f0123456789", pattern[1:2]), "a pattern with %f or a back reference")
		if pattern[0] == '(' {
			captures++
			refuseIf(captures > 32, "a pattern with over 32 captures")
		}
		b.WriteString(pattern[:size])
		pattern = pattern[size:]
	}
	return &matcher{subject: subject, pattern: b.String(), offset: offset}
}

// copySet copies the set at the start of pattern, and returns the remainder. It escapes each hyphen
// that is not part of a range, as in [%w-_].
func copySet(b *strings.Builder, pattern string) string {
	rest := strings.TrimPrefix(pattern[1:], "^")
	b.WriteString(pattern[:len(pattern)-len(rest)])
	for {
		refuseIf(len(rest) < 2, "a malformed pattern")
		size := 1
		switch {
		case rest[0] == '%':
			size = 2
		case len(rest) > 2 && rest[1] == '-' && rest[2] != ']':
			refuseIf(rest[0] == '-' || rest[2] == '-' || rest[2] == '%', "a pattern with a range from or to - or %")
			size = 3
		case rest[0] == '-':
			b.WriteByte('%')
		}
		b.WriteString(rest[:size])
		rest = rest[size:]
		if strings.HasPrefix(rest, "]") {
			return rest
		}
	}
}

func (m *matcher) next() bool {
	// Find only reads the subject. A copy would make a loop over a long string quadratic.
	matches, err := pm.Find(m.pattern, unsafe.Slice(unsafe.StringData(m.subject), len(m.subject)), m.offset, 1)
	refuseIf(err != nil, "a malformed or too complex pattern")
	if len(matches) == 0 {
		return false
	}
	m.match = matches[0]
	m.offset = max(m.end(), m.start()+1)
	return true
}

func (m *matcher) start() int    { return m.match.Capture(0) }
func (m *matcher) end() int      { return m.match.Capture(1) }
func (m *matcher) whole() string { return m.subject[m.start():m.end()] }

func (m *matcher) captures() (values []lua.LValue) {
	for i := 2; i < m.match.CaptureLength(); i += 2 {
		if m.match.IsPosCapture(i) {
			values = append(values, lua.LNumber(m.match.Capture(i)))
		} else {
			values = append(values, lua.LString(m.subject[m.match.Capture(i):m.match.Capture(i+1)]))
		}
	}
	return values
}

// values returns the captures, or the whole match if the pattern has none.
func (m *matcher) values() []lua.LValue {
	if values := m.captures(); values != nil {
		return values
	}
	return []lua.LValue{lua.LString(m.whole())}
}

// searchArguments returns the arguments of find and match.
func (f frame) searchArguments() (subject, pattern string, offset int) {
	subject = f.text(1)
	return subject, f.text(2), len(subject) - len(substring(subject, f.integerOr(3, 1), -1))
}

func stringFind(f frame) int {
	subject, pattern, offset := f.searchArguments()
	if f.ToBool(4) || !strings.ContainsAny(pattern, "^$*+?.([%-") {
		if i := strings.Index(subject[offset:], pattern); i >= 0 {
			return f.results(lua.LNumber(offset+i+1), lua.LNumber(offset+i+len(pattern)))
		}
	} else if m := newMatcher(subject, pattern, offset); m.next() {
		return f.results(lua.LNumber(m.start()+1), lua.LNumber(m.end())) + f.results(m.captures()...)
	}
	return f.results(lua.LNil)
}

func stringMatch(f frame) int {
	if m := newMatcher(f.searchArguments()); m.next() {
		return f.results(m.values()...)
	}
	return f.results(lua.LNil)
}

func stringGmatch(f frame) int {
	m := newMatcher(f.text(1), f.text(2), 0)
	if strings.HasPrefix(m.pattern, "^") { // gmatch has no anchor
		m.pattern = "%" + m.pattern
	}
	return f.results(f.closure(func(f frame) int {
		if !m.next() {
			return 0
		}
		return f.results(m.values()...)
	}))
}

func stringGsub(f frame) int {
	m := newMatcher(f.text(1), f.text(2), 0)
	f.CheckTypes(3, lua.LTString, lua.LTNumber, lua.LTTable, lua.LTFunction)
	limit := f.integerOr(4, len(m.subject)+1)
	if strings.HasPrefix(m.pattern, "^") {
		limit = min(limit, 1)
	}
	var b builder
	count, copied := 0, 0
	for ; count < limit && m.next(); count++ {
		b.add(m.subject[copied:m.start()])
		b.add(f.replacement(m))
		copied = m.end()
	}
	b.add(m.subject[copied:])
	return f.results(lua.LString(b.String()), lua.LNumber(count))
}

// replacement applies the third argument of gsub to the current match.
func (f frame) replacement(m *matcher) string {
	var value lua.LValue
	switch with := f.Get(3); with.Type() {
	case lua.LTTable:
		value = f.GetTable(with, m.values()[0])
	case lua.LTFunction:
		f.Push(with)
		f.Call(f.results(m.values()...), 1)
		value = f.Get(-1)
		f.Pop(1)
	default:
		return f.expand(f.text(3), m)
	}
	if lua.LVIsFalse(value) {
		return m.whole()
	}
	return f.textOf(value)
}

func (f frame) expand(template string, m *matcher) string {
	var b builder
	for {
		literal, rest, found := strings.Cut(template, "%")
		b.add(literal)
		if !found {
			return b.String()
		}
		refuseIf(rest == "", "a replacement that ends with %")
		switch digit, values := int(rest[0]-'0'), m.values(); {
		case digit > 9:
			b.add(rest[:1])
		case digit == 0:
			b.add(m.whole())
		case digit > len(values):
			f.raise("invalid capture index")
		default:
			b.add(f.textOf(values[digit-1]))
		}
		template = rest[1:]
	}
}
