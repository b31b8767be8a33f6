package compaction

import (
	"math/rand"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/internal/lsm/ikey"
	"github.com/cambiumdb/cambium/internal/lsm/iterator"
)

// A merge that folds a long list of operands seeks its input and changes direction.
func TestClippedIterator(t *testing.T) {
	rng := rand.New(rand.NewSource(1))
	var entries []iterator.Entry
	for i := range 20 {
		entries = append(entries, iterator.Entry{Key: ikey.Make([]byte{byte(i / 2)}, uint64(100-i), ikey.KindMerge)})
	}
	bound := func(first int) []byte { return [][]byte{nil, {byte(first + rng.Intn(5))}}[rng.Intn(2)] }
	for range 200 {
		c := &clip{order: ikey.Bytewise, lo: bound(0), hi: bound(5), inverted: rng.Intn(2) == 0}
		got := c.iterator(iterator.NewSlice(entries))
		want := iterator.NewSlice(slices.DeleteFunc(slices.Clone(entries), func(e iterator.Entry) bool { return !c.keeps(e.Key.User) }))
		for range 30 {
			target := entries[rng.Intn(len(entries))].Key
			moves := []func(iterator.Iterator) bool{
				iterator.Iterator.First, iterator.Iterator.Last,
				func(it iterator.Iterator) bool { return it.SeekGE(target) },
				func(it iterator.Iterator) bool { return it.SeekLT(target) },
			}
			if want.Valid() {
				moves = append(moves, iterator.Iterator.Next, iterator.Iterator.Prev)
			}
			move := moves[rng.Intn(len(moves))]
			require.Equal(t, move(want), move(got))
			require.Equal(t, want.Valid(), got.Valid())
			if want.Valid() {
				require.Equal(t, want.Key(), got.Key())
			}
		}
	}
}
