package register

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
)

const hour = distrib.Timestamp(3_600_000 << 16)

// answerAll delivers the same reply from owners 1 and 2 to the requests in e.
func answerAll(p *Proposer, now distrib.Timestamp, e Effects, reply Reply) Effects {
	reply.Kind, reply.Ballot = e.Sends[0].Request.Kind, e.Sends[0].Request.Ballot
	p.HandleReply(now, 1, &reply)
	return p.HandleReply(now, 2, &reply)
}

// withPromise returns a proposer that decided a value at time 0. The value expires after half an
// hour.
func withPromise() *Proposer {
	p, o := NewProposer(1, 1, groups[1], BallotTimes{}), put(1, "a")
	o.Value.Expires = hour.Millis() / 2
	e := answerAll(p, 0, p.Submit(0, o), Reply{OK: true})
	answerAll(p, 0, e, Reply{OK: true, Accepted: p.ballot, Promised: p.ballot.Next()})
	return p
}

// Neither the hybrid clock nor a ballot can expire a value, and a ballot from a wrong clock does
// not reach the value's timestamps.
func TestBallotTimeIsOnlyAnOrder(t *testing.T) {
	old, o := withPromise(), swap(2, "", "b")
	o.Earliest, o.NoEventualWrites = hour.Millis()/2-1, true
	require.Equal(t, Query, old.Submit(hour, o).Sends[0].Request.Kind, "the value has not expired")

	p := NewProposer(2, 1, groups[1], BallotTimes{Last: 9000 * hour})
	o.Earliest++
	e := answerAll(p, hour, p.Submit(hour, o), Reply{OK: true, Accepted: old.baseBallot, Value: old.base})
	v := e.Sends[0].Request.Value
	require.Equal(t, "b", string(v.Record[0].Value.Data))
	require.Equal(t, hour, v.Record[0].Value.Time)
	require.Equal(t, hour, v.History[1].Time)
}

// A history that was evicted while the clock was far ahead does not block writes afterwards.
func TestEvictionsInTheFuture(t *testing.T) {
	v, o := Value{EvictedUpTo: 9000 * hour}, put(1, "a")
	o.Since, o.Latest = hour, hour.Millis()
	v, results, changed := Apply(v, hour, []Operation{o})
	require.True(t, changed)
	require.Equal(t, HistoryExpired, results[0].Verdict, "the write may be among the evicted ones")
	o.Since++
	_, results, _ = Apply(v, hour, []Operation{o})
	require.Equal(t, Done, results[0].Verdict)
}

// A write that was proposed at an old ballot and preempted has an unknown outcome only if the
// history has evicted entries as recent as the write itself.
func TestEvictionSinceOldBallot(t *testing.T) {
	for forgotten, want := range map[distrib.Timestamp][]Result{hour - 1: nil, hour: {{Op: opID(2), Outcome: Unknown}}} {
		p, o, other := withPromise(), put(2, "b"), Ballot{Epoch: 1, Time: hour, Node: 2, Incarnation: 1}
		o.Since, o.NoEventualWrites = hour, true
		require.NotNil(t, answerAll(p, hour, p.Submit(hour, o), Reply{Promised: other}).Preempted)
		e := answerAll(p, hour, p.Retry(hour), Reply{OK: true, Accepted: other, Value: Value{EvictedUpTo: forgotten}})
		require.Equal(t, want, e.Results)
	}
}

// A history entry that replaces an earlier one of its sequence never has an older time, even with a
// slow clock, so that EvictedUpTo covers both.
func TestSequenceEntryTimeIsMonotonic(t *testing.T) {
	q := core.NewSequence(distrib.OpID{1})
	v, _, _ := Apply(Value{}, hour, []Operation{{ID: q.Next(), Kind: Put}})
	follower := q.Next()
	v, _, _ = Apply(v, 1, []Operation{{ID: follower, Kind: Put}})
	require.Equal(t, []HistoryEntry{{Op: follower, Time: hour, Version: 2}}, v.History)
}

// A failed compare-and-swap is held back, and another client then writes a value whose expiry time
// has passed. The failure must not show that value.
func TestHeldFailureShowsNoExpiredValue(t *testing.T) {
	for expires, results := range map[int64]int{99: 0, 101: 1} {
		var p Proposer
		p.latest, _, _ = Apply(Value{}, 1, []Operation{{Kind: Put, ID: distrib.OpID{1}, Value: distrib.Value{Expires: expires}}})
		p.holdFailure(Operation{Kind: Put, ID: distrib.OpID{2}, If: IfValue, Expect: []byte("other"), Earliest: 100}, Result{})
		var e Effects
		p.releaseSome(1, &e)
		require.Len(t, e.Results, results)
		require.Len(t, p.queue, 1-results)
	}
}
