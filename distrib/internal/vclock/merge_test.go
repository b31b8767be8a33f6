package vclock

import (
	"testing"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"
)

// drawLongHistory returns a world with so many writes that operation IDs have been evicted. Any
// write may be retried. all lists every version that a replica held at any point.
func drawLongHistory(t *rapid.T) (w *world, all Set[int]) {
	w = newWorld(false)
	w.retries = true
	for range rapid.IntRange(1, 6).Draw(t, "rounds") {
		for range rapid.IntRange(1, 10).Draw(t, "steps") {
			w.step(t)
			for _, c := range w.copies {
				all = append(all, c.set...)
			}
		}
		for range rapid.IntRange(0, 1).Draw(t, "forget") * (MaxRecentOps + 1) {
			at := rapid.IntRange(0, 2).Draw(t, "at")
			w.put(at, w.copies[at].set, false)
		}
	}
	return w, all
}

// Merging a version that a set already covers changes nothing, however late it arrives, even if
// another attempt of its operation is in the set.
func TestSeenVersionChangesNothing(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		w, all := drawLongHistory(t)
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
		w, _ := drawLongHistory(t)
		a, b, c := w.copies[0].set, w.copies[1].set, w.copies[2].set
		for _, sets := range [][]Set[int]{{a, b}, {a, b, c}} {
			merged := Merge(sets...)
			for _, set := range sets {
				require.Equal(t, Dots(merged), Dots(Merge(set, merged)), "merging into %v the merge of %v", set, sets)
			}
		}
	})
}

// A client reads its own unacknowledged write, and retries it with that context on a replica that
// does not have it. The write must appear once.
func TestRetryThatHasSeenFirstAttempt(t *testing.T) {
	w := newWorld(false)
	w.put(0, nil, false)
	again := w.writes[0]
	again.past = Context(w.copies[0].set)
	w.store(1, again)
	for range 2 {
		w.merge(0, w.copies[1].set)
		require.Equal(t, Dots(w.copies[1].set), Dots(w.copies[0].set))
	}
}
