package damage

import (
	"math"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
	"github.com/cambiumdb/cambium/distrib/internal/model/vclock"
)

// TestTokens compares the set operations with their definitions, at both ends of the token space.
func TestTokens(t *testing.T) {
	const n = 12
	rng := rand.New(rand.NewPCG(1, 1))
	for round := range 500 {
		base := uint64(round%2) * (math.MaxUint64 - n + 1)
		span := func() ring.Span {
			a, b := base+rng.Uint64N(n), base+rng.Uint64N(n)
			return ring.Span{First: min(a, b), Last: max(a, b)}
		}
		x, y, z, bounds := span(), span(), span(), span()
		set, other := merge([]ring.Span{x, y}), Tokens{z}
		for i := range uint64(n) {
			in := func(s ring.Span) bool { return s.First <= base+i && base+i <= s.Last }
			require.Equal(t, in(x) || in(y), set.Has(base+i))
			require.Equal(t, (in(x) || in(y)) && in(bounds), set.Within(bounds).Has(base+i))
			require.Equal(t, (in(x) || in(y)) && !in(z), set.Without(other).Has(base+i))
		}
	}
}

func TestAdd(t *testing.T) {
	record := func(token uint64) []byte { return core.HeadKey(core.DataPrefix(), token, []byte("k")) }
	all := AllKeys()
	for _, c := range []struct {
		r    KeyRange
		want Lost
	}{
		{KeyRange{record(5), record(9)}, Lost{Records: Keys{{First: 5, Last: 9}}, Registers: Keys{{First: 5, Last: 9}}}},
		{KeyRange{nil, record(9)}, Lost{Records: Keys{{First: 0, Last: 9}}, Registers: Keys{{First: 0, Last: 9}}}},
		{KeyRange{nil, core.DataPrefix()}, Lost{}},
		{KeyRange{record(5), []byte{0x11}}, Lost{Records: Keys{{First: 5, Last: math.MaxUint64}}, Registers: Keys{{First: 5, Last: math.MaxUint64}}}},
		{KeyRange{[]byte{0x11}, []byte{0x20, 1}}, Lost{Registers: Keys{{First: 0, Last: 1<<56 - 1}}}},
		{KeyRange{core.HintPrefix(2), core.HintPrefix(3)}, Lost{Hints: true, HintTokens: all.Tokens()}},
		{KeyRange{}, Lost{Records: all, Registers: all, Hints: true, HintTokens: all.Tokens(), Markers: true}},
	} {
		var got Lost
		got.add([]KeyRange{c.r})
		require.Equal(t, c.want, got, "%x", c.r)
	}
}

func TestWholeHints(t *testing.T) {
	hint := func(token uint64) []byte { return core.HeadKey(core.HintPrefix(2), token, []byte("k")) }
	lower, upper := core.TokenBounds(core.HintPrefix(2), 5, 9)
	whole, tokens := wholeHints(KeyRange{hint(5), hint(9)})
	require.Equal(t, KeyRange{lower, upper}, whole)
	require.Equal(t, ring.Span{First: 5, Last: 9}, tokens)
}

func TestWholeHintsSparesPartition(t *testing.T) {
	hint := func(name string) []byte {
		key := (&core.Namespace{Name: "o", Ordered: true}).Stored([]byte(name))
		return core.HeadKey(core.HintPrefix(2), ring.TokenOf(key).Hi, key)
	}
	value := core.ValueKey(hint("p/b"), vclock.Dot{Counter: 1})
	for _, entry := range [][]byte{hint("p/b"), value} {
		whole, _ := wholeHints(KeyRange{entry, append(slices.Clone(entry), 0)})
		require.True(t, whole.contains(hint("p/b")) && whole.contains(value))
		require.False(t, whole.contains(hint("p/a")) || whole.contains(hint("p/b0")))
	}
}
