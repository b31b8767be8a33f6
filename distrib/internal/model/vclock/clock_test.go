package vclock

import (
	"maps"
	"math"
	"testing"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"
)

// dots is the reference model of a Clock.
type dots map[Dot]bool

func (d dots) clock() (c Clock) {
	for dot := range d {
		c = c.With(dot)
	}
	return c
}

func (d dots) within(e dots) bool {
	for dot := range d {
		if !e[dot] {
			return false
		}
	}
	return true
}

// drawDot draws from so few dots that ranges often touch and overlap. Some have the highest
// counters, at which arithmetic overflows.
func drawDot(t *rapid.T) Dot {
	actor := rapid.SampledFrom([]Actor{{1, 0}, {1, 1}, {2, 0}}).Draw(t, "actor")
	counter := rapid.OneOf(rapid.Uint64Range(1, 12), rapid.Uint64Range(math.MaxUint64-3, math.MaxUint64)).Draw(t, "counter")
	return Dot{actor, counter}
}

func drawDots(t *rapid.T) dots {
	d := dots{}
	for range rapid.IntRange(0, 40).Draw(t, "dots") {
		d[drawDot(t)] = true
	}
	return d
}

func (d dots) add(a Actor, r Range) {
	for n := r.First; n > 0 && n <= r.Last; n++ {
		d[Dot{a, n}] = true
	}
}

// dotsOf lists the dots of c, and requires a gap before each of its ranges.
func dotsOf(t *rapid.T, c Clock) dots {
	listed := dots{}
	for actor, s := range c.All() {
		listed.add(actor, Range{1, s.Last})
		for _, r := range s.Beyond {
			require.False(t, listed[Dot{actor, r.First - 1}] || r.First < 2 || r.First > r.Last, "%s", c)
			listed.add(actor, r)
		}
	}
	return listed
}

// Every Clock operation must agree with the reference model.
func TestClockIsASetOfDots(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		x, y := drawDots(t), drawDots(t)
		a, b := x.clock(), y.clock()
		probe := drawDot(t)
		require.Equal(t, x[probe], a.Contains(probe))
		require.Equal(t, x, dotsOf(t, a))
		require.Equal(t, relation(x.within(y), y.within(x)), a.Compare(b))
		require.Equal(t, b.Compare(a), map[Relation]Relation{Equal: Equal, Ancestor: Descends, Descends: Ancestor, Concurrent: Concurrent}[a.Compare(b)])

		both := maps.Clone(x)
		maps.Copy(both, y)
		require.Equal(t, both.clock(), a.Union(b))
		require.Equal(t, both, dotsOf(t, a.Union(b)))
		require.Equal(t, relation(true, y.within(x)), a.Compare(a.Union(b)))
		require.Equal(t, a.Union(b), b.Union(a))
		require.Equal(t, a, a.Union(a))
		require.Equal(t, x.clock(), a, "operands must not be modified")

		last := uint64(0)
		for d := range x {
			if d.Actor == probe.Actor {
				last = max(last, d.Counter)
			}
		}
		require.Equal(t, last, a.Last(probe.Actor))

		bytes := a.Append([]byte("before"))
		got, rest, err := Decode(append(bytes[6:], "after"...))
		require.NoError(t, err)
		require.Equal(t, "after", string(rest))
		require.Equal(t, a.String(), got.String())
	})
}

func TestClockOfSpans(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		a, b := drawDots(t).clock(), drawDots(t).clock()
		require.Equal(t, a, FromSpans(a.All()))
		require.Equal(t, a.Union(b), FromSpans(func(yield func(Actor, Span) bool) {
			b.All()(yield)
			a.All()(yield)
		}))
	})
	c := FromSpans(maps.All(map[Actor]Span{{1, 2}: {Last: 2, Beyond: []Range{{6, 6}, {3, 4}, {0, 0}, {9, 8}, {6, 6}}}, {7, 0}: {}}))
	require.Equal(t, "{1.2:4+6}", c.String())
}

