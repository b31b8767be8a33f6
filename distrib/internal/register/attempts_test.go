package register

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/core"
	"github.com/cambiumdb/cambium/distrib/internal/ring"
	"github.com/cambiumdb/cambium/distrib/internal/vclock"
)

// The register has replaced a with b. A replica holds another attempt of b that does not know a. A
// client reads that attempt and replaces b with c. Version a must stay overwritten.
func TestOverwriteViaOtherAttempt(t *testing.T) {
	a, b, c := distrib.OpID{1}, distrib.OpID{2}, distrib.OpID{3}
	put := func(v Value, o Operation) Value {
		o.Kind, o.Value = Put, distrib.Value{Data: o.ID[:]}
		next, results, _ := Apply(v, 1, []Operation{o})
		require.Equal(t, Done, results[0].Verdict)
		require.Len(t, next.Record, 1)
		return next
	}
	first := put(Value{ActorEpoch: 7}, Operation{ID: a})
	v := put(first, Operation{ID: b})
	other := distrib.Sibling{Dot: vclock.Dot{Actor: vclock.Actor{Node: 4, ActorEpoch: 1}, Counter: 1}, Op: b}
	v = put(v, Operation{ID: c, If: CausalMerge, Context: other.Context()})
	require.True(t, vclock.Covers(v.Record, first.Record[0].Dot))
	require.Equal(t, c, vclock.Merge(first.Record, v.Record)[0].Op)
	require.Len(t, vclock.Merge(first.Record, v.Record), 1)
}

// Like TestOverwriteViaOtherAttempt, but the client writes c as an eventual write, which the
// register later absorbs.
func TestUnmergedWriteOverOtherAttempt(t *testing.T) {
	a, b, c := distrib.OpID{1}, distrib.OpID{2}, distrib.OpID{3}
	node := vclock.Actor{Node: 4, ActorEpoch: 1}
	first, _, _ := Apply(Value{ActorEpoch: 7}, 1, []Operation{{Kind: Put, ID: a}})
	v, _, _ := Apply(first, 2, []Operation{{Kind: Put, ID: b, Retried: true}})
	other := distrib.Sibling{Dot: vclock.Dot{Actor: node, Counter: 1}, Op: b}
	unmerged := core.Record{{Dot: vclock.Dot{Actor: node, Counter: 2}, Op: c, Past: other.Context(), Value: distrib.Value{Data: []byte("c")}}}
	v = absorb(v, 3, unmerged)
	require.Equal(t, unmerged, vclock.Visible(v.Record))
	require.Empty(t, unmergedWrites(&v, unmerged))
	require.True(t, vclock.Covers(v.Record, first.Record[0].Dot))
	require.Equal(t, unmerged, vclock.Visible(vclock.Merge(first.Record, unmerged, v.Record)))
}

// twoAttempts returns the value after the register has written b over first, and another attempt of
// b that a replica has stored.
func twoAttempts(first Value) (v Value, other distrib.Sibling) {
	b := distrib.OpID{2}
	v, _, _ = Apply(first, 2, []Operation{{Kind: Put, ID: b, Retried: true}})
	return v, distrib.Sibling{Dot: vclock.Dot{Actor: vclock.Actor{Node: 4, ActorEpoch: 1}, Counter: 1}, Op: b}
}

// overwritten returns the version with which the replica that stored s overwrites it.
func overwritten(s distrib.Sibling) distrib.Sibling {
	s.Past = s.Context()
	s.Dot.Counter++
	s.Op[0]++
	return s
}

// The register absorbs another attempt of an operation that it has applied. Conditions ignore the
// duplicate, its expiry leaves no trace, and the next write covers its dot.
func TestDuplicateIsAbsorbed(t *testing.T) {
	v, other := twoAttempts(Value{ActorEpoch: 7})
	other.Value.Expires = 1
	v = absorb(v, 3, unmergedWrites(&v, core.Record{other}))
	require.Len(t, v.Record, 2)
	for _, o := range []Operation{{If: IfValue}, {If: IfWritten, Expect: other.Op[:]}, {If: IfContextDescends, Context: v.Record[0].Context()}} {
		o.Kind, o.ID = Put, distrib.OpID{3}
		next, results, _ := Apply(v, 5<<16, []Operation{o})
		require.Equal(t, Done, results[0].Verdict)
		require.Equal(t, next.Record, vclock.Merge(next.Record, core.Record{other}))
	}
}

