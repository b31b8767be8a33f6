package vclock

import (
	"encoding/binary"
	"math"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"
)

// overwriteTimes returns the result of n successive writes over set, with the Since values 100 on.
func overwriteTimes(set Set[int], n int, retried bool) Set[int] {
	for i := range uint64(n) {
		set = Set[int]{{Dot: Dot{Actor{Node: 9}, i + 1}, Op: Op{9, byte(i)}, Past: Context(set), Since: 100 + i, Retried: retried}}
	}
	return set
}

// A set never takes an attempt for new if it has seen another attempt of the operation, and one of
// the two is a retry.
func TestFindOpNeverMissesADuplicate(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		var written Set[int]
		var copies [3]Set[int]
		for i := range rapid.Uint64Range(1, 80).Draw(t, "writes") {
			at, from := rapid.IntRange(0, 2).Draw(t, "at"), rapid.IntRange(0, 2).Draw(t, "from")
			v := Version[int]{Dot: Dot{Actor{Node: uint64(at)}, i + 1}, Op: Op{1, byte(i)}, Past: Extend(Context(copies[from]), copies[at], nil),
				Since: rapid.Uint64Range(1, 99).Draw(t, "since"), Retried: rapid.IntRange(0, 3).Draw(t, "retried") > 0}
			written, copies[at] = append(written, v), Merge(copies[at], Set[int]{v})
		}
		for _, set := range copies {
			for _, v := range written {
				if Covers(set, v.Dot) {
					_, state := FindOp(set, v.Op, v.Since, !v.Retried)
					require.NotEqual(t, OpNew, state, "%v", v.Dot)
					require.GreaterOrEqual(t, LatestSince(set), v.Since)
				}
			}
		}
	})
}

func TestWatermarks(t *testing.T) {
	state := func(set Set[int], since uint64, retried bool) OpState {
		_, state := FindOp(set, Op{1}, since, retried)
		return state
	}
	set := overwriteTimes(nil, MaxRecentOps+1, false)
	require.Equal(t, OpNew, state(set, 0, true), "nothing has been evicted")
	set = overwriteTimes(nil, MaxRecentOps+2, false)
	require.Equal(t, OpForgotten, state(set, 0, true))
	require.Equal(t, OpForgotten, state(set, 100, true))
	require.Equal(t, OpNew, state(set, 101, true))
	require.Equal(t, OpNew, state(set, 100, false), "no retry has been evicted")
	set = overwriteTimes(nil, maxRetriedOps+2, true)
	require.Equal(t, OpForgotten, state(set, 100, false))
	require.Equal(t, OpNew, state(set, 101, false))
	require.Equal(t, OpNew, state(set, 0, false))
}

// A write has two dots, and one attempt is overwritten many times before the other arrives. The
// late copy stays hidden if the writers could know that the operation was retried. Otherwise it
// shows as a sibling, and replaces nothing.
func TestLateDuplicate(t *testing.T) {
	first, second, late := attempt(1, 1), attempt(2, 1), attempt(3, 1)
	flagged := first
	flagged.Retried = true
	for name, c := range map[string]struct {
		seen     Set[int]
		siblings int
	}{
		"flagged":                 {Set[int]{flagged}, 1},
		"two dots":                {Set[int]{first, second}, 1},
		"second dot is hidden":    {Set[int]{second, attempt(4, 2, first)}, 1},
		"not known to be retried": {Set[int]{first}, 2},
	} {
		latest := overwriteTimes(c.seen, 3*MaxRecentOps, false)
		visible := Visible(Merge(latest, Set[int]{late}))
		require.Len(t, visible, c.siblings, name)
		require.Equal(t, latest[0], visible[len(visible)-1], name)
	}
}

