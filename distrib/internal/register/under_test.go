package register

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/core"
	"github.com/cambiumdb/cambium/distrib/internal/vclock"
)

// TestReplacedByAnotherTry: a register has replaced a by b, of which a replica holds another try that knows nothing of a. Who has seen that one
// replaces b by c: a is overwritten still. Seed 74334 of the simulator had it come back.
func TestReplacedByAnotherTry(t *testing.T) {
	a, b, c := distrib.OpID{1}, distrib.OpID{2}, distrib.OpID{3}
	put := func(v Value, o Operation) Value {
		o.Kind, o.If, o.Value = Put, CausalMerge, distrib.Value{Data: o.ID[:]}
		next, results, _ := Apply(v, 1, []Operation{o})
		require.Equal(t, Done, results[0].Verdict)
		require.Len(t, next.Record, 1)
		return next
	}
	first := put(Value{ActorEpoch: 7}, Operation{ID: a})
	v := put(first, Operation{ID: b})
	other := distrib.Sibling{Dot: vclock.Dot{Actor: vclock.Actor{Node: 4, ActorEpoch: 1}, Counter: 1}, Op: b}
	v = put(v, Operation{ID: c, Context: other.Context()})
	require.True(t, vclock.Covers(v.Record, first.Record[0].Dot))
	require.Equal(t, c, vclock.Merge(first.Record, v.Record)[0].Op)
	require.Len(t, vclock.Merge(first.Record, v.Record), 1)
}

// TestStrayOverAnotherTry: as above, but who has seen that try writes c eventually, and the register learns of it as a stray.
func TestStrayOverAnotherTry(t *testing.T) {
	a, b, c := distrib.OpID{1}, distrib.OpID{2}, distrib.OpID{3}
	node := vclock.Actor{Node: 4, ActorEpoch: 1}
	first, _, _ := Apply(Value{ActorEpoch: 7}, 1, []Operation{{Kind: Put, ID: a}})
	v, _, _ := Apply(first, 2, []Operation{{Kind: Put, ID: b, Retried: true}})
	other := distrib.Sibling{Dot: vclock.Dot{Actor: node, Counter: 1}, Op: b}
	stray := core.Record{{Dot: vclock.Dot{Actor: node, Counter: 2}, Op: c, Past: other.Context(), Value: distrib.Value{Data: []byte("c")}}}
	v = absorb(v, 3, stray)
	require.Len(t, v.Record, 1)
	require.Equal(t, "c", string(v.Record[0].Value.Data))
	require.Empty(t, UnmergedWrites(&v, stray))
	require.True(t, vclock.Covers(v.Record, first.Record[0].Dot))
	require.Len(t, vclock.Merge(first.Record, stray, v.Record), 1)
}

// tries are b as a register has written it over what first holds, and another try of it that a replica has stored.
func tries(first Value) (v Value, other distrib.Sibling) {
	b := distrib.OpID{2}
	v, _, _ = Apply(first, 2, []Operation{{Kind: Put, ID: b, Retried: true}})
	return v, distrib.Sibling{Dot: vclock.Dot{Actor: vclock.Actor{Node: 4, ActorEpoch: 1}, Counter: 1}, Op: b}
}

// overwritten is what the replica that has stored s stores over it.
func overwritten(s distrib.Sibling) distrib.Sibling {
	s.Past = s.Context()
	s.Dot.Counter++
	s.Op[0]++
	return s
}

// TestStrayKeepsItsTime: one that is written anew is no later for that, or it would win over later ones where the last write does.
func TestStrayKeepsItsTime(t *testing.T) {
	first, _, _ := Apply(Value{ActorEpoch: 7}, 1, []Operation{{Kind: Put, ID: distrib.OpID{1}}})
	v, other := tries(first)
	stray := overwritten(other)
	stray.Value.Time = 10
	v = absorb(v, 30, core.Record{stray})
	require.NotEqual(t, stray.Dot, v.Record[0].Dot)
	require.Equal(t, stray.Value, v.Record[0].Value)
}

// TestPromoteBringsNothingBack: what one replica holds, and another has overwritten long ago, is gone whichever answers first.
func TestPromoteBringsNothingBack(t *testing.T) {
	first, _, _ := Apply(Value{ActorEpoch: 7}, 1, []Operation{{Kind: Put, ID: distrib.OpID{1}}})
	v, other := tries(first)
	old := overwritten(other)
	last := old
	for range vclock.MaxRecentOps + 1 {
		last = overwritten(last)
	}
	v = Promote(Ballot{Time: 9}, v.Record, core.Record{old}, core.Record{last})
	require.Equal(t, []vclock.Dot{last.Dot}, vclock.Dots(v.Record))
}

// TestBothTriesAreSeen: who replaces one try has seen the dot of the other too, which outlasts the memory of their operation.
func TestBothTriesAreSeen(t *testing.T) {
	v, other := tries(Value{ActorEpoch: 7})
	next, _, _ := Apply(v, 3, []Operation{{Kind: Put, If: CausalMerge, ID: distrib.OpID{3}, Context: other.Context()}})
	require.True(t, vclock.Covers(next.Record, v.Record[0].Dot))
}
