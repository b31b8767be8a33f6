package register

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/internal/core"
	"github.com/cambiumdb/cambium/distrib/internal/ring"
)

// TestIdleStateRoundTrip checks that Restore recovers all state of an idle proposer. TestScripts
// also round-trips idle proposers after each step.
func TestIdleStateRoundTrip(t *testing.T) {
	p := NewProposer(1, 7, Group{
		Epoch: 3, Floor: ring.Floor{Epoch: 2, Time: 9, Version: 7, Absent: 6, Minimum: 5, Partial: true},
		Replicas: []ring.Replica{{Node: 1, Configs: ring.Outgoing}, {Node: 300, Configs: ring.Outgoing | ring.Incoming}},
	}, 9)
	restored, group := Restore(1, 7, p.AppendIdleState(nil))
	require.Equal(t, p, restored, "a new proposer")
	require.Equal(t, p.group, group)

	p.ready, p.promised, p.baseBallot, p.decided = true, Ballot{3, 5, 1, 7}, Ballot{3, 4, 1, 7}, Ballot{2, 1, 9, 1}
	p.preemptCounts = []PreemptCount{{}, {8, 1 << 40}}
	p.unmerged = eventual("xy")
	first := put(1, "a")
	p.base = Value{ActorEpoch: 5}
	p.base.write(&first, p.unmerged[0].Past, 1)
	p.base.appendHistory(HistoryEntry{Op: first.ID, Time: 4})
	restored, _ = Restore(1, 7, p.AppendIdleState(nil))
	require.Equal(t, p, restored)

	require.False(t, idleState(p).UsableAt(3), "unmerged writes must disable cached reads")
	p.unmerged = nil
	require.Equal(t, &IdleState{true, 3, []nodeCount{{node: 1}, {300, p.preemptCounts[1]}}, core.AppendRecord(nil, p.base.Record), 1}, idleState(p))
}

func idleState(p *Proposer) *IdleState { return new(PeekIdleState(p.AppendIdleState(nil))) }
