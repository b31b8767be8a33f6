//go:build mutants

package register

import (
	"testing"

	"github.com/cambiumdb/cambium/internal/testing/mutants"
)

// TestMutantsInProductionCode enables mutants inside the proposer, the acceptor and Apply, and
// requires the model checker to find each in a small scope.
func TestMutantsInProductionCode(t *testing.T) {
	defer mutants.Enable(mutants.None)
	for mutant, s := range map[mutants.Mutant]scope{
		mutants.ReadUndecidedValue:      {scripts: scripts(ops(put(0, "a")), ops(swap(1, "c", "b"), get(2)))},
		mutants.UseFirstAccepted:        {scripts: scripts(ops(put(0, "a")), ops(put(1, "b"))), retries: 1},
		mutants.ReadFromOneReplica:      {scripts: scripts(ops(put(0, "a"), get(1)), ops(get(2), get(3)))},
		mutants.FailAmbiguousProposal:   {scripts: scripts(ops(put(0, "a")), ops(get(1))), expires: 1},
		mutants.ReadUncommitted:         {scripts: scripts(ops(put(0, "a"), put(1, "b"), peek(2)), ops(get(3))), concurrent: true},
		mutants.SwapWithoutQuery:        eventualScopes["a swap with cached promises"],
		mutants.HideUnmergedWrites:      eventualScopes["a swap with cached promises"],
		mutants.ReadMinorityWrite:       eventualScopes["reads race with two writes"],
		mutants.RestartVersions:         reapScopes(stepsDone)["the key is written again"],
		mutants.MismatchWithoutDecision: reapScopes(stepAdvance)["IfVersion on an unused key"],
		mutants.CompareReapedVersion:    reapScopes(stepAdvance)["IfVersion of the floor"],
		mutants.TrustDuplicateRejection: {scripts: scripts(ops(put(0, "a")), ops(get(1))), cuts: 1, expires: 1},
	} {
		mutants.Enable(mutant)
		requireFound(t, mutant.String(), s)
	}
}
