package register

import (
	"testing"

	"github.com/stretchr/testify/require"
)

// TestManyTurns: of many who wait to be told what the key will hold nobody comes back. Each has a turn all the same.
func TestManyTurns(t *testing.T) {
	p := NewProposer(1, 1, groups[1], 0)
	p.base, _, _ = Apply(Value{ActorEpoch: 7}, 1, []Operation{{Kind: Put, ID: opID(1)}})
	p.ready, p.turn = true, 1 // as behind a round
	told := 0
	for i := range 200 {
		told += len(p.Submit(2, Operation{Kind: Get, ID: opID(i + 2), AllowUncommitted: true}).Results)
	}
	for turns := 0; p.HasDeferred(); turns++ {
		require.Less(t, turns, 200)
		told += len(p.ReleaseFailed(2).Results)
	}
	require.Equal(t, 200, told)
}
