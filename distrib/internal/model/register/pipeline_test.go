package register

import (
	"testing"

	"github.com/stretchr/testify/require"
)

// Many clients wait for an uncommitted value, and none of them submits a write. All of them must
// still get an answer.
func TestPipelineDrainsWithoutWrites(t *testing.T) {
	p := NewProposer(1, 1, groups[1], BallotTimes{})
	p.base, _, _ = Apply(Value{ActorEpoch: 7}, 1, []Operation{{Kind: Put, ID: opID(1)}})
	p.ready, p.releaseBatch = true, 1 // as after a completed round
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
