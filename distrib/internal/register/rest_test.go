package register

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/internal/core"
	"github.com/cambiumdb/cambium/distrib/internal/ring"
)

// TestRest: whatever an idle proposer knows it knows again when it wakes. Scripts rest after each step, too.
func TestRest(t *testing.T) {
	p := NewProposer(1, 7, Group{Epoch: 3, Replicas: []ring.Replica{{Node: 1, Configs: ring.Outgoing}, {Node: 300, Configs: ring.Outgoing | ring.Incoming}}}, 9)
	woken, group := Restore(1, 7, p.AppendIdleState(nil))
	require.Equal(t, p, woken, "it knows nothing yet")
	require.Equal(t, p.group, group)

	p.ready, p.promised, p.known, p.decided = true, Ballot{3, 5, 1, 7}, Ballot{3, 4, 1, 7}, Ballot{2, 1, 9, 1}
	p.marks = []PreemptCount{{}, {8, 1 << 40}}
	p.strays = eventual("xy")
	first := put(1, "a")
	p.base = Value{ActorEpoch: 5}
	p.base.write(&first, p.strays[0].Past, 1)
	p.base.remember(HistoryEntry{Op: first.ID, Time: 4})
	woken, _ = Restore(1, 7, p.AppendIdleState(nil))
	require.Equal(t, p, woken)

	require.False(t, recall(p).UsableAt(3), "it has met strays")
	p.strays = nil
	require.Equal(t, &IdleState{true, 3, 5, []nodeMark{{node: 1}, {300, p.marks[1]}}, core.AppendRecord(nil, p.base.Record)}, recall(p))
}

func recall(p *Proposer) *IdleState { return new(PeekIdleState(p.AppendIdleState(nil))) }
