package register

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/vclock"
)

// TestTooLarge checks that the register refuses to store eventual writes that exceed MaxBytes, and
// that a write that replaces them repairs the key.
func TestTooLarge(t *testing.T) {
	large := distrib.Value{Data: make([]byte, distrib.MaxValueBytes)}
	var siblings core.Record
	for i := range uint64(7) {
		siblings = append(siblings, distrib.Sibling{Dot: vclock.Dot{Actor: vclock.Actor{Node: 9 + i}, Counter: 1}, Value: large})
	}
	retried := swap(3, "", "a")
	retried.Retried = true
	for _, repair := range []Operation{put(4, "a"), remove(4), {ID: opID(4), Kind: Put, If: IfContextDescends, Context: vclock.Context(siblings)}} {
		for _, merged := range []int{0, 6} { // the number of siblings that the register holds
			o, p := newOwners(siblings[:merged]), NewProposer(1, 1, groups[1], BallotTimes{})
			if merged > 0 {
				require.Len(t, o.run(p, op(1, Barrier)).Record, merged)
			}
			o.data = [3]core.Record{siblings, siblings, siblings}
			for _, refused := range ops(op(2, Barrier), retried) {
				r := o.run(p, refused)
				require.Equal(t, Failed, r.Outcome)
				require.Equal(t, TooLarge, r.Verdict)
				require.False(t, o.states[0].Value.tooLarge())
			}
			require.Equal(t, Done, o.run(p, repair).Verdict)
			require.Len(t, o.run(p, get(5)).Record, 1)
		}
	}
}

// An owner withholds an oversized record unless the request says that a write may replace it.
func TestQueryAnnouncesOverwrite(t *testing.T) {
	for want, o := range map[bool]Operation{true: put(2, "b"), false: get(2)} {
		r := withPromise().Submit(1, o).Sends[0].Request
		require.Equal(t, Query, r.Kind)
		require.Equal(t, want, r.Replaces)
	}
}
