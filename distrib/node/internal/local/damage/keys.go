package damage

import (
	"bytes"
	"cmp"
	"math"
	"slices"
	"sort"

	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
	"github.com/cambiumdb/cambium/internal/testing/mutants"
)

// Span is a range of keys in the order of the store. Unlike a ring.Span, it can begin and end
// within a partition. It is stored as JSON.
type Span struct {
	First, Last uint64 // inclusive bounds on tokens
	After       []byte `json:",omitempty"` // if set, the span starts after this key of the token First
	Through     []byte `json:",omitempty"` // if set, the span ends with this key of the token Last
}

// spanOf returns a span that has every key with an entry in r, which must lie in space.
func spanOf(space core.Space, r KeyRange) Span {
	s := Span{First: tokenOf(space, r.Lower), Last: tokenOf(space, r.Upper)}
	if spaceOf(r.Upper) == space && len(r.Upper) <= 1+8 && s.First < s.Last { // it precedes all keys of its token
		s.Last--
	}
	s.After, _ = core.KeysAround(space, r.Lower)
	_, s.Through = core.KeysAround(space, r.Upper)
	if s.After != nil && mutants.Enabled(mutants.TrustFirstDamagedKey) {
		_, s.After = core.KeysAround(space, r.Lower)
	}
	return s
}

// Tokens returns the enclosing range of tokens.
func (s Span) Tokens() ring.Span { return ring.Span{First: s.First, Last: s.Last} }

// Request returns a request whose first page starts where s does. Its pages may extend beyond
// s.Through.
func (s Span) Request() *core.KeysRequest {
	return &core.KeysRequest{First: s.First, Last: s.Last, After: s.After}
}

// Bounds returns the store keys of s under prefix.
func (s Span) Bounds(prefix []byte) (lower, upper []byte) {
	return s.Request().Bounds(prefix, s.Through)
}

// Split cuts s after the key end, which is a core.Page.End. If that leaves no keys, more is false.
func (s Span) Split(end []byte) (page, rest Span, more bool) {
	if end == nil || afterKey(end).compare(s.end()) >= 0 {
		return s, Span{}, false
	}
	return between(s.start(), afterKey(end)), between(afterKey(end), s.end()), true
}

// boundary is a position between two keys. It follows key or, if that is nil, precedes all keys of
// token.
type boundary struct {
	token uint64
	key   []byte
	isEnd bool // it follows the highest token
}

func afterKey(key []byte) boundary { return boundary{token: ring.TokenOf(key).Hi, key: key} }

func (a boundary) compare(b boundary) int {
	rank := func(x boundary) int {
		if x.isEnd {
			return 2
		}
		return min(len(x.key), 1)
	}
	if c := cmp.Or(cmp.Compare(a.token, b.token), cmp.Compare(rank(a), rank(b))); c != 0 || a.key == nil {
		return c
	}
	return core.CompareKeys(a.key, b.key)
}

func (s Span) start() boundary { return boundary{token: s.First, key: s.After} }

func (s Span) end() boundary {
	if s.Through == nil && s.Last < math.MaxUint64 {
		return boundary{token: s.Last + 1}
	}
	return boundary{token: s.Last, key: s.Through, isEnd: s.Through == nil}
}

// between returns the span from start to end, which must be higher.
func between(start, end boundary) Span {
	if end.key == nil && !end.isEnd {
		end.token--
	}
	return Span{First: start.token, After: start.key, Last: end.token, Through: end.key}
}

// Keys is a set of keys, as ascending spans that do not overlap. It is immutable.
type Keys []Span

// AllKeys returns the set of all keys.
func AllKeys() Keys { return Keys{{Last: math.MaxUint64}} }

// keysIn returns the keys that have an entry of space in one of ranges.
func keysIn(space core.Space, ranges []KeyRange) Keys {
	var spans []Span
	for _, r := range ranges {
		if r, ok := r.within(space); ok {
			spans = append(spans, spanOf(space, r))
		}
	}
	return Keys{}.With(spans...)
}

// With returns the union of k and spans.
func (k Keys) With(spans ...Span) (union Keys) {
	all := slices.Concat(k, spans)
	slices.SortFunc(all, func(a, b Span) int { return a.start().compare(b.start()) })
	for _, s := range all {
		switch last := len(union) - 1; {
		case last < 0 || union[last].end().compare(s.start()) < 0:
			union = append(union, s)
		case union[last].end().compare(s.end()) < 0:
			union[last] = between(union[last].start(), s.end())
		}
	}
	return union
}

// Without returns the keys of k that are not in other.
func (k Keys) Without(other Keys) (rest Keys) {
	for _, s := range k {
		start := s.start()
		for _, hole := range other.after(start) {
			if hole.start().compare(s.end()) >= 0 {
				break
			}
			if start.compare(hole.start()) < 0 {
				rest = append(rest, between(start, hole.start()))
			}
			start = hole.end()
		}
		if start.compare(s.end()) < 0 {
			rest = append(rest, between(start, s.end()))
		}
	}
	return rest
}

// Within returns the keys of k that lie in s.
func (k Keys) Within(s Span) Keys { return Keys{s}.Without(Keys{s}.Without(k)) }

// after returns the spans that end after b.
func (k Keys) after(b boundary) Keys {
	return k[sort.Search(len(k), func(i int) bool { return k[i].end().compare(b) > 0 }):]
}

// Overlaps reports whether k may have a key with a token from first to last, inclusive.
func (k Keys) Overlaps(first, last uint64) bool {
	k = k.after(boundary{token: first})
	return len(k) > 0 && k[0].First <= last
}

// Has reports whether k contains key.
func (k Keys) Has(key []byte) bool {
	return k.hasEntry(core.HeadKey(core.DataPrefix(), ring.TokenOf(key).Hi, key))
}

// hasEntry reports whether a store key belongs to a key of k.
func (k Keys) hasEntry(storeKey []byte) bool { return bytes.Equal(k.nextEntry(storeKey), storeKey) }

// nextEntry returns the lowest store key of k that is at least from and lies in the same space, or
// nil.
func (k Keys) nextEntry(from []byte) []byte {
	i := sort.Search(len(k), func(i int) bool {
		_, upper := k[i].Bounds(from[:1])
		return bytes.Compare(upper, from) > 0
	})
	if i == len(k) {
		return nil
	}
	lower, _ := k[i].Bounds(from[:1])
	return slices.MaxFunc([][]byte{lower, from}, bytes.Compare)
}

// Tokens returns the tokens of which k may have some keys.
func (k Keys) Tokens() (t Tokens) {
	for _, s := range k {
		t = append(t, s.Tokens())
	}
	return merge(t)
}

// Keys returns all keys with the tokens of t.
func (t Tokens) Keys() (k Keys) {
	for _, s := range t {
		k = append(k, Span{First: s.First, Last: s.Last})
	}
	return k
}

// Outside returns the tokens in bounds that may have keys which are not in k.
func (k Keys) Outside(bounds ring.Span) Tokens { return Tokens{bounds}.Keys().Without(k).Tokens() }
