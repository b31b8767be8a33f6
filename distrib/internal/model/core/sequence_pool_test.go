package core

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib"
)

// TestKeyReusesItsSequence simulates 256 writers, each with its own key. Successive writes of a key
// should come from one sequence, so that the key's register keeps one history entry.
func TestKeyReusesItsSequence(t *testing.T) {
	var s SequencePool
	key := func(i int) []byte { return fmt.Appendf(nil, "key%d", i) }
	taken, last, follow := make([]Sequence, 256), make([]distrib.OpID, 256), 0
	for range 2 {
		for i := range taken {
			taken[i] = s.Get(key(i))
			id := taken[i].Next()
			if Follows(id, last[i]) {
				follow++
			}
			last[i] = id
		}
		for i, q := range taken {
			s.Put(key(i), q)
		}
	}
	require.Greater(t, follow, len(taken)/2, "some keys share a stripe")
}