// FromSpans accepts ranges that are unsorted, overlap, touch or are empty.
func TestClockOfArbitraryRanges(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		actor, counter := Actor{1, 0}, rapid.Uint64Range(1, 30)
		s, want := Span{Last: rapid.Uint64Range(0, 5).Draw(t, "last")}, dots{}
		want.add(actor, Range{1, s.Last})
		for range rapid.IntRange(0, 8).Draw(t, "ranges") {
			r := Range{counter.Draw(t, "first"), counter.Draw(t, "last")}
			s.Beyond = append(s.Beyond, r)
			want.add(actor, r)
		}
		c := FromSpans(maps.All(map[Actor]Span{actor: s}))
		require.Equal(t, want, dotsOf(t, c))
		for n := range uint64(32) {
			require.Equal(t, want[Dot{actor, n}], c.Contains(Dot{actor, n}), "counter %d of %s", n, c)
		}
	})
}

func TestClockText(t *testing.T) {
	one, two := Actor{1, 0}, Actor{2, 9}
	c := Clock{}.With(Dot{one, 1}).With(Dot{two, 3}).With(Dot{one, 2}).With(Dot{two, 5})
	require.Equal(t, "{1.0:2 2.9:0+3+5}", c.String())
	require.Equal(t, "2.9:5", Dot{two, 5}.String())
	require.Equal(t, "{1.0:2 2.9:3+5}", c.With(Dot{two, 1}).With(Dot{two, 2}).String(), "the gap closes")
	require.Equal(t, c, c.With(Dot{one, 0}), "a dot with counter 0 must be ignored")
	require.False(t, c.Contains(Dot{one, 0}))
	require.Equal(t, "{1.0:2 2.9:0+3-5}", c.With(Dot{two, 4}).String(), "two ranges join")
	require.Equal(t, "concurrent", Concurrent.String())
}

func TestDecodeErrors(t *testing.T) {
	for name, b := range map[string][]byte{
		"nothing":                 {},
		"cut":                     {1, 1, 0},
		"count exceeds the input": {200, 1, 1, 0, 1, 0},
		"actor without dots":      {1, 1, 0, 0, 0},
		"actors out of order":     {2, 2, 0, 1, 0, 1, 0, 1, 0},
		"duplicate actor":         {2, 1, 0, 1, 0, 1, 0, 1, 0},
		"range without a gap":     {1, 1, 0, 1, 1, 1, 0},
		"ranges that touch":       {1, 1, 0, 1, 2, 2, 0, 1, 0},
		"ranges that overlap":     {1, 1, 0, 1, 2, 2, 0, 0, 1},
		"range without an end":    {1, 1, 0, 1, 1, 2},
		"range overflow":          {1, 1, 0, 1, 1, 2, 255, 255, 255, 255, 255, 255, 255, 255, 255, 1},
		"overlong varint":         {1, 0x81, 0, 0, 1, 0},
		"counter overflow":        {1, 1, 0, 255, 255, 255, 255, 255, 255, 255, 255, 255, 1, 1, 2, 0},
	} {
		_, _, err := Decode(b)
		require.Error(t, err, name)
	}
	_, rest, err := Decode([]byte{0, 7})
	require.NoError(t, err)
	require.Equal(t, []byte{7}, rest)
}

func FuzzDecode(f *testing.F) {
	f.Add(Clock{}.With(Dot{Actor{1, 0}, 1}).With(Dot{Actor{2, 9}, 5}).With(Dot{Actor{2, 9}, math.MaxUint64}).Append(nil))
	f.Add([]byte{1, 1, 0, 1, 2, 2, 3, 2, 0})
	f.Fuzz(func(t *testing.T, b []byte) {
		c, rest, err := Decode(b)
		if err != nil {
			return
		}
		require.Equal(t, b[:len(b)-len(rest)], c.Append([]byte{}), "the encoding must be canonical")
		require.Equal(t, Equal, c.Union(c).Compare(c))
		require.Equal(t, c.String(), FromSpans(c.All()).String(), "the ranges must be normalized")
	})
}
