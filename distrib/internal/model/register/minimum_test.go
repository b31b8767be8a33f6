package register

import (
	"cmp"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
	"github.com/cambiumdb/cambium/distrib/internal/model/vclock"
)

var recoveredFloor = ring.Floor{Version: 1000, Absent: 1000, Minimum: 1000, Recovered: 3}

// runAlone runs an operation against a key's only owner, after a forced recovery.
func runAlone(t *testing.T, s *State, data core.Record, o Operation) Result {
	o.Since = cmp.Or(o.Since, recoveredFloor.Recovered+1)
	group := Group{Epoch: 9, Replicas: []ring.Replica{{Node: 1, Configs: ring.Outgoing}}, Floor: recoveredFloor}
	p := NewProposer(1, 1, group, BallotTimes{Last: s.Promised.Time})
	e := p.Submit(5, o)
	for len(e.Results) == 0 {
		require.Len(t, e.Sends, 1)
		step := s.Step(9, e.Sends[0].Request, data)
		*s = step.State
		e = p.HandleReply(5, 1, &step.Reply)
	}
	return e.Results[0]
}

// The surviving owner has missed the last write. Neither that write's version nor its dot may be
// issued again.
func TestRecoveryRaisesVersionsAndDots(t *testing.T) {
	survived := applied(emptyValue(ring.Floor{}), put(1, "a"))
	lost := applied(survived, put(2, "b"))
	s := State{Promised: Ballot{Epoch: 1}, Accepted: Ballot{Epoch: 1}, Value: survived}

	require.EqualValues(t, 1000, runAlone(t, &s, nil, get(3)).Version)
	require.EqualValues(t, 1000, s.Value.Version, "reads that skip the proposal must see the raised version too")
	require.EqualValues(t, 1001, runAlone(t, &s, nil, put(4, "c")).Version)

	stale := put(5, "d")
	stale.If, stale.Context = IfContextDescends, vclock.Context(lost.Record)
	require.Equal(t, Mismatch, runAlone(t, &s, nil, stale).Verdict)
}

// The lost owners may have applied a write that the survivor's history lacks.
func TestRecoveryForgetsOperationIDs(t *testing.T) {
	survived := State{Promised: Ballot{Epoch: 1}, Accepted: Ballot{Epoch: 1}, Value: applied(emptyValue(ring.Floor{}), put(1, "a"))}
	for _, s := range []State{{}, survived} {
		retry := put(2, "b")
		retry.Since, retry.Retried = recoveredFloor.Recovered, true
		status := Operation{Kind: OpStatus, ID: retry.ID, Since: retry.Since}
		require.Equal(t, HistoryExpired, runAlone(t, &s, nil, status).Verdict)
		require.Equal(t, HistoryExpired, runAlone(t, &s, nil, retry).Verdict)
	}
}

// A record may outlive its register. The expiry of a sibling must not overwrite its live version.
func TestRecoveredRecordIsNotTreatedAsReaped(t *testing.T) {
	expired, read := eventual("b"), get(2)
	expired[0].Value.Expires, read.Earliest = 1, 1
	r := runAlone(t, new(State), vclock.Merge(applied(emptyValue(ring.Floor{}), put(1, "a")).Record, expired), read)
	require.Equal(t, "-,a", contents(r.Record))
	require.Greater(t, r.Version, recoveredFloor.Version)
}
