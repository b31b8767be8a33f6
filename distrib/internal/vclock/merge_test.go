package vclock

import (
	"testing"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"
)

// forgetful is a world after more writes than their operations are remembered for, of which any may be tried again. all are
// versions as they were when replicas held them.
func forgetful(t *rapid.T) (w *world, all Set[int]) {
	w = newWorld(false)
	w.again = true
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

// TestSeenVersionChangesNothing: a version that was overwritten changes nothing where that is known, however late it comes, also
// where another try of its operation stands.
func TestSeenVersionChangesNothing(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		w, all := forgetful(t)
		for _, c := range w.copies {
			for _, v := range all {
				if Covers(c.set, v.Dot) {
					require.Equal(t, Dots(c.set), Dots(Merge(c.set, Set[int]{v})), "%v gets %v", c.set, v)
				}
			}
		}
	})
}

// TestMergedAgain: replicas that get what a merge of theirs gave hold that.
func TestMergedAgain(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		w, _ := forgetful(t)
		a, b, c := w.copies[0].set, w.copies[1].set, w.copies[2].set
		for _, sets := range [][]Set[int]{{a, b}, {a, b, c}} {
			merged := Merge(sets...)
			for _, set := range sets {
				require.Equal(t, Dots(merged), Dots(Merge(set, merged)), "%v gets what comes of %v", set, sets)
			}
		}
	})
}

// TestTryThatHasSeenTheFirst: a client reads its own write, of which it had no answer, and tries it again with that context
// where it is not known. It is there once.
func TestTryThatHasSeenTheFirst(t *testing.T) {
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

// TestShortcuts: what saves memory gives what the long way does.
func TestShortcuts(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		_, all := forgetful(t)
		for _, v := range all {
			one := Set[int]{v}
			for _, w := range all {
				require.Equal(t, Merge(one, Set[int]{w}, nil), Merge(one, Set[int]{w}))
			}
			require.Equal(t, v.Context(), Context(one))
			decoded, _, err := DecodeContext(v.Past.Append(nil))
			require.NoError(t, err)
			require.Equal(t, v.Past.Append(nil), decoded.Append(nil))
		}
	})
}

// TestOverwrittenTeaches: that its operation was retried, which may be learned after it was read.
func TestOverwrittenTeaches(t *testing.T) {
	old := Version[int]{Dot: Dot{Actor{1, 1}, 1}, Op: Op{1}}
	next := Version[int]{Dot: Dot{Actor{1, 1}, 2}, Op: Op{2}, Past: old.Context()}
	require.Equal(t, Set[int]{next.MarkRetried(old.Op)}, Merge(Set[int]{old.MarkRetried(old.Op)}, Set[int]{next}))
}
