package register

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
)

// TestIdleStateRoundTrip checks that Restore recovers all state of an idle proposer. TestScripts
// also round-trips idle proposers after each step.
func TestIdleStateRoundTrip(t *testing.T) {
	p := NewProposer(1, 7, Group{
		Epoch: 3, Floor: ring.Floor{Epoch: 2, Time: 9, Version: 7, Absent: 6, Minimum: 5, Recovered: 4, Partial: true},
		Replicas: []ring.Replica{{Node: 1, Configs: ring.Outgoing}, {Node: 300, Configs: ring.Outgoing | ring.Incoming}},
	}, BallotTimes{9, 8})
	restored, group := Restore(1, 7, p.AppendIdleState(nil))
	require.Equal(t, p, restored, "a new proposer")
	require.Equal(t, p.group, group)

	p.ready, p.promised, p.baseBallot, p.decided = true, Ballot{3, 5, 1, 7}, Ballot{3, 4, 1, 7}, Ballot{2, 1, 9, 1}
	p.base = applied(Value{ActorEpoch: 5, Record: eventual("xy")}, put(1, "a"))
	restored, _ = Restore(1, 7, p.AppendIdleState(nil))
	require.Equal(t, p, restored)
}
