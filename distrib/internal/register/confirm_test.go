package register

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/internal/ring"
)

// A node that learned the latest value from a Decision, without accepting it, reports it as an
// unmerged write. That must not keep the proposer from serving the next read with ConfirmRead.
func TestLearnedValueIsNotUnmerged(t *testing.T) {
	replicas := []ring.Replica{{Node: 1, Configs: ring.Outgoing}, {Node: 2, Configs: ring.Outgoing}, {Node: 3, Configs: ring.Outgoing}}
	p := NewProposer(1, 1, Group{Epoch: 1, Replicas: replicas}, 0)
	first := put(1, "a")
	p.base.write(&first, first.Context, 1)
	p.ready, p.baseBallot, p.promised = true, Ballot{1, 1, 1, 1}, Ballot{1, 2, 1, 1}
	require.True(t, idleState(p).UsableAt(1))

	sends := p.Submit(3, get(2)).Sends
	require.Len(t, sends, 3)
	ask := sends[0].Request
	learned := Reply{Kind: Query, Ballot: ask.Ballot, OK: true, Omitted: true, Data: p.base.Record, Accepted: Ballot{1, 0, 1, 1}}
	holds := Reply{Kind: Query, Ballot: ask.Ballot, OK: true, Omitted: true, Accepted: p.baseBallot}
	require.Empty(t, p.HandleReply(4, 3, &learned).Results)
	require.Empty(t, p.HandleReply(4, 1, &holds).Results)
	require.Len(t, p.HandleReply(4, 2, &holds).Results, 1)
	require.True(t, p.Idle())
	require.True(t, idleState(p).UsableAt(1))
}
