package register

import (
	"testing"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/core"
	"github.com/cambiumdb/cambium/distrib/internal/ring"
	"github.com/cambiumdb/cambium/distrib/internal/vclock"
)

func drawBallot(t *rapid.T) Ballot {
	return Ballot{
		Epoch: rapid.Uint64Range(1, 9).Draw(t, "epoch"), Time: distrib.Timestamp(rapid.Uint64().Draw(t, "time")),
		Node: rapid.Uint64().Draw(t, "node"), Incarnation: rapid.Uint64().Draw(t, "incarnation"),
	}
}

// drawState returns the state after a random series of operations.
func drawState(t *rapid.T) (s State) {
	s.Promised = drawBallot(t)
	if rapid.Bool().Draw(t, "only promised") {
		return s
	}
	s.Accepted = s.Promised
	s.Value = Promote(ring.Floor{}, s.Accepted, eventual(rapid.SampledFrom([]string{"", "a", "ab"}).Draw(t, "before")))
	for i := range rapid.IntRange(0, 12).Draw(t, "operations") {
		o := put(i+1, rapid.StringN(0, 20, -1).Draw(t, "value"))
		o.If = Condition(rapid.IntRange(0, int(CausalMerge)).Draw(t, "condition"))
		if o.If == CausalMerge {
			o.Context = vclock.Context(s.Value.Record[:len(s.Value.Record)/2])
		}
		if rapid.IntRange(0, 9).Draw(t, "kind") == 0 {
			o.Kind = OpStatus
		}
		s.Value, _, _ = Apply(s.Value, distrib.Timestamp(i)<<32, []Operation{o})
	}
	return s
}

func TestStateRoundTrip(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		s := drawState(t)
		b := AppendState([]byte("x"), &s)[1:]
		got, err := DecodeState(b)
		require.NoError(t, err)
		require.Equal(t, b, AppendState(nil, &got), "the encoding must be canonical")
		require.Equal(t, s.Promised, got.Promised)
		require.Equal(t, s.Accepted, got.Accepted)
		require.Equal(t, s.Value.History, got.Value.History)
		require.Equal(t, vclock.Dots(s.Value.Record), vclock.Dots(got.Value.Record))
		for cut := range b {
			_, err = DecodeState(b[:cut])
			require.Error(t, err, "truncated to %d of %d bytes", cut, len(b))
		}
		_, err = DecodeState(append(b, 0))
		require.Error(t, err)
	})
}

func TestDecodeStateErrors(t *testing.T) {
	low, high := Ballot{Epoch: 1, Node: 1, Incarnation: 1}, Ballot{Epoch: 2, Node: 1, Incarnation: 1}
	good := AppendState(nil, &State{Promised: high, Accepted: low})
	for _, c := range []struct {
		b    []byte
		want string
	}{
		{nil, "unexpected end of data"},
		{append([]byte{2}, good[1:]...), "unsupported state version 2: this release reads versions 4 and 5; run the build that wrote this data"},
		{append([]byte{3}, good[1:]...), "unsupported state version 3"},
		{append([]byte{6}, good[1:]...), "unsupported state version 6"},
		{AppendState(nil, &State{Promised: low, Accepted: high}), "promised ballot is lower than accepted ballot"},
		{append(AppendState(nil, &State{Promised: high}), 0), "trailing bytes"},
		{AppendState(nil, &State{Promised: high, Accepted: low, Value: Value{History: make([]HistoryEntry, MaxHistory+1)}}),
			"129 history entries, the limit is 128"},
	} {
		_, err := DecodeState(c.b)
		require.ErrorContains(t, err, c.want)
	}
	_, err := DecodeState(good)
	require.NoError(t, err)
}

// Any input that decodes must encode to the same bytes.
func FuzzState(f *testing.F) {
	v, _, _ := Apply(Promote(ring.Floor{}, Ballot{Epoch: 1, Time: 5}, eventual("a")), 7, []Operation{put(1, "b"), op(9, OpStatus), put(2, "c")})
	f.Add(AppendState(nil, &State{}))
	f.Add(AppendState(nil, &State{Promised: Ballot{2, 3, 4, 5}, Accepted: Ballot{1, 2, 3, 4}, Value: v}))
	f.Fuzz(func(t *testing.T, b []byte) {
		s, err := DecodeState(b)
		if err == nil {
			require.Equal(t, b, AppendState(nil, &s))
		}
		if v, err := decodeValue(b); err == nil {
			require.Equal(t, b, appendValue(nil, &v))
		}
	})
}

