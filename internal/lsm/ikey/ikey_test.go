package ikey

import (
	"bytes"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"
)

func drawKey(t *rapid.T, name string) Key {
	user := rapid.SliceOfN(rapid.SampledFrom([]byte{0, 1, 'a', 'b', 0xfe, 0xff}), 0, 5).Draw(t, name)
	seq := rapid.SampledFrom([]uint64{0, 1, 2, 255, 256, MaxSeq - 1, MaxSeq}).Draw(t, name+" seq")
	kind := rapid.SampledFrom([]Kind{KindDelete, KindSet, KindRangeDelete, KindBlobIndex, KindEntity, KindSeek}).Draw(t, name+" kind")
	return Make(user, seq, kind)
}

func TestEncodeAndCompare(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		a, b := drawKey(t, "a"), drawKey(t, "b")
		ea := a.Encode([]byte("x"))[1:]
		require.Len(t, ea, a.Len())
		back, ok := Decode(ea)
		require.True(t, ok)
		require.True(t, bytes.Equal(a.User, back.User))
		require.Equal(t, a.Trailer, back.Trailer)
		require.Equal(t, Bytewise.CompareKeys(a, b), -Bytewise.CompareKeys(b, a))
		require.Equal(t, Reverse.Compare(a.User, b.User), Bytewise.Compare(b.User, a.User))
	})
	_, ok := Decode(make([]byte, TrailerLen-1))
	require.False(t, ok)
}

func TestOrder(t *testing.T) {
	want := []Key{
		Seek([]byte("a"), MaxSeq),
		Make([]byte("a"), 9, KindSet),
		Seek([]byte("a"), 7),
		Make([]byte("a"), 7, KindEntity),
		Make([]byte("a"), 7, KindSet),
		Make([]byte("a"), 7, KindDelete),
		Make([]byte("a"), 0, 0),
		Seek([]byte("a\x00"), MaxSeq),
		Make([]byte("b"), 1, KindSet),
	}
	got := slices.Clone(want)
	slices.Reverse(got)
	slices.SortFunc(got, Bytewise.CompareKeys)
	require.Equal(t, want, got)
	require.Equal(t, `"a"#9,SET`, want[1].String())
	require.True(t, Key{User: []byte("z"), Trailer: RangeDelSentinel}.IsExclusiveBound())
}

// TestSeparator checks that a separator lies between its bounds and is never longer than the lower
// bound.
func TestSeparator(t *testing.T) {
	for _, c := range []struct{ a, b, want string }{
		{"abc", "abq", "abc"}, {"abcdef", "abq", "abd"}, {"a", "b", "a"}, {"abc", "b", "ac"},
		{"a\xffz", "b", "a\xffz"}, {"abc", "abcd", "abc"}, {"", "a", ""},
	} {
		got, short := Bytewise.Separator(nil, []byte(c.a), []byte(c.b))
		require.Equal(t, c.want, string(got), "%q < %q", c.a, c.b)
		require.Equal(t, len(got) < len(c.a), short)
	}
	rapid.Check(t, func(t *rapid.T) {
		a, b := drawKey(t, "a").User, drawKey(t, "b").User
		if bytes.Compare(a, b) > 0 {
			a, b = b, a
		}
		if !bytes.Equal(a, b) {
			s, short := Bytewise.Separator([]byte("dst"), a, b)
			s = s[3:]
			require.LessOrEqual(t, bytes.Compare(a, s), 0)
			require.Negative(t, bytes.Compare(s, b))
			require.Equal(t, len(s) < len(a), short)
		}
	})
}

func TestCustomOrder(t *testing.T) {
	byLength := NewOrder(Comparator{Name: "length", Distinct: true, Compare: func(a, b []byte) int { return len(a) - len(b) }})
	require.Negative(t, byLength.Compare([]byte("z"), []byte("aa")))
	require.Negative(t, byLength.Compare([]byte("a"), []byte("b")), "different keys must not be equal")
	require.Negative(t, Reverse.CompareKeys(Make(nil, 9, KindSet), Make(nil, 7, KindSet)))

	for _, want := range []*Order{Bytewise, Reverse, byLength} {
		got, ok := FindOrder(want.Name(), []*Order{byLength})
		require.True(t, ok)
		require.Same(t, want, got)
	}
	_, ok := FindOrder("length", nil)
	require.False(t, ok)

	sep, short := byLength.Separator(nil, []byte("abcdef"), []byte("abqrst"))
	require.Equal(t, "abcdef", string(sep))
	require.False(t, short)
	require.Nil(t, Reverse.End(Make([]byte("a"), 1, KindSet)))
	require.Equal(t, []byte{}, Reverse.End(Key{Trailer: RangeDelSentinel}))
}
