package vclock

import (
	"testing"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"
)

// drawHistory returns a world after a random series of steps. all lists every version that a
// replica held at any point.
func drawHistory(t *rapid.T) (w *world, all Set[int]) {
	w = newWorld(false)
	for range rapid.IntRange(1, 60).Draw(t, "steps") {
		w.step(t)
		for _, c := range w.copies {
			all = append(all, c.set...)
		}
	}
	return w, all
}

// Merging a version that a set already covers changes nothing, however late it arrives.
func TestSeenVersionChangesNothing(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		w, all := drawHistory(t)
		for _, c := range w.copies {
			for _, v := range all {
				if Covers(c.set, v.Dot) {
					require.Equal(t, Dots(c.set), Dots(Merge(c.set, Set[int]{v})), "merging into %v: %v", c.set, v)
				}
			}
		}
	})
}

// Merging the result of a merge into one of its inputs yields that result.
func TestMergeAbsorbsInputs(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		w, _ := drawHistory(t)
		a, b, c := w.copies[0].set, w.copies[1].set, w.copies[2].set
		for _, sets := range [][]Set[int]{{a, b}, {a, b, c}} {
			merged := Merge(sets...)
			for _, set := range sets {
				require.Equal(t, Dots(merged), Dots(Merge(set, merged)), "merging into %v the merge of %v", set, sets)
			}
		}
	})
}