// A value keeps its most recent writes and the time up to which it has evicted older ones.
func TestHistory(t *testing.T) {
	var v Value
	for i := range MaxHistory + 10 {
		v.appendHistory(HistoryEntry{Op: opID(i), Time: distrib.Timestamp(i + 1)})
	}
	require.Len(t, v.History, MaxHistory)
	require.Equal(t, opID(10), v.History[0].Op)
	require.Equal(t, distrib.Timestamp(10), v.EvictedUpTo)
	later := distrib.Timestamp(historyMillis+2) << 16
	v.appendHistory(HistoryEntry{Op: opID(200), Time: later})
	require.Len(t, v.History, minHistory, "older entries must be evicted by age")
	require.Equal(t, opID(200), v.History[minHistory-1].Op)

	verdict := func(o Operation) Verdict {
		_, results, _ := Apply(v, later, []Operation{o})
		return results[0].Verdict
	}
	o := op(77, OpStatus)
	require.Equal(t, HistoryExpired, verdict(o), "the write may have been evicted")
	o.Since = v.EvictedUpTo
	require.Equal(t, HistoryExpired, verdict(o))
	o.Since++
	require.Equal(t, Aborted, verdict(o), "the write is newer than all evicted entries")
	require.Equal(t, AlreadyApplied, verdict(op(200, OpStatus)))
}

// applyNext advances the time by one tick, applies o to v and returns the result.
func applyNext(v *Value, now *distrib.Timestamp, o Operation) Result {
	*now++
	next, results, _ := Apply(*v, *now, []Operation{o})
	*v = next
	return results[0]
}

// A delayed first attempt is never applied after a retry was applied or rejected, no matter how
// long ago.
func TestLateFirstAttempt(t *testing.T) {
	v, now := Value{ActorEpoch: 1}, distrib.Timestamp(0)
	apply := func(o Operation) Result { return applyNext(&v, &now, o) }
	others := func(n int, retried bool) {
		for range n {
			o := Operation{ID: distrib.OpID{1: byte(now), 2: byte(now >> 8), 3: 1}, Kind: Put, Retried: retried, Since: now}
			require.Equal(t, Done, apply(o).Verdict)
		}
	}
	others(1, false)
	first := Operation{ID: opID(1), Kind: Put, If: IfAbsent, Since: now}
	second := first
	second.Retried = true
	require.Equal(t, Mismatch, apply(second).Verdict)
	others(2*MaxHistory, false)
	require.Equal(t, Aborted, apply(first).Verdict, "cancellations must outlive ordinary entries")
	others(MaxHistory, true)
	s, err := DecodeState(AppendState(nil, &State{Promised: Ballot{Epoch: 1}, Accepted: Ballot{Epoch: 1}, Value: v}))
	require.NoError(t, err)
	require.Equal(t, v.History, s.Value.History)
	require.Equal(t, v.ClosedUpTo, s.Value.ClosedUpTo)
	first.If = Always
	r := apply(first)
	require.Equal(t, HistoryExpired, r.Verdict)
	require.Equal(t, Unknown, r.Outcome)
	first.Since = v.ClosedUpTo + 1
	require.Equal(t, Done, apply(first).Verdict, "the write is newer than all evicted open entries")
}