// The context of any number of siblings covers them all, and has a valid encoding.
func TestContextOfManySiblings(t *testing.T) {
	var set Set[int]
	for i := range uint64(2 * maxOps) {
		set = append(set, Version[int]{Dot: Dot{Actor{Node: i}, 1}, Op: Op{1, byte(i), byte(i >> 8)}, Since: 1 + i, Retried: i%3 > 0})
	}
	require.Equal(t, set, Visible(set))
	past, _, err := DecodeContext(Context(set).Append(nil))
	require.NoError(t, err)
	for _, v := range set {
		require.True(t, past.Contains(v.Dot))
		require.True(t, past.HasOp(v.Op) || past.MayHaveEvicted(v.Since, !v.Retried))
	}
}

func TestContextRoundTrip(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		s := ContextFromClock(drawDots(t).clock())
		for i := range rapid.IntRange(0, 20).Draw(t, "ops") {
			k := knownOp{Op{1, byte(i)}, rapid.Uint64().Draw(t, "since"), rapid.Bool().Draw(t, "retried")}
			if rapid.Bool().Draw(t, "evicted") {
				s.evicted.add(&k)
			} else {
				s.ops = append(s.ops, k)
			}
		}
		got, rest, err := DecodeContext(append(s.Append(nil), 7))
		require.NoError(t, err)
		require.Equal(t, s, got)
		require.Equal(t, []byte{7}, rest)
	})
}

func TestContextEncoding(t *testing.T) {
	clock, a, b := Clock{}.With(Dot{Actor{1, 0}, 1}), Op{1}, Op{2}
	encoding := func(count uint64, tail ...byte) []byte {
		return slices.Concat(binary.AppendUvarint(clock.Append(nil), count), a[:], b[:], tail)
	}
	// The first two encodings are also those of releases that had no Since.
	for encoded, want := range map[string]CausalContext{
		string(encoding(2)):                            {Clock: clock, ops: []knownOp{{Op: a}, {Op: b}}},
		string(encoding(2+256, 2)):                     {Clock: clock, ops: []knownOp{{Op: a}, {Op: b, retried: true}}},
		string(encoding(2+512, 5<<2, 2|1, 7, 3<<1, 0)): {clock, []knownOp{{a, 5 << 16, false}, {b, 4<<16 | 7, false}}, watermarks{all: 2 << 16}},
	} {
		require.Equal(t, []byte(encoded), want.Append(nil))
		got, _, err := DecodeContext([]byte(encoded))
		require.NoError(t, err)
		require.Equal(t, want, got)
	}
	for name, b := range map[string][]byte{
		"zero operation ID":             encoding(3, make([]byte, 16)...),
		"cut":                           encoding(3),
		"truncated bitmap":              encoding(2 + 256),
		"empty bitmap":                  encoding(2+256, 0),
		"bit beyond the last operation": encoding(2+256, 6),
		"truncated times":               encoding(2+512, 4, 0, 0),
		"all times zero":                encoding(2+512, 0, 0, 0, 0),
		"negative time":                 encoding(2+512, 2, 0, 0, 0),
		"explicit zero counter":         encoding(2+512, 5, 0, 0, 0, 0),
		"watermarks out of order":       encoding(2+512, 4, 0, 0, 8),
		"too many operations":           encoding(maxOps+1, slices.Repeat([]byte{1}, 16*maxOps)...),
		"huge operation count":          encoding(math.MaxUint64),
	} {
		_, _, err := DecodeContext(b)
		require.Error(t, err, name)
	}
}

func FuzzDecodeContext(f *testing.F) {
	f.Add(attempt(1, 1).Context().Append(nil))
	f.Add(Context(overwriteTimes(nil, MaxRecentOps+2, false)).Append(nil))
	f.Add(Context(overwriteTimes(nil, maxRetriedOps+2, true)).Append(nil))
	f.Fuzz(func(t *testing.T, b []byte) {
		s, rest, err := DecodeContext(b)
		if err != nil {
			return
		}
		require.Equal(t, b[:len(b)-len(rest)], s.Append([]byte{}), "the encoding must be canonical")
		_, _, err = DecodeContext(ContextWith(s, Set[int]{{Dot: Dot{Counter: 1}, Op: Op{1}, Past: s}}).Append(nil))
		require.NoError(t, err)
	})
}
