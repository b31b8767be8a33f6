package client

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/core"
)

// TestKeyMeetsFewSequences: where 256 write keys of their own, a write of a key follows the one before, so that its register remembers one change.
func TestKeyMeetsFewSequences(t *testing.T) {
	var s sequences
	key := func(i int) []byte { return fmt.Appendf(nil, "key%d", i) }
	taken, last, follow := make([]core.Sequence, 256), make([]distrib.OpID, 256), 0
	for range 2 {
		for i := range taken {
			taken[i] = s.take(key(i))
			name := taken[i].Next()
			if core.Follows(name, last[i]) {
				follow++
			}
			last[i] = name
		}
		for i, q := range taken {
			s.putBack(key(i), q)
		}
	}
	require.Greater(t, follow, len(taken)/2, "some keys share a stripe")
}
