package damage

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"math"
	"slices"
	"sort"

	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
)

// Lost describes the parts of a store that corruption has made untrustworthy. An entry in them may
// be missing, may have an older value, or may exist although it was deleted. A Lost is stored as
// JSON, so the field names must not change. Its slices are immutable.
type Lost struct {
	// Records and Registers are the keys whose record or register is lost. A lost record's entry in
	// the index of versions is lost too.
	Records, Registers Keys
	// Markers means that the markers of the current reaping round are lost.
	Markers bool
	// Hints means that hints or dirty slots were discarded, so replicas may differ. HintTokens
	// limits that to some tokens, unless it is empty.
	Hints      bool
	HintTokens Tokens `json:",omitempty"`
	// Uncounted means that the node must count its remaining hints before it uses any of them.
	Uncounted bool `json:"-"`
}

// Empty reports whether nothing is lost.
func (l *Lost) Empty() bool { return len(l.Records)+len(l.Registers) == 0 && !l.Markers && !l.Hints }

// In returns the field for core.SpaceData, core.SpaceVersion or core.SpaceRegister.
func (l *Lost) In(space core.Space) *Keys {
	if space == core.SpaceRegister {
		return &l.Registers
	}
	return &l.Records
}

// Tokens returns the tokens whose records or registers are lost.
func (l *Lost) Tokens() Tokens { return l.Records.With(l.Registers...).Tokens() }

// Unhinted returns the tokens whose hints or dirty slots were discarded.
func (l *Lost) Unhinted() Tokens {
	if l.Hints && len(l.HintTokens) == 0 {
		return AllKeys().Tokens()
	}
	return l.HintTokens
}

func (l *Lost) addHints(tokens ring.Span) {
	l.HintTokens = l.Unhinted().With(tokens)
	l.Hints = true
}

// add includes the given ranges of store keys in l. It widens them to whole keys, because a record
// may consist of several entries. The head of a record may hold the key's register.
func (l *Lost) add(ranges []KeyRange) {
	l.Records = l.Records.With(keysIn(core.SpaceData, ranges)...)
	l.Registers = l.Registers.With(keysIn(core.SpaceRegister, ranges)...).With(l.Records...)
	l.Markers = l.Markers || overlaps(ranges, core.SpaceDead)
	for _, r := range ranges {
		if r, ok := r.within(core.SpaceHint); ok {
			_, tokens := wholeHints(r)
			l.addHints(tokens)
		}
	}
}

// firstIn returns the first lost store key in r, or nil.
func (l *Lost) firstIn(r KeyRange) []byte {
	if l.Empty() {
		return nil
	}
	for _, space := range []core.Space{core.SpaceData, core.SpaceRegister, core.SpaceHint, core.SpaceDead, core.SpaceVersion} {
		switch r, ok := r.within(space); {
		case !ok:
		case space != core.SpaceHint && space != core.SpaceDead:
			if key := l.In(space).nextEntry(r.Lower); key != nil && r.contains(key) {
				return key
			}
		case l.has(r.Lower):
			return r.Lower
		}
	}
	return nil
}

// has reports whether a store key is lost.
func (l *Lost) has(key []byte) bool {
	switch space := spaceOf(key); space {
	case core.SpaceData, core.SpaceRegister, core.SpaceVersion:
		return l.In(space).hasEntry(key)
	default:
		return (space == core.SpaceDead && l.Markers) || (space == core.SpaceHint && l.Uncounted)
	}
}

func spaceOf(key []byte) core.Space {
	if len(key) == 0 {
		return 0
	}
	return core.Space(key[0])
}

// tokenOf returns the token of a key in space, or the highest token for the end of the space.
func tokenOf(space core.Space, key []byte) uint64 {
	if spaceOf(key) != space {
		return math.MaxUint64
	}
	return leadingToken(key[1:])
}

// leadingToken returns the token at the start of b, which may be cut short.
func leadingToken(b []byte) uint64 {
	var token [8]byte
	copy(token[:], b)
	return binary.BigEndian.Uint64(token[:])
}

// KeyRange is the range [Lower, Upper) of store keys. A nil Upper leaves it open.
type KeyRange struct{ Lower, Upper []byte }

func wholeSpace(space core.Space) KeyRange {
	return KeyRange{[]byte{byte(space)}, []byte{byte(space) + 1}}
}

func (r KeyRange) contains(key []byte) bool {
	return bytes.Compare(r.Lower, key) <= 0 && (r.Upper == nil || bytes.Compare(key, r.Upper) < 0)
}

// within returns the part of r that lies in space, and whether there is one.
func (r KeyRange) within(space core.Space) (KeyRange, bool) {
	part := wholeSpace(space)
	if bytes.Compare(r.Lower, part.Lower) > 0 {
		part.Lower = r.Lower
	}
	if r.Upper != nil && bytes.Compare(r.Upper, part.Upper) < 0 {
		part.Upper = r.Upper
	}
	return part, bytes.Compare(part.Lower, part.Upper) < 0
}

func overlaps(ranges []KeyRange, space core.Space) bool {
	return slices.ContainsFunc(ranges, func(r KeyRange) bool {
		_, ok := r.within(space)
		return ok
	})
}

// Tokens is a set of tokens, as ascending spans that do not overlap.
type Tokens []ring.Span

// merge turns arbitrary spans into a set. It reuses the slice.
func merge(list []ring.Span) Tokens {
	slices.SortFunc(list, func(a, b ring.Span) int { return cmp.Compare(a.First, b.First) })
	set := list[:0]
	for _, s := range list {
		if n := len(set); n > 0 && s.First <= set[n-1].Last {
			set[n-1].Last = max(set[n-1].Last, s.Last)
		} else {
			set = append(set, s)
		}
	}
	return set
}

// from returns the spans that end at or after token.
func (t Tokens) from(token uint64) Tokens {
	return t[sort.Search(len(t), func(i int) bool { return t[i].Last >= token }):]
}

// Has reports whether t contains token.
func (t Tokens) Has(token uint64) bool { return t.Overlaps(token, token) }

// Overlaps reports whether t contains a token from first to last, inclusive.
func (t Tokens) Overlaps(first, last uint64) bool {
	t = t.from(first)
	return len(t) > 0 && t[0].First <= last
}

// With returns the union of t and spans.
func (t Tokens) With(spans ...ring.Span) Tokens { return merge(slices.Concat(t, spans)) }

// Share returns the fraction of the ring that t covers.
func (t Tokens) Share() (share float64) {
	for _, s := range t {
		share += s.Share()
	}
	return share
}

// Within returns the tokens of t that lie in bounds.
func (t Tokens) Within(bounds ring.Span) (part Tokens) {
	for _, s := range t.from(bounds.First) {
		if s.First > bounds.Last {
			break
		}
		part = append(part, ring.Span{First: max(s.First, bounds.First), Last: min(s.Last, bounds.Last)})
	}
	return part
}

// Without returns the tokens of t that are not in other.
func (t Tokens) Without(other Tokens) Tokens { return t.Keys().Without(other.Keys()).Tokens() }