// Promote must not resurrect a version that one replica holds and another overwrote long ago,
// regardless of the order of the replies.
func TestPromoteDoesNotResurrect(t *testing.T) {
	first, _, _ := Apply(Value{ActorEpoch: 7}, 1, []Operation{{Kind: Put, ID: distrib.OpID{1}}})
	v, other := twoAttempts(first)
	old := overwritten(other)
	old.Past = vclock.Extend(old.Past, v.Record, nil)
	last := old
	for range vclock.MaxRecentOps + 1 {
		last = overwritten(last)
	}
	v = Promote(ring.Floor{}, Ballot{Time: 9}, v.Record, core.Record{old}, core.Record{last})
	require.Equal(t, []vclock.Dot{last.Dot}, vclock.Dots(v.Record))
}

// A write that replaces one attempt also covers the other attempt's dot, which outlives the
// remembered operation ID.
func TestOverwriteCoversBothAttempts(t *testing.T) {
	v, other := twoAttempts(Value{ActorEpoch: 7})
	next, _, _ := Apply(v, 3, []Operation{{Kind: Put, If: CausalMerge, ID: distrib.OpID{3}, Context: other.Context()}})
	require.True(t, vclock.Covers(next.Record, v.Record[0].Dot))
}

// A write that replicas applied and overwrote before the key had a register is not in the history.
// Its retry must not be applied again.
func TestRetryOfWriteBeforePromotion(t *testing.T) {
	var record core.Record
	for i := range byte(2 * vclock.MaxRecentOps) {
		dot := vclock.Dot{Actor: vclock.Actor{Node: 4, ActorEpoch: 1}, Counter: uint64(i) + 1}
		record = core.Record{{Dot: dot, Op: distrib.OpID{i + 1}, Since: 100 + uint64(i), Past: vclock.Context(record)}}
	}
	_, results, _ := Apply(Promote(ring.Floor{}, Ballot{Time: 200}, record), 200, []Operation{
		{Kind: Put, ID: distrib.OpID{1}, Since: 100, Retried: true, Eventual: true},
		{Kind: Put, ID: distrib.OpID{99}, Since: 150, Retried: true, Eventual: true},
	})
	require.Equal(t, HistoryExpired, results[0].Verdict)
	require.Equal(t, Done, results[1].Verdict)
}

// TestRetryWithoutVersion checks that a retry is not reported as applied once only the record, and
// no longer the history with its version, knows the write.
func TestRetryWithoutVersion(t *testing.T) {
	first := Operation{Kind: Put, ID: distrib.OpID{1}, Retried: true, Since: 1}
	v, _, _ := Apply(Value{}, 1, []Operation{first})
	for i := range byte(minHistory) {
		v, _, _ = Apply(v, (historyMillis+2)<<16, []Operation{{Kind: Put, ID: distrib.OpID{2, i}}})
	}
	_, results, _ := Apply(v, (historyMillis+3)<<16, []Operation{first, {Kind: OpStatus, ID: first.ID}})
	require.Equal(t, Unknown, results[0].Outcome)
	require.Equal(t, AlreadyApplied, results[1].Verdict)
}

// TestRetryOfUnmergedOverwrite checks that the retry of an overwrite is not acknowledged if its
// first attempt bypassed the register and replaced nothing.
func TestRetryOfUnmergedOverwrite(t *testing.T) {
	v, _, _ := Apply(Value{}, 1, []Operation{{Kind: Put, ID: distrib.OpID{1}}})
	retry := Operation{Kind: Put, ID: distrib.OpID{2}, Retried: true, Eventual: true, Since: 2}
	v = absorb(v, 2, core.Record{{Dot: vclock.Dot{Actor: vclock.Actor{Node: 1}, Counter: 1}, Op: retry.ID}})
	_, results, _ := Apply(v, 3, []Operation{retry})
	require.Equal(t, Unknown, results[0].Outcome)
}
