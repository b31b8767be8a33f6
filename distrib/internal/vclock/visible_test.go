package vclock

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"
)

// attempt returns the first version of a node, written by operation op after seeing past.
func attempt(node uint64, op byte, past ...Version[int]) Version[int] {
	return Version[int]{Dot: Dot{Actor{Node: node}, 1}, Op: Op{op}, Past: Context(past), Value: int(op)}
}

func valuesOf(set Set[int]) (values []int) {
	for _, v := range set {
		values = append(values, v.Value)
	}
	return values
}

func TestVisible(t *testing.T) {
	x, y, z := attempt(1, 1), attempt(2, 2), attempt(3, 3)
	xOverY, yOverX, yOverZ := attempt(4, 1, y), attempt(5, 2, x), attempt(6, 2, z)
	for name, c := range map[string]struct {
		set  Set[int]
		want []int
	}{
		"siblings":                        {Set[int]{x, y}, []int{1, 2}},
		"no operation IDs":                {Set[int]{attempt(1, 0), attempt(2, 0)}, []int{0, 0}},
		"two copies":                      {Set[int]{x, y, attempt(7, 1)}, []int{1, 2}},
		"overwritten copy":                {Set[int]{yOverX, attempt(7, 1)}, []int{2}},
		"overwritten by a hidden copy":    {Set[int]{y, yOverX, attempt(7, 1)}, []int{2}},
		"chain":                           {Set[int]{xOverY, yOverZ, attempt(7, 3)}, []int{1}},
		"cycle":                           {Set[int]{xOverY, yOverX}, []int{1, 2}},
		"cycle that overwrote a third":    {Set[int]{xOverY, attempt(5, 2, x, z), attempt(7, 3)}, []int{1, 2}},
		"overwritten cycle":               {Set[int]{xOverY, yOverX, attempt(7, 4, x, y)}, []int{4}},
		"copy that has seen its own twin": {Set[int]{y, attempt(7, 1, x)}, []int{2, 1}},
	} {
		require.Equal(t, c.want, valuesOf(Visible(c.set)), name)
	}
	siblings := Set[int]{y, attempt(7, 4, x)}
	require.Zero(t, testing.AllocsPerRun(10, func() { Visible(siblings) }))
}

// drawOverwrites returns the versions of a few operations, each attempted any number of times. An
// attempt has seen any of the earlier versions, so two attempts can have different pasts.
func drawOverwrites(t *rapid.T) (all Set[int]) {
	for node := range rapid.Uint64Range(1, 8).Draw(t, "versions") {
		all = append(all, attempt(node, rapid.ByteRange(1, 5).Draw(t, "op"), drawSubset(t, all)...))
	}
	return all
}

// drawSubset returns the merge of some of the versions in all.
func drawSubset(t *rapid.T, all Set[int]) (set Set[int]) {
	for i := range all {
		if rapid.IntRange(0, 2).Draw(t, "include") == 0 {
			set = Merge(set, all[i:i+1])
		}
	}
	return set
}

// Merge keeps exactly the versions that no input has overwritten, in whichever order it is applied.
func TestMergeIsAJoin(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		all := drawOverwrites(t)
		a, b, c := drawSubset(t, all), drawSubset(t, all), drawSubset(t, all)
		inputs := slices.Concat(a, b, c)
		want := slices.DeleteFunc(slices.Clone(all), func(v Version[int]) bool {
			return !slices.Contains(Dots(inputs), v.Dot) || slices.ContainsFunc(inputs, func(w Version[int]) bool { return w.Past.Contains(v.Dot) })
		})
		for _, got := range []Set[int]{Merge(a, b, c), Merge(c, b, a), Merge(a, Merge(b, c)), Merge(b, a, c, a, b)} {
			require.Equal(t, Dots(want), Dots(got))
		}
	})
}

func TestVisibleProperties(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		all := drawOverwrites(t)
		set := Merge(drawSubset(t, all), drawSubset(t, all), all[len(all)-1:])
		visible := Visible(set)
		require.NotEmpty(t, visible)
		shown := valuesOf(visible)
		require.Len(t, slices.Compact(slices.Sorted(slices.Values(shown))), len(shown), "an operation is shown twice")
		for _, v := range set {
			seen := slices.ContainsFunc(set, func(w Version[int]) bool { return w.Op != v.Op && w.Past.HasOp(v.Op) })
			require.True(t, seen || slices.Contains(shown, v.Value), "operation %d is hidden for no reason", v.Value)
		}

		next := attempt(99, 99, set...)
		require.Equal(t, Set[int]{next}, Merge(set, Set[int]{next}), "the context must cover hidden versions")
		next.Past = Extend(Context(visible), set, nil)
		require.Equal(t, Set[int]{next}, Merge(set, Set[int]{next}), "Extend must find hidden versions")
	})
}