// The history keeps only the last write of a sequence. Delayed attempts of earlier writes are not
// applied, even after that entry is evicted.
func TestSequence(t *testing.T) {
	v, now := Value{ActorEpoch: 1}, distrib.Timestamp(0)
	apply := func(o Operation) Result { return applyNext(&v, &now, o) }
	q := core.NewSequence(distrib.OpID{1})
	again := func(o Operation) Operation {
		o.Retried = true
		return o
	}
	next := func() Operation { return Operation{ID: q.Next(), Kind: Put, Since: now} }
	first, second := next(), next()
	require.Equal(t, Done, apply(first).Verdict)
	require.Equal(t, Done, apply(again(second)).Verdict)
	for range 2 * MaxHistory {
		require.Equal(t, Done, apply(next()).Verdict)
	}
	require.Len(t, v.History, 1)
	require.Equal(t, distrib.Timestamp(2), v.History[0].ReplacedOpenTime, "a retry applied the second write")
	s, err := DecodeState(AppendState(nil, &State{Promised: Ballot{Epoch: 1}, Accepted: Ballot{Epoch: 1}, Value: v}))
	require.NoError(t, err)
	require.Equal(t, v.History, s.Value.History)
	require.Zero(t, v.EvictedUpTo)
	require.Equal(t, Unknown, apply(again(first)).Outcome)
	require.Equal(t, HistoryExpired, apply(Operation{ID: first.ID, Kind: OpStatus, Since: first.Since}).Verdict)
	for i := range 2 * MaxHistory {
		other := core.NewSequence(distrib.OpID{2, byte(i), 3: byte(i >> 8)})
		require.Equal(t, Done, apply(Operation{ID: other.Next(), Kind: Put, Since: now, Retried: true}).Verdict)
	}
	require.Equal(t, Unknown, apply(again(first)).Outcome)
	require.Equal(t, Unknown, apply(second).Outcome, "the first attempt, which is unaware of the retry")
}

// The outcome of a preempted proposal is unknown if the new base may have evicted it from its
// history.
func TestEvictedProposal(t *testing.T) {
	p := NewProposer(1, 1, groups[1], 0)
	p.Submit(0, put(1, "a"))
	promise := Reply{Kind: Prepare, Ballot: p.ballot, OK: true}
	p.HandleReply(0, 1, &promise)
	p.HandleReply(0, 2, &promise)
	other := Ballot{Epoch: 1, Time: 900, Node: 2, Incarnation: 1}
	refusal := Reply{Kind: Accept, Ballot: p.ballot, Promised: other}
	p.HandleReply(0, 1, &refusal)
	require.NotNil(t, p.HandleReply(0, 2, &refusal).Preempted)
	p.Retry(0)
	promise = Reply{Kind: Prepare, Ballot: p.ballot, OK: true, Accepted: other, Value: Value{EvictedUpTo: 500}}
	p.HandleReply(0, 1, &promise)
	e := p.HandleReply(0, 2, &promise)
	require.Equal(t, []Result{{Op: opID(1), Outcome: Unknown}}, e.Results)
	require.Empty(t, e.Sends, "the write must not be proposed again, and the base is already decided")
}

// All fields take part in the comparison of ballots.
func TestBallots(t *testing.T) {
	ascending := []Ballot{{}, {0, 0, 0, 1}, {0, 0, 1, 0}, {0, 1, 0, 0}, {0, 1, 0, 1}, {0, 1, 2, 0}, {0, 2, 0, 0}, {1, 0, 0, 0}}
	for i, a := range ascending {
		for j, b := range ascending {
			require.Equal(t, i < j, a.Compare(b) < 0, "%v %v", a, b)
			require.Equal(t, i == j, a.Compare(b) == 0, "%v %v", a, b)
		}
	}
}

// An eventual write that has seen another attempt of an operation hides the register's version
// without recording its dot. The register must not issue that dot again.
func TestDotsAreNotReissued(t *testing.T) {
	a, b, c := put(1, "a"), put(2, "b"), put(3, "c")
	v := Value{ActorEpoch: 7}
	require.True(t, v.write(&a, vclock.CausalContext{}, 1))
	first := v.Record[0].Dot
	tried := core.Record{{Dot: vclock.Dot{Actor: vclock.Actor{Node: 4, ActorEpoch: 1}, Counter: 1}, Op: a.ID, Value: a.Value}}
	unmerged := core.Record{{Dot: vclock.Dot{Actor: vclock.Actor{Node: 4, ActorEpoch: 1}, Counter: 2}, Op: b.ID, Past: vclock.Context(tried), Value: b.Value}}
	v = absorb(v, 2, unmerged)
	require.Equal(t, vclock.Dots(unmerged), vclock.Dots(vclock.Visible(v.Record)), "the eventual write must replace a")

	s, err := DecodeState(AppendState(nil, &State{Promised: Ballot{Epoch: 1}, Accepted: Ballot{Epoch: 1}, Value: v}))
	require.NoError(t, err)
	require.True(t, s.Value.write(&c, vclock.Context(s.Value.Record), 3))
	require.Len(t, s.Value.Record, 1)
	require.Greater(t, s.Value.Record[0].Dot.Counter, first.Counter)
}
