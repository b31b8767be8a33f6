package register

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/core"
	"github.com/cambiumdb/cambium/distrib/internal/vclock"
)

// TestTooLarge checks the three ways in which a value can exceed MaxBytes. The register must refuse
// to store it, and a write that replaces the siblings must repair the key.
func TestTooLarge(t *testing.T) {
	large := distrib.Value{Data: make([]byte, distrib.MaxValueBytes)}
	var siblings core.Record
	for i := range uint64(7) {
		siblings = append(siblings, distrib.Sibling{Dot: vclock.Dot{Actor: vclock.Actor{Node: 9 + i}, Counter: 1}, Value: large})
	}
	var states [3]State
	var data core.Record // the record of every replica
	var p *Proposer
	id := 0
	run := func(o Operation) (r Result) {
		id++
		o.ID = opID(id)
		e := p.Submit(0, o)
		for sends := e.Sends; len(sends) > 0; sends = append(sends[1:], e.Sends...) {
			s := sends[0]
			require.False(t, s.Request.Value.tooLarge())
			out := states[s.Node-1].Step(1, s.Request, data)
			states[s.Node-1] = out.State
			if e = p.HandleReply(0, s.Node, &out.Reply); len(e.Results) > 0 {
				r = e.Results[0]
			}
		}
		return r
	}
	refused := func(o Operation) {
		r := run(o)
		require.Equal(t, Failed, r.Outcome)
		require.Equal(t, TooLarge, r.Verdict)
	}
	unrelated := vclock.ContextFromClock(vclock.Clock{}.With(vclock.Dot{Actor: vclock.Actor{Node: 99}, Counter: 1}))
	sibling := Operation{Kind: Put, If: CausalMerge, Context: unrelated, Value: large}
	for _, repair := range []Operation{
		{Kind: Put},
		{Kind: Put, Value: distrib.Value{Deleted: true}},
		{Kind: Put, If: CausalMerge, Context: vclock.Context(siblings)},
	} {
		// Before promotion, and as unmerged writes afterwards.
		for _, promoted := range []int{0, 6} {
			states, data, p = [3]State{}, siblings[:promoted], NewProposer(1, 1, groups[1], 0)
			if promoted > 0 {
				require.Len(t, run(Operation{Kind: Get}).Record, promoted)
				refused(sibling) // by a write through the register
				require.Len(t, run(Operation{Kind: Get}).Record, promoted)
			}
			data = siblings
			refused(Operation{Kind: Get})
			refused(Operation{Kind: Put, If: IfAbsent})
			refused(sibling)
			require.Equal(t, OK, run(repair).Outcome)
			require.Len(t, run(Operation{Kind: Get}).Record, 1)
		}
	}
}
