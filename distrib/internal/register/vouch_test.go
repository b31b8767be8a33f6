package register

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/internal/ring"
)

// TestLearnedIsNoStray: a node that was told the last value with its decision, and has not accepted it, tells of it as of data that its
// register does not have. That a proposer has met it keeps no node from vouching for the next read.
func TestLearnedIsNoStray(t *testing.T) {
	seats := []ring.Replica{{Node: 1, Configs: ring.Outgoing}, {Node: 2, Configs: ring.Outgoing}, {Node: 3, Configs: ring.Outgoing}}
	p := NewProposer(1, 1, Group{Epoch: 1, Replicas: seats}, 0)
	first := put(1, "a")
	p.base.write(&first, first.Context, 1)
	p.ready, p.known, p.promised = true, Ballot{1, 1, 1, 1}, Ballot{1, 2, 1, 1}
	require.True(t, recall(p).UsableAt(1))

	sends := p.Submit(3, get(2)).Sends
	require.Len(t, sends, 3)
	ask := sends[0].Request
	learned := Reply{Kind: Query, Ballot: ask.Ballot, OK: true, Omitted: true, Data: p.base.Record, Accepted: Ballot{1, 0, 1, 1}}
	holds := Reply{Kind: Query, Ballot: ask.Ballot, OK: true, Omitted: true, Accepted: p.known}
	require.Empty(t, p.HandleReply(4, 3, &learned).Results)
	require.Empty(t, p.HandleReply(4, 1, &holds).Results)
	require.Len(t, p.HandleReply(4, 2, &holds).Results, 1)
	require.True(t, p.Idle())
	require.True(t, recall(p).UsableAt(1))
}
