package damage

import (
	"bytes"
	"encoding/json"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
	"github.com/cambiumdb/cambium/distrib/internal/model/vclock"
)

// TestKeys damages ranges with arbitrary bounds, as the index of a table has them.
func TestKeys(t *testing.T) {
	ordered := core.Namespace{Name: "o", Ordered: true}
	keys := [][]byte{[]byte("a"), []byte("b")}
	for _, name := range []string{"", "/", "/\x00", "/a", "/a\x00", "/a\x00\x00", "/a\x00\x01", "/a\x00\xff", "/a\x01", "/a\xff\xff\xff", "/b", "/\xff"} {
		keys = append(keys, ordered.Stored([]byte("p"+name)), ordered.Stored([]byte("q"+name)))
	}
	entries := func(key []byte) [][]byte {
		head := core.HeadKey(core.DataPrefix(), ring.TokenOf(key).Hi, key)
		return [][]byte{head, core.ValueKey(head, vclock.Dot{Counter: 1})}
	}
	rng := rand.New(rand.NewPCG(1, 1))
	bound := func() []byte {
		b := entries(keys[rng.IntN(len(keys))])[rng.IntN(2)]
		b = b[:len(b)-rng.IntN(1+rng.IntN(len(b)))]
		b[len(b)-1] += byte(rng.IntN(2))
		return b
	}
	damaged := func() Keys {
		bounds := slices.SortedFunc(slices.Values([][]byte{bound(), bound()}), bytes.Compare)
		r := KeyRange{bounds[0], bounds[1]}
		k := keysIn(core.SpaceData, []KeyRange{r})
		for _, key := range keys {
			e := entries(key)
			require.True(t, k.Has(key) || !slices.ContainsFunc(e, r.contains), "%q in %q", key, r)
			require.Equal(t, k.hasEntry(e[0]), k.hasEntry(e[1]))
		}
		return k
	}
	for range 1000 {
		x, y, z := damaged(), damaged(), damaged()
		set := x.With(y...).Without(z)
		rest := AllKeys().Without(set)
		var previousRelease Tokens
		b, err := json.Marshal(set)
		require.NoError(t, err)
		require.NoError(t, json.Unmarshal(b, &previousRelease))
		for _, key := range keys {
			token := ring.TokenOf(key).Hi
			require.Equal(t, (x.Has(key) || y.Has(key)) && !z.Has(key), set.Has(key))
			require.NotEqual(t, set.Has(key), rest.Has(key))
			require.True(t, !set.Has(key) || (set.Overlaps(token, token) && previousRelease.Has(token)))
		}
	}
}
