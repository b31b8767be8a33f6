//go:build mutants

package register

import (
	"testing"

	"github.com/cambiumdb/cambium/distrib/internal/mutants"
)

// TestMutantsInProductionCode brings known mistakes in the steps back, each in a small world in which it shows.
func TestMutantsInProductionCode(t *testing.T) {
	defer mutants.Enable(mutants.None)
	for bug, s := range map[mutants.Mutant]scope{
		mutants.ReadUndecidedValue:      {scripts: scripts(ops(put(0, "a")), ops(swap(1, "c", "b"), get(2)))},
		mutants.UseFirstAccepted:        {scripts: scripts(ops(put(0, "a")), ops(put(1, "b"))), retries: 1},
		mutants.ReadFromOneReplica:      {scripts: scripts(ops(put(0, "a"), get(1)), ops(get(2), get(3)))},
		mutants.FailAmbiguousProposal:   {scripts: scripts(ops(put(0, "a")), ops(get(1))), expires: 1},
		mutants.ReadUncommitted:         {scripts: scripts(ops(put(0, "a"), put(1, "b"), peek(2)), ops(get(3))), folded: true},
		mutants.SkipPreemptCount:        {scripts: scripts(ops(put(0, "a"), get(1)), ops(put(2, "b"))), vouches: true},
		mutants.TrustDuplicateRejection: {scripts: scripts(ops(put(0, "a")), ops(get(1))), cuts: 1, expires: 1},
	} {
		mutants.Enable(bug)
		requireFound(t, bug.String(), s)
	}
}
