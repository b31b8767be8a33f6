package memory

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestWALBacklogFollowsWriters(t *testing.T) {
	pool := &Pool{Budget: 128 << 20}
	members := make([]Member, 256)
	pool.Databases.Store(int64(len(members)))
	for i := range members {
		members[i].Pool = pool
		members[i].ChargeWAL(1)
	}
	require.EqualValues(t, minWALBacklog, members[0].WALBacklog())
	require.Positive(t, pool.ChargedBytes())
	for i := range members {
		members[i].ChargeWAL(1)
	}
	members[0].ChargeWAL(2)
	require.EqualValues(t, steadyWALBacklog, members[0].WALBacklog())
	require.Zero(t, pool.ChargedBytes())
}
